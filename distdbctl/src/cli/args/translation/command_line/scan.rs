//! Tells flags, their values and operands apart, in a line that the parser may refuse.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::sync::LazyLock;

use clap::{Arg, Command, CommandFactory};

use crate::cli::args::CliArgs;
use crate::cli::args::translation::command_line::{
    CliFlagSyntax, ParsedFlag, RewritableCommandLine,
};
use crate::cli::args::translation::common_flags::is_of_connection;

/// A batch may have many lines to translate, and the definition takes long to build.
static ROOT: LazyLock<Command> = LazyLock::new(|| {
    let mut root = CliArgs::command();
    root.build();
    root
});

/// The flags of other tools that take a value.
const VALUED: &str = "--endpoints --endpoint --peers -C -d -D --discovery-srv \
    --discovery-srv-name -w --write-out --command-timeout --total-timeout --dial-timeout \
    --keepalive-time --keepalive-timeout --cacert --cert --key --ca-file --cert-file --key-file \
    --user --username -u --password --consistency --order --sort-by --limit --rev --ttl \
    --swap-with-value --swap-with-index --with-value --with-index --after-index --peer-urls \
    --name --data-dir --wal-dir --backup-dir --backup-wal-dir --initial-advertise-peer-urls \
    --initial-cluster --initial-cluster-token --load --path --dest-prefix --file --output-file \
    -c --command -http-addr -token -token-file -datacenter -ca-file -client-cert -client-key \
    -separator -modify-index -flags -session -timeout -try -name -monitor-retry -type -key \
    -prefix";

/// The long flags with a single dash that Consul has besides.
const CONSUL_SWITCHES: &str = "-recurse -keys -detailed -base64 -cas -stale -shell -pass-stdin \
    -verbose -child-exit-code -acquire -release";

/// The short switches of etcdctl and rm(1).
const SHORT_SWITCHES: &str = "rfpli";

impl RewritableCommandLine {
    /// The operands, of which the first ones name the command.
    pub(in crate::cli::args) fn leading(words: &[OsString]) -> Vec<OsString> {
        let before_dashes = words.split(|word| word == "--").next().unwrap_or_default();
        FlagScanner { command: &ROOT, is_prefix_switch: false }
            .scan(before_dashes, &|_, _| false)
            .operands
    }

    /// A line with one of our commands. The words lack the program's name.
    pub(crate) fn own(words: &[OsString]) -> Option<Self> {
        let leading = Self::leading(words);
        let (command, names) = find(leading.iter().map_while(|word| word.to_str()));
        let mut line = FlagScanner { command, is_prefix_switch: false }.scan(words, &|_, _| false);
        line.operands.drain(..names.len().min(line.operands.len()));
        (!names.is_empty()).then(|| Self { command: names.join(" "), ..line })
    }

    /// A line with a command that other tools have.
    pub(in crate::cli::args::translation) fn foreign(
        words: &[OsString],
        syntax: &CliFlagSyntax<'_>,
    ) -> Self {
        let (command, _) = find(syntax.ours.split(' '));
        let length = syntax.theirs.split(' ').count();
        let begins_program = |operands: usize, word: &OsStr| {
            operands.checked_sub(length).is_some_and(|it| (syntax.begins_program)(it, word))
        };
        let mut line = FlagScanner { command, is_prefix_switch: true }.scan(words, &begins_program);
        line.operands.drain(..length.min(line.operands.len()));
        let is_renamed = find(syntax.theirs.split(' ')).1.len() < length;
        Self { command: syntax.ours.to_owned(), is_renamed, ..line }
    }

    /// Takes words for flags and operands that were first taken for the program.
    pub(in crate::cli::args::translation) fn read_on(
        &mut self,
        words: &[OsString],
        begins_program: fn(usize, &OsStr) -> bool,
    ) {
        let (command, _) = find(self.command.split(' '));
        let rest = FlagScanner { command, is_prefix_switch: true }.scan(words, &begins_program);
        self.flags.extend(rest.flags);
        self.operands.extend(rest.operands);
        self.program = rest.program;
        self.lacks_dashes = rest.lacks_dashes;
    }

    /// Whether a word would be a flag of this command.
    pub(in crate::cli::args::translation) fn knows(&self, word: &OsStr) -> bool {
        let name = word.to_string_lossy();
        let name = name.split('=').next().unwrap_or_default();
        let command = find(self.command.split(' ')).0;
        let joined = name.get(..2).and_then(|short| argument(command, short));
        argument(command, name).is_some_and(|arg| arg.get_id() != "help")
            || joined.is_some_and(|arg| arg.get_action().takes_values())
            || is_of_connection(name)
    }
}

/// The command that the first words name, and its names.
fn find<'a>(words: impl Iterator<Item = &'a str>) -> (&'static Command, Vec<&'static str>) {
    let mut command = &*ROOT;
    let mut names = Vec::new();
    for word in words {
        let Some(inner) = command.find_subcommand(word) else { break };
        command = inner;
        names.push(inner.get_name());
    }
    (command, names)
}

fn argument<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| match name.strip_prefix("--") {
        Some(long) => {
            arg.get_long() == Some(long)
                || arg.get_all_aliases().is_some_and(|it| it.contains(&long))
        }
        None => arg.get_short().is_some_and(|short| name == format!("-{short}")),
    })
}

/// Whether it is a flag of all commands.
pub(super) fn is_global(name: &str) -> bool {
    argument(&ROOT, name).is_some_and(Arg::is_global_set)
}

/// A single dash and a negative number are operands.
pub(super) fn is_flag(word: &OsStr) -> bool {
    let is_number = word.to_str().is_some_and(|it| {
        it.parse::<f64>().is_ok() && it.starts_with('-') && it[1..].starts_with(char::is_numeric)
    });
    word.as_bytes().starts_with(b"-") && word.len() > 1 && !is_number
}

fn is_among(list: &str, name: &str) -> bool {
    list.split(' ').any(|word| word == name)
}

struct FlagScanner {
    command: &'static Command,
    /// In etcdctl, `--prefix` says how the key is meant, and takes no value.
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
                if let Some(last) = flags.last_mut().filter(|it| self.takes_value(&it.name)) {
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
        match argument(self.command, name) {
            _ if name == "--prefix" && self.is_prefix_switch => false,
            Some(arg) => arg.get_action().takes_values(),
            None => is_among(VALUED, name),
        }
    }

    /// The flags in a word: a long one, or several short ones.
    fn flags(&self, word: &OsStr) -> Vec<ParsedFlag> {
        let mut parts = word.as_bytes().splitn(2, |byte| *byte == b'=');
        let name = String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
        let value = parts.next().map(|value| OsStr::from_bytes(value).to_owned());
        let is_whole = name.starts_with("--")
            || name.len() <= 2
            || is_among(VALUED, &name)
            || is_among(CONSUL_SWITCHES, &name);
        let short = if is_whole { None } else { self.short_flags(word.as_bytes()) };
        short.unwrap_or_else(|| vec![ParsedFlag { name, value, is_joined: true }])
    }

    /// `None` if a letter is unknown.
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
            if argument(self.command, &name).is_none() && !SHORT_SWITCHES.contains(letter) {
                return None;
            }
            flags.push(ParsedFlag { name, value: None, is_joined: false });
        }
        Some(flags)
    }
}
