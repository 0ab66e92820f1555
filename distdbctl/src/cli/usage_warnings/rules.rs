//! The rules that recognize a likely mistake in the arguments of each command.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::cli::command_table::Command;
use crate::cli::usage_warnings::{UsageWarning, UsageWarningCondition, UsageWarningTiming};
use crate::cmd::cluster::access::AccessCommand;
use crate::cmd::cluster::mode::ModeCommand;
use crate::cmd::cluster::sync::SyncArgs;
use crate::cmd::config::diff::DiffArgs;
use crate::cmd::config::history::HistoryArgs;
use crate::cmd::data::conflicts::{ConflictsCommand, ResolveConflictArgs};
use crate::cmd::data::delete::DeleteArgs;
use crate::cmd::data::get::GetArgs;
use crate::cmd::data::list::ListArgs;
use crate::cmd::data::put::PutArgs;
use crate::cmd::data::txn::TxnArgs;
use crate::cmd::data::watch::flags::WatchArgs;
use crate::cmd::jobs::queue::flags::{QueueCommand, QueuePushArgs};
use crate::formats::excerpt::hides_values;
use crate::operands::flags::ValueSourceArgs;
use crate::output::quoting::quoted;

/// The extensions of text and configuration files. A user who types `put KEY app.json` probably
/// wants to store the file's contents, not its name.
const TEXT_FILE_EXTENSIONS: &str = "json ndjson jsonl yaml yml toml conf cfg ini env properties \
    xml txt csv tsv pem crt hcl";

/// How distdbctl is being run: on a terminal or not, and with a local or remote node. This decides
/// which usage warnings are worth an extra request.
#[derive(Debug, Clone, Copy)]
pub(super) struct UsageWarningContext {
    /// Whether a person reads the output: it goes to a terminal, and is not JSON.
    pub(super) is_interactive: bool,
    pub(super) is_local: bool,
}

/// Builds the command to suggest when the user gave a key but probably meant a prefix, such as
/// `list app/` for `get app/`. Its arguments are the typed command line, the key and the prefix.
type PrefixCommandRewrite = fn(RewritableCommandLine, &str, &str) -> RewritableCommandLine;

impl UsageWarningContext {
    /// Returns the possible warnings about `command`, the most likely first.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others refuse a wrong guess")]
    pub(super) fn warnings(self, command: &Command) -> Vec<UsageWarning> {
        let list: PrefixCommandRewrite =
            |line, _, prefix| line.another("list").with_operand(prefix);
        let with_prefix: PrefixCommandRewrite = |line, _, prefix| {
            line.without_last_operand().with_flag("--prefix", Some(prefix.as_ref()))
        };
        match command {
            Command::Get(GetArgs { when, .. }) | Command::List(ListArgs { when, .. })
                if when.rev == Some(0) =>
            {
                vec![revision_zero()]
            }
            // With `--binary`, don't look for mistyped keys. That check looks the key up on the
            // node without decoding its escapes, so it would look up the wrong key.
            _ if command.is_binary() => Vec::new(),
            // With `--rev` or `--at`, don't look for mistyped keys. That check looks at the node's
            // current keys, but the command reads past ones.
            Command::Get(GetArgs { when, .. }) | Command::List(ListArgs { when, .. })
                if when.rev.is_some() || when.at.is_some() =>
            {
                Vec::new()
            }
            Command::Get(get) => self.get(&get.key, list),
            Command::History(HistoryArgs { key: Some(key), .. }) => {
                self.key(key, UsageWarningTiming::End, with_prefix)
            }
            Command::History(HistoryArgs { prefix, .. }) => {
                self.prefix(prefix.as_deref(), UsageWarningTiming::End)
            }
            Command::Delete(DeleteArgs { key: Some(key), .. }) => {
                self.key(key, UsageWarningTiming::Miss, with_prefix)
            }
            Command::Watch(watch) => self.watch(watch),
            Command::Wait(wait) => match wait.words.as_slice() {
                [what, key] if what == "key" => wait_key_warnings(key),
                _ => Vec::new(),
            },
            Command::Sync(SyncArgs { prefix, .. }) => {
                self.prefix(prefix.as_deref(), UsageWarningTiming::Start)
            }
            Command::Delete(DeleteArgs { prefix, .. }) => {
                self.prefix(prefix.as_deref(), UsageWarningTiming::Miss)
            }
            Command::List(list) => self.list(list),
            Command::Diff(DiffArgs { prefix, .. })
            | Command::Conflicts(ConflictsCommand::List { prefix }) => {
                self.prefix(prefix.as_deref(), UsageWarningTiming::End)
            }
            Command::Mode(ModeCommand::Set { prefix, .. }) => {
                pattern_warnings(prefix, timing_for_pattern(prefix))
            }
            Command::Access(AccessCommand::Allow(allow)) => {
                // The command itself refuses a final `*`.
                let prefixes = allow.prefixes.iter().filter(|prefix| !prefix.ends_with('*'));
                prefixes
                    .flat_map(|prefix| pattern_warnings(prefix.as_ref(), UsageWarningTiming::Start))
                    .collect()
            }
            Command::Put(PutArgs { source, .. })
            | Command::Queue(QueueCommand::Push(QueuePushArgs { source, .. }))
            | Command::Conflicts(ConflictsCommand::Resolve(ResolveConflictArgs {
                source, ..
            })) => file_as_value_warning(source).into_iter().collect(),
            Command::Txn(TxnArgs { text: Some(text), .. }) => {
                file_as_txn_warning(text).into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    fn watch(self, watch: &WatchArgs) -> Vec<UsageWarning> {
        let Some(key) = watch.key.as_deref() else { return Vec::new() };
        let timing = timing_for_pattern(key);
        if watch.is_of_prefix() {
            return self.prefix(Some(key), timing);
        }
        self.key(key, timing, |line, key, prefix| {
            line.replacing(key, prefix).with_flag("--prefix", None)
        })
    }

    fn list(self, list: &ListArgs) -> Vec<UsageWarning> {
        let mut warnings = self.prefix(list.prefix.as_deref(), UsageWarningTiming::End);
        let name = list.prefix.as_deref().and_then(OsStr::to_str);
        warnings
            .extend(name.filter(|name| is_text_file_name(name) && !list.count).map(output_file));
        warnings
    }

    /// Whether to check even a normal-looking key or prefix for mistakes, such as a missing leading
    /// slash. That costs an extra request, so it is done only for a person at a terminal with a
    /// local node.
    fn checks_ordinary_arguments(self) -> bool {
        self.is_interactive && self.is_local
    }

    fn get(self, key: &OsStr, list: PrefixCommandRewrite) -> Vec<UsageWarning> {
        let mut warnings = self.key(key, UsageWarningTiming::Miss, list);
        if self.is_interactive {
            warnings.push(UsageWarning::new(
                UsageWarningTiming::Miss,
                format!("there is no key {}", quoted(key)),
            ));
        }
        warnings
    }

    /// Returns the warnings to show if the key `word` turns out not to exist. The user may have
    /// meant a prefix or a pattern, or got the leading slash wrong.
    fn key(
        self,
        word: &OsStr,
        timing: UsageWarningTiming,
        for_prefix: PrefixCommandRewrite,
    ) -> Vec<UsageWarning> {
        let looks_like_prefix =
            word.as_encoded_bytes().contains(&b'*') || word.as_encoded_bytes().ends_with(b"/");
        let Some(key) =
            word.to_str().filter(|_| looks_like_prefix || self.checks_ordinary_arguments())
        else {
            return Vec::new();
        };
        let missing = |detail: &str| {
            let warning =
                UsageWarning::new(timing, format!("there is no key {}{detail}", quoted(word)));
            if timing == UsageWarningTiming::Miss {
                warning
            } else {
                warning.given(UsageWarningCondition::Missing(key.into()))
            }
        };
        let meaning = |warning: UsageWarning, prefix: &str| {
            let key = key.to_owned();
            let prefix = prefix.to_owned();
            warning.suggesting(move |line| for_prefix(line, &key, &prefix))
        };
        if key.contains('*') {
            let warning = missing(", and * is not a wildcard");
            return vec![match prefix_of_pattern(key) {
                Some(stem) => meaning(warning, stem),
                None => warning,
            }];
        }
        let folder = if looks_like_prefix { key.to_owned() } else { format!("{key}/") };
        let below = missing(", but there are keys below it")
            .given(UsageWarningCondition::SomeKeyBegins(folder.clone()));
        let mut warnings = vec![meaning(below, &folder)];
        if self.checks_ordinary_arguments() {
            let other = toggle_leading_slash(key);
            let key = key.to_owned();
            let warning = missing("").given(UsageWarningCondition::Exists(other.clone()));
            warnings.push(warning.suggesting(move |line| line.replacing(&key, &other)));
        }
        warnings
    }

    /// Returns the possible warnings about an argument that the command treats as a prefix.
    fn prefix(self, word: Option<&OsStr>, timing: UsageWarningTiming) -> Vec<UsageWarning> {
        let Some(word) = word.filter(|word| !word.is_empty()) else { return Vec::new() };
        let mut warnings = pattern_warnings(word, timing);
        if let Some(prefix) = word.to_str().filter(|_| self.checks_ordinary_arguments()) {
            let other = toggle_leading_slash(prefix);
            let prefix = prefix.to_owned();
            let warning = no_key_begins(&prefix, timing, "")
                .given(UsageWarningCondition::SomeKeyBegins(other.clone()));
            // Suggest the prefix with its leading slash added or removed. But `delete --prefix /`
            // would then get an empty prefix, which matches every key. So skip that case. `delete`
            // is recognized by its `timing`: no other command passes `Miss` to this function.
            if !other.is_empty() || timing != UsageWarningTiming::Miss {
                warnings.push(warning.suggesting(move |line| line.replacing(&prefix, &other)));
            }
        }
        warnings
    }
}

/// Returns when to report the key or prefix `word` of `watch` or `mode set`. With a pattern such as
/// `app/*`, these commands would succeed without ever applying to a key, so they are refused.
fn timing_for_pattern(word: &OsStr) -> UsageWarningTiming {
    let is_pattern = word.as_encoded_bytes().ends_with(b"*");
    if is_pattern { UsageWarningTiming::Refusal } else { UsageWarningTiming::Start }
}

fn revision_zero() -> UsageWarning {
    let message = "--rev 0 is not the latest revision, as it is in etcdctl".to_owned();
    UsageWarning::new(UsageWarningTiming::Start, message)
        .suggesting(|line| line.without_flag("--rev"))
}

/// Warns if the KEY in `wait key KEY` doesn't exist and looks like a prefix or pattern (`app/`,
/// `app*`). No other command is suggested, because `wait` can't wait for a prefix.
fn wait_key_warnings(key: &str) -> Vec<UsageWarning> {
    let message = format!("waiting for exactly the key {}", quoted(key.as_ref()));
    let warning = UsageWarning::new(
        UsageWarningTiming::Start,
        format!("{message}; wait has no prefixes or wildcards"),
    );
    let looks_like_prefix = key.contains('*') || key.ends_with('/');
    looks_like_prefix
        .then(|| warning.given(UsageWarningCondition::Missing(key.into())))
        .into_iter()
        .collect()
}

fn no_key_begins(prefix: &str, timing: UsageWarningTiming, detail: &str) -> UsageWarning {
    let message = format!("no key begins with {}{detail}", quoted(prefix.as_ref()));
    UsageWarning::new(timing, message).given(UsageWarningCondition::NoKeyBegins(prefix.to_owned()))
}

/// The warning about a prefix that looks like the name of an output file.
fn output_file(prefix: &str) -> UsageWarning {
    let file = OsString::from(prefix);
    let detail = ", so the output is empty: the argument is a prefix, not a file";
    let warning = no_key_begins(prefix, UsageWarningTiming::End, detail);
    // If the file exists, don't suggest `> FILE`, because that would overwrite it.
    if Path::new(prefix).exists() {
        return warning;
    }
    warning.suggesting(move |line| {
        let all = line.without_last_operand();
        if file == "-" { all } else { all.with_redirection('>', &file) }
    })
}

/// Returns a warning if a prefix contains `*`, and so was probably meant as a pattern.
fn pattern_warnings(word: &OsStr, timing: UsageWarningTiming) -> Vec<UsageWarning> {
    let Some(prefix) = word.to_str().filter(|prefix| prefix.contains('*')) else {
        return Vec::new();
    };
    let warning = no_key_begins(prefix, timing, ": * is not a wildcard in a prefix");
    let Some(stem) = prefix_of_pattern(prefix).map(str::to_owned) else { return vec![warning] };
    let prefix = prefix.to_owned();
    vec![warning.suggesting(move |line| line.replacing(&prefix, &stem))]
}

/// Returns the non-empty prefix that selects the same keys as `pattern`, if there is one.
fn prefix_of_pattern(pattern: &str) -> Option<&str> {
    let stem = pattern.trim_end_matches('*');
    // Also drop the dot of a regular expression such as `cfg/.*`.
    let stem = stem.strip_suffix('.').filter(|stem| stem.ends_with('/')).unwrap_or(stem);
    (!stem.is_empty() && !stem.contains(['*', '?', '['])).then_some(stem)
}

/// Adds or removes the leading slash: keys from etcd usually have one, and keys from Consul never
/// do.
fn toggle_leading_slash(key: &str) -> String {
    key.strip_prefix('/').map_or_else(|| format!("/{key}"), str::to_owned)
}

/// Whether `word` is the name of a text or configuration file, without a directory.
fn is_text_file_name(word: &str) -> bool {
    let parts = word.strip_prefix("./").unwrap_or(word).rsplit_once('.');
    parts.is_some_and(|(name, end)| {
        !name.contains('/') && TEXT_FILE_EXTENSIONS.split(' ').any(|known| known == end)
    })
}

/// Warns if a value such as `config.json` names an existing file: distdbctl stores that text, not
/// the file's contents. Only text files in the current directory count, so `/etc/app.json` gets no
/// warning.
fn file_as_value_warning(source: &ValueSourceArgs) -> Option<UsageWarning> {
    let word = source.value.as_deref().filter(|_| !source.is_literal)?;
    let file = word.to_str().filter(|text| is_text_file_name(text) && Path::new(text).is_file())?;
    let message = "the value is the name of a file, not its contents".to_owned();
    if hides_values() {
        let message = format!("{message}; to store those, replace VALUE with <FILE");
        return Some(UsageWarning::new(UsageWarningTiming::End, message));
    }
    let file = OsString::from(file);
    let from_file =
        move |line: RewritableCommandLine| line.without_last_operand().with_redirection('<', &file);
    Some(UsageWarning::new(UsageWarningTiming::End, message).suggesting(from_file))
}

fn file_as_txn_warning(text: &OsStr) -> Option<UsageWarning> {
    let is_one_word = !text.as_encoded_bytes().iter().any(u8::is_ascii_whitespace);
    let file =
        (is_one_word && text != "-" && Path::new(text).is_file()).then(|| text.to_owned())?;
    let warning = UsageWarning::new(
        UsageWarningTiming::Start,
        format!("{} is taken as the transaction", quoted(text)),
    );
    Some(
        warning
            .suggesting(move |line| line.without_last_operand().with_flag("--file", Some(&file))),
    )
}
