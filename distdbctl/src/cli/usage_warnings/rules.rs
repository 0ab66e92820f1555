//! The signs of a likely mistake, for each command.

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, stdin};
use std::path::Path;

use crate::cli::args::translation::command_line::RewritableCommandLine;
use crate::cli::command_table::Command;
use crate::cli::usage_warnings::{UsageWarning, UsageWarningCondition, UsageWarningTiming};
use crate::cmd::cluster::access::AccessCommand;
use crate::cmd::cluster::backup::flags::{BACKUP_VERBS, BackupArgs, is_question};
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
use crate::support::flags::ValueSourceArgs;
use crate::support::operands::excerpt;
use crate::term::quoting::quoted;

/// Files whose contents are more likely to be a value than their names.
const CONTENTS: &str = "json ndjson jsonl yaml yml toml conf cfg ini env properties xml txt csv \
    tsv pem crt hcl";

/// Where the command runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct UsageWarningContext {
    /// Whether the output goes to a person.
    pub(super) is_watched: bool,
    pub(super) is_local: bool,
}

/// Makes the command for all keys with a prefix out of that for one key.
type PrefixCommandRewrite = fn(RewritableCommandLine, &str, &str) -> RewritableCommandLine;

impl UsageWarningContext {
    /// The likeliest comes first.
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
            // A probe would not understand the escapes.
            _ if command.is_binary() => Vec::new(),
            // A probe would see the present.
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
            Command::Watch(WatchArgs { key: Some(key), prefix: false, .. }) => {
                self.key(key, UsageWarningTiming::Start, |line, key, prefix| {
                    line.replacing(key, prefix).with_flag("--prefix", None)
                })
            }
            Command::Wait(wait) => match wait.words.as_slice() {
                [what, key] if what == "key" => awaited(key),
                _ => Vec::new(),
            },
            Command::Watch(WatchArgs { key: prefix, .. })
            | Command::Sync(SyncArgs { prefix, .. }) => {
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
            Command::Export(export) => self.export(export.prefix.as_deref()),
            Command::Mode(ModeCommand::Set { prefix, .. }) => {
                pattern(prefix, UsageWarningTiming::End)
            }
            Command::Access(AccessCommand::Allow { prefix: Some(prefix), .. }) => {
                pattern(prefix.as_ref(), UsageWarningTiming::Start)
            }
            Command::Put(put) => without_value(put).into_iter().chain(value(&put.source)).collect(),
            Command::Queue(QueueCommand::Push(QueuePushArgs { source, .. }))
            | Command::Conflicts(ConflictsCommand::Resolve(ResolveConflictArgs {
                source, ..
            })) => value(source).into_iter().collect(),
            Command::Txn(TxnArgs { text: Some(text), .. }) => {
                transaction(text).into_iter().collect()
            }
            Command::Backup(backup) => verb(backup).into_iter().collect(),
            _ => Vec::new(),
        }
    }

    fn list(self, list: &ListArgs) -> Vec<UsageWarning> {
        let mut warnings = self.prefix(list.prefix.as_deref(), UsageWarningTiming::End);
        let name = list.prefix.as_deref().and_then(OsStr::to_str);
        warnings.extend(name.filter(|name| has_contents(name) && !list.count).map(output_file));
        warnings
    }

    /// Whether it is worth a request although the argument looks ordinary.
    fn looks_closer(self) -> bool {
        self.is_watched && self.is_local
    }

    fn get(self, key: &OsStr, list: PrefixCommandRewrite) -> Vec<UsageWarning> {
        let mut warnings = self.key(key, UsageWarningTiming::Miss, list);
        if self.is_watched {
            warnings.push(UsageWarning::new(
                UsageWarningTiming::Miss,
                format!("there is no key {}", quoted(key)),
            ));
        }
        warnings
    }

    /// An argument that is one key.
    fn key(
        self,
        word: &OsStr,
        moment: UsageWarningTiming,
        for_prefix: PrefixCommandRewrite,
    ) -> Vec<UsageWarning> {
        let is_odd =
            word.as_encoded_bytes().contains(&b'*') || word.as_encoded_bytes().ends_with(b"/");
        let Some(key) = word.to_str().filter(|_| is_odd || self.looks_closer()) else {
            return Vec::new();
        };
        let missing = |detail: &str| {
            let warning =
                UsageWarning::new(moment, format!("there is no key {}{detail}", quoted(word)));
            if moment == UsageWarningTiming::Miss {
                warning
            } else {
                warning.given(UsageWarningCondition::Missing(key.into()))
            }
        };
        let meaning = |warning: UsageWarning, prefix: &str| {
            let key = key.to_owned();
            let prefix = prefix.to_owned();
            warning.meaning(move |line| for_prefix(line, &key, &prefix))
        };
        if key.contains('*') {
            let warning = missing(", and * is not a wildcard");
            return vec![match stem(key) {
                Some(stem) => meaning(warning, stem),
                None => warning,
            }];
        }
        let folder = if is_odd { key.to_owned() } else { format!("{key}/") };
        let below = if is_odd && moment == UsageWarningTiming::Start {
            missing(", and without --prefix the keys below it are not watched")
        } else {
            missing(", but there are keys below it")
                .given(UsageWarningCondition::SomeKeyBegins(folder.clone()))
        };
        let mut warnings = vec![meaning(below, &folder)];
        if self.looks_closer() {
            let other = other_root(key);
            let key = key.to_owned();
            let warning = missing("").given(UsageWarningCondition::Exists(other.clone()));
            warnings.push(warning.meaning(move |line| line.replacing(&key, &other)));
        }
        warnings
    }

    /// An argument that is a prefix.
    fn prefix(self, word: Option<&OsStr>, moment: UsageWarningTiming) -> Vec<UsageWarning> {
        let Some(word) = word.filter(|word| !word.is_empty()) else { return Vec::new() };
        let mut warnings = pattern(word, moment);
        if let Some(prefix) = word.to_str().filter(|_| self.looks_closer()) {
            let other = other_root(prefix);
            let prefix = prefix.to_owned();
            let warning = no_key_begins(&prefix, moment, "")
                .given(UsageWarningCondition::SomeKeyBegins(other.clone()));
            // No warning suggests deleting everything.
            if !other.is_empty() || moment != UsageWarningTiming::Miss {
                warnings.push(warning.meaning(move |line| line.replacing(&prefix, &other)));
            }
        }
        warnings
    }

    /// Nobody wants an empty export of a prefix that does not even end with a slash.
    fn export(self, word: Option<&OsStr>) -> Vec<UsageWarning> {
        let mut warnings = self.prefix(word, UsageWarningTiming::End);
        let Some(prefix) = word.and_then(OsStr::to_str) else { return warnings };
        if prefix.is_empty() || prefix.ends_with('/') {
            return warnings;
        }
        if prefix == "-" || Path::new(prefix).extension().is_some() || Path::new(prefix).is_file() {
            warnings.push(output_file(prefix));
        } else if self.is_local {
            let detail = ", so the export is empty; export takes a prefix, and writes to stdout";
            warnings.push(no_key_begins(prefix, UsageWarningTiming::End, detail));
        }
        warnings
    }
}

fn revision_zero() -> UsageWarning {
    let message = "--rev 0 is not the latest revision, as it is in etcdctl".to_owned();
    UsageWarning::new(UsageWarningTiming::Start, message).meaning(|line| line.without_flag("--rev"))
}

/// `wait` has no form for a prefix.
fn awaited(key: &str) -> Vec<UsageWarning> {
    let message = format!("waiting for exactly the key {}", quoted(key.as_ref()));
    let warning = UsageWarning::new(
        UsageWarningTiming::Start,
        format!("{message}; wait has no prefixes or wildcards"),
    );
    let is_odd = key.contains('*') || key.ends_with('/');
    is_odd.then(|| warning.given(UsageWarningCondition::Missing(key.into()))).into_iter().collect()
}

fn no_key_begins(prefix: &str, moment: UsageWarningTiming, detail: &str) -> UsageWarning {
    let message = format!("no key begins with {}{detail}", quoted(prefix.as_ref()));
    UsageWarning::new(moment, message).given(UsageWarningCondition::NoKeyBegins(prefix.to_owned()))
}

/// A prefix that looks like the file to write to.
fn output_file(prefix: &str) -> UsageWarning {
    let file = OsString::from(prefix);
    let detail = ", so the output is empty: the argument is a prefix, not a file";
    let warning = no_key_begins(prefix, UsageWarningTiming::End, detail);
    // No suggestion overwrites a file.
    if Path::new(prefix).exists() {
        return warning;
    }
    warning.meaning(move |line| {
        let all = line.without_last_operand();
        if file == "-" { all } else { all.with_redirection('>', &file) }
    })
}

/// A prefix that looks like a pattern.
fn pattern(word: &OsStr, moment: UsageWarningTiming) -> Vec<UsageWarning> {
    let Some(prefix) = word.to_str().filter(|it| it.contains('*')) else { return Vec::new() };
    let warning = no_key_begins(prefix, moment, ": * is not a wildcard in a prefix");
    let Some(stem) = stem(prefix).map(str::to_owned) else { return vec![warning] };
    let prefix = prefix.to_owned();
    vec![warning.meaning(move |line| line.replacing(&prefix, &stem))]
}

/// The prefix that selects the same keys as a pattern, if there is one and it is not empty.
fn stem(pattern: &str) -> Option<&str> {
    let stem = pattern.trim_end_matches('*');
    // As in the regular expression `cfg/.*`.
    let stem = stem.strip_suffix('.').filter(|it| it.ends_with('/')).unwrap_or(stem);
    (!stem.is_empty() && !stem.contains(['*', '?', '['])).then_some(stem)
}

/// Keys from etcd usually begin with a slash, and those from Consul never do.
fn other_root(key: &str) -> String {
    key.strip_prefix('/').map_or_else(|| format!("/{key}"), str::to_owned)
}

/// `put KEY=VALUE` or `put FILE`. With a value on stdin, both are ordinary keys.
fn without_value(put: &PutArgs) -> Option<UsageWarning> {
    let word = put.key.to_str().filter(|_| put.source.value.is_none())?;
    let pair = word.split_once('=').filter(|(key, _)| !key.is_empty());
    if pair.is_none() && !(has_contents(word) && Path::new(word).is_file()) {
        return None;
    }
    let shown = match pair {
        Some((key, value)) => quoted(format!("{key}={}", excerpt(value)).as_ref()),
        None => quoted(&put.key),
    };
    let warning = if stdin().is_terminal() {
        UsageWarning::new(UsageWarningTiming::Start, format!("{shown} is taken as the key"))
    } else {
        let message = format!("the key {shown} now has an empty value, from stdin");
        UsageWarning::new(UsageWarningTiming::End, message)
            .given(UsageWarningCondition::Empty(word.to_owned()))
    };
    let pair = pair.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let file = put.key.clone();
    Some(warning.meaning(move |line| match &pair {
        Some((key, value)) => line.without_last_operand().with_operand(key).with_operand(value),
        None => line.with_redirection('<', &file),
    }))
}

/// Whether it is the bare name of a text or configuration file.
fn has_contents(word: &str) -> bool {
    let parts = word.strip_prefix("./").unwrap_or(word).rsplit_once('.');
    parts.is_some_and(|(name, end)| !name.contains('/') && CONTENTS.split(' ').any(|it| it == end))
}

/// A value that is `@FILE`, or the bare name of a file here. A path is an ordinary value.
fn value(source: &ValueSourceArgs) -> Option<UsageWarning> {
    let word = source.value.as_deref().filter(|_| !source.is_literal)?;
    let text = word.to_str()?;
    let file = text.strip_prefix('@').or(has_contents(text).then_some(text));
    let file = file.filter(|file| Path::new(file).is_file())?;
    let message = format!("the value is the text {}, not the contents of that file", quoted(word));
    let file = OsString::from(file);
    let from_file =
        move |line: RewritableCommandLine| line.without_last_operand().with_redirection('<', &file);
    Some(UsageWarning::new(UsageWarningTiming::End, message).meaning(from_file))
}

fn transaction(text: &OsStr) -> Option<UsageWarning> {
    let is_one_word = !text.as_encoded_bytes().iter().any(u8::is_ascii_whitespace);
    let file =
        (is_one_word && text != "-" && Path::new(text).is_file()).then(|| text.to_owned())?;
    let warning = UsageWarning::new(
        UsageWarningTiming::Start,
        format!("{} is taken as the transaction", quoted(text)),
    );
    Some(warning.meaning(move |line| line.without_last_operand().with_flag("--file", Some(&file))))
}

fn verb(backup: &BackupArgs) -> Option<UsageWarning> {
    let file = backup.file.as_deref()?.to_str()?;
    let message = || {
        let uncounted =
            if is_question(file.as_ref()) { ", which health does not count" } else { "" };
        let help = if file == "restore" { "help restore" } else { "backup -h" };
        format!(
            "backup has no command {file}, and has written a backup to ./{file}{uncounted}; see \
             distdbctl {help}"
        )
    };
    BACKUP_VERBS
        .split(' ')
        .any(|it| it == file)
        .then(|| UsageWarning::new(UsageWarningTiming::End, message()))
}
