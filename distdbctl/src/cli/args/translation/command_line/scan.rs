//! Splits a command line into flags, their values and operands, even if clap would refuse the line.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::sync::LazyLock;

use clap::{Arg, Command, CommandFactory};

use crate::cli::args::CliArgs;
use crate::cli::args::translation::command_line::{
    CliFlagSyntax, ParsedFlag, RewritableCommandLine,
};
use crate::cli::args::translation::common_flags::is_connection_flag;

/// clap's definition of all commands. It is built once, because that is slow and a batch may have
/// many lines to translate.
static ROOT: LazyLock<Command> = LazyLock::new(|| {
    let mut root = CliArgs::command();
    root.build();
    root
});

/// The flags that take a value in other tools, such as etcdctl and Consul. Knowing them keeps the
/// value from being mistaken for an operand.
const FOREIGN_FLAGS_WITH_VALUE: &str = "--endpoints --endpoint --peers -C -d -D --discovery-srv \
    --discovery-srv-name -w --write-out --command-timeout --total-timeout --dial-timeout \
    --keepalive-time --keepalive-timeout --cacert --cert --key --ca-file --cert-file --key-file \
    --user --username -u --password --consistency --order --sort-by --limit --rev --ttl \
    --swap-with-value --swap-with-index --with-value --with-index --after-index --peer-urls \
    --name --data-dir --wal-dir --backup-dir --backup-wal-dir --initial-advertise-peer-urls \
    --initial-cluster --initial-cluster-token --load --path --dest-prefix --file --output-file \
    -c --command -http-addr -token -token-file -datacenter -ca-file -client-cert -client-key \
    -separator -modify-index -flags -session -timeout -try -name -monitor-retry -type -key \
    -prefix";

/// Consul's long flags that have a single dash and take no value.
const CONSUL_SWITCHES: &str = "-recurse -keys -detailed -base64 -cas -stale -shell -pass-stdin \
    -verbose -child-exit-code -acquire -release";

/// The one-letter switches of etcdctl and rm(1) that users may type out of habit, as in
/// `delete -rf`. They are recognized as flags even if the distdbctl command doesn't have them.
const SHORT_SWITCHES: &str = "rfpli";

impl RewritableCommandLine {
    /// Returns the positional words of a command line, up to any `--`. They begin with the
    /// command's name: for `--host h member remove n1`, they are `member remove n1`.
    pub(in crate::cli::args) fn leading(words: &[OsString]) -> Vec<OsString> {
        let before_dashes = words.split(|word| word == "--").next().unwrap_or_default();
        FlagScanner { command: &ROOT, is_prefix_switch: false }
            .scan(before_dashes, &|_, _| false)
            .operands
    }

    /// Splits a command line in distdbctl's own syntax into command, flags and operands. `words`
    /// excludes the program's name. Returns `None` if they name no distdbctl command.
    pub(crate) fn own(words: &[OsString]) -> Option<Self> {
        let leading = Self::leading(words);
        let (command, names) = find_command(leading.iter().map_while(|word| word.to_str()));
        let mut line = FlagScanner { command, is_prefix_switch: false }.scan(words, &|_, _| false);
        line.operands.drain(..names.len().min(line.operands.len()));
        (!names.is_empty()).then(|| Self { command: names.join(" "), ..line })
    }

    /// Splits a command line in the syntax of another tool, such as etcdctl, into flags and
    /// operands. The result carries the name of the corresponding distdbctl command.
    pub(in crate::cli::args::translation) fn foreign(
        words: &[OsString],
        syntax: &CliFlagSyntax<'_>,
    ) -> Self {
        let (command, _) = find_command(syntax.ours.split(' '));
        let length = syntax.theirs.split(' ').count();
        let begins_program = |operands: usize, word: &OsStr| {
            operands.checked_sub(length).is_some_and(|count| (syntax.begins_program)(count, word))
        };
        let mut line = FlagScanner { command, is_prefix_switch: true }.scan(words, &begins_program);
        line.operands.drain(..length.min(line.operands.len()));
        let is_renamed = find_command(syntax.theirs.split(' ')).1.len() < length;
        Self { command: syntax.ours.to_owned(), is_renamed, ..line }
    }

    /// Parses `words`, which were mistaken for the program that `lock` runs, as more flags and
    /// operands followed by the real program. For example, in Consul's `lock -n 3 NAME PROGRAM`,
    /// the first parse takes `3` for the lock's name and `NAME PROGRAM` for the program.
    pub(in crate::cli::args::translation) fn rescan_program(
        &mut self,
        words: &[OsString],
        begins_program: fn(usize, &OsStr) -> bool,
    ) {
        let (command, _) = find_command(self.command.split(' '));
        let rest = FlagScanner { command, is_prefix_switch: true }.scan(words, &begins_program);
        self.flags.extend(rest.flags);
        self.operands.extend(rest.operands);
        self.program = rest.program;
        self.lacks_dashes = rest.lacks_dashes;
    }

    /// Whether `word` is a flag of this line's command, or one of etcdctl's connection flags.
    pub(in crate::cli::args::translation) fn is_known_flag(&self, word: &OsStr) -> bool {
        let name = word.to_string_lossy();
        let name = name.split('=').next().unwrap_or_default();
        let command = find_command(self.command.split(' ')).0;
        let joined = name.get(..2).and_then(|short| find_flag(command, short));
        find_flag(command, name).is_some_and(|arg| arg.get_id() != "help")
            || joined.is_some_and(|arg| arg.get_action().takes_values())
            || is_connection_flag(name)
    }
}

/// Looks up the subcommand that `words` begin with. Returns its clap definition and its path: for
/// `member remove n1`, the path is `["member", "remove"]`. With no match, it returns the root
/// command and an empty path.
fn find_command<'a>(words: impl Iterator<Item = &'a str>) -> (&'static Command, Vec<&'static str>) {
    let mut command = &*ROOT;
    let mut names = Vec::new();
    for word in words {
        let Some(inner) = command.find_subcommand(word) else { break };
        command = inner;
        names.push(inner.get_name());
    }
    (command, names)
}

fn find_flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| match name.strip_prefix("--") {
        Some(long) => {
            arg.get_long() == Some(long)
                || arg.get_all_aliases().is_some_and(|aliases| aliases.contains(&long))
        }
        None => arg.get_short().is_some_and(|short| name == format!("-{short}")),
    })
}

/// Whether `name` is a global flag, which every command accepts.
pub(super) fn is_global(name: &str) -> bool {
    find_flag(&ROOT, name).is_some_and(Arg::is_global_set)
}

/// Whether `word` is a flag. A single dash and a negative number count as operands.
pub(super) fn is_flag(word: &OsStr) -> bool {
    let is_number = word.to_str().is_some_and(|text| {
        text.parse::<f64>().is_ok()
            && text.starts_with('-')
            && text[1..].starts_with(char::is_numeric)
    });
    word.as_bytes().starts_with(b"-") && word.len() > 1 && !is_number
}

fn is_among(list: &str, name: &str) -> bool {
    list.split(' ').any(|word| word == name)
}

struct FlagScanner {
    command: &'static Command,
    /// Whether `--prefix` takes no value, as in etcdctl, where it marks the key as a prefix.
    is_prefix_switch: bool,
}

impl FlagScanner {
    fn scan(
        &self,
        words: &[OsString],
        begins_program: &dyn Fn(usize, &OsStr) -> bool,
    ) -> RewritableCommandLine {
        let mut line = RewritableCommandLine::default();
        let mut words = words.iter().cloned();
        while let Some(word) = words.next() {
            if word == "--" && self.command.get_arguments().any(Arg::is_last_set) {
                line.program.extend(words.by_ref());
            } else if word == "--" {
                line.is_literal = true;
                line.operands.extend(words.by_ref());
            } else if is_flag(&word) {
                let mut flags = self.flags(&word);
                if let Some(last) = flags.last_mut().filter(|flag| self.takes_value(&flag.name)) {
                    last.value = last.value.take().or_else(|| words.next());
                    last.is_joined = false;
                }
                line.flags.extend(flags);
            } else if begins_program(line.operands.len(), &word) {
                line.lacks_dashes = true;
                line.program.extend([word].into_iter().chain(words.by_ref()));
            } else {
                line.operands.push(word);
            }
        }
        line
    }

    fn takes_value(&self, name: &str) -> bool {
        match find_flag(self.command, name) {
            _ if name == "--prefix" && self.is_prefix_switch => false,
            Some(arg) => arg.get_action().takes_values(),
            None => is_among(FOREIGN_FLAGS_WITH_VALUE, name),
        }
    }

    /// Splits one word into its flags: either a long flag, or a group of short ones.
    fn flags(&self, word: &OsStr) -> Vec<ParsedFlag> {
        let mut parts = word.as_bytes().splitn(2, |byte| *byte == b'=');
        let name = String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
        let value = parts.next().map(|value| OsStr::from_bytes(value).to_owned());
        let is_whole = name.starts_with("--")
            || name.len() <= 2
            || is_among(FOREIGN_FLAGS_WITH_VALUE, &name)
            || is_among(CONSUL_SWITCHES, &name);
        let short = if is_whole { None } else { self.short_flags(word.as_bytes()) };
        short.unwrap_or_else(|| vec![ParsedFlag { name, value, is_joined: true }])
    }

    /// Splits a group of short flags, such as `-rf`, into single flags. Returns `None` if any
    /// letter is not a known flag.
    fn short_flags(&self, word: &[u8]) -> Option<Vec<ParsedFlag>> {
        let mut flags = Vec::new();
        for (at, letter) in word.iter().map(|byte| char::from(*byte)).enumerate().skip(1) {
            let name = format!("-{letter}");
            let rest = &word[at + 1..];
            if self.takes_value(&name) {
                let rest = rest.strip_prefix(b"=").unwrap_or(rest);
                let value = (!rest.is_empty()).then(|| OsStr::from_bytes(rest).to_owned());
                flags.push(ParsedFlag { name, value, is_joined: false });
                break;
            }
            if find_flag(self.command, &name).is_none() && !SHORT_SWITCHES.contains(letter) {
                return None;
            }
            flags.push(ParsedFlag { name, value: None, is_joined: false });
        }
        Some(flags)
    }
}
