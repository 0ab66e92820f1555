//! A command line split into flags and operands, which can be rewritten and turned back into words.

mod scan;

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::OsStrExt;

use crate::cli::args::redaction::looks_secret;
use crate::formats::excerpt::hides_values;
use crate::output::quoting::quoted;

/// Describes one command of another tool, such as etcdctl, so that its command line can be split
/// into flags, operands and the program to run.
#[derive(Debug)]
pub(super) struct CliFlagSyntax<'a> {
    /// The other tool's command as the user typed it, such as `kv get`.
    pub(super) theirs: &'a str,
    /// The distdbctl command that corresponds to the other tool's command. Its flags are recognized
    /// too, because users may mix the flags of both tools.
    pub(super) ours: &'a str,
    /// Detects where PROGRAM starts in a command such as `lock NAME PROGRAM`, typed without `--`.
    /// It is called with the number of operands so far and the next word, and returns `true` if
    /// that word is the program's name.
    pub(super) begins_program: fn(usize, &OsStr) -> bool,
}

/// A command line, split into flags and operands so that it can be edited. It is used to translate
/// other tools' commands, and to suggest corrected commands in warnings.
///
/// Invariant: a flag or operand stays in the line until it is explicitly removed. So an
/// untranslated flag reaches distdbctl's parser and is refused, rather than silently ignored.
#[derive(Debug, Clone, Default)]
pub(crate) struct RewritableCommandLine {
    /// The command's name, with spaces between its words, such as `queue push`.
    pub(super) command: String,
    pub(super) operands: Vec<OsString>,
    /// The program that the command runs, and its arguments.
    pub(super) program: Vec<OsString>,
    /// Whether the user omitted the `--` before `program`.
    pub(super) lacks_dashes: bool,
    /// Shell syntax, such as `| base64`, to append when this command line is printed as a
    /// suggestion.
    tail: String,
    flags: Vec<ParsedFlag>,
    /// Whether the user wrote operands after `--`. If so, and one starts with a dash, the rewritten
    /// command line gets a `--` too.
    is_literal: bool,
    /// Whether the user typed another tool's name for the command, such as etcdctl's
    /// `snapshot save` for `backup`.
    is_renamed: bool,
    is_changed: bool,
    /// The reasons to show this command line to the user as a suggestion, instead of running it.
    /// Empty if it may be run.
    reasons: Vec<String>,
}

#[derive(Debug, Clone)]
struct ParsedFlag {
    /// The flag's name, including its dashes.
    name: String,
    value: Option<OsString>,
    /// Whether to write the flag as one word, `NAME=VALUE`. That is needed for a flag that is not
    /// known to take a value: in `NAME VALUE`, the value would be parsed as an operand.
    is_joined: bool,
}

impl RewritableCommandLine {
    /// Returns a new command line for `command`, with no operands. Only the global flags, such as
    /// `--host`, are copied from `self`.
    #[must_use]
    pub(crate) fn another(&self, command: &str) -> Self {
        let flags = self.flags.iter().filter(|flag| scan::is_global(&flag.name)).cloned().collect();
        Self { command: command.to_owned(), flags, ..Self::default() }
    }

    #[must_use]
    pub(crate) fn with_operand(mut self, operand: impl AsRef<OsStr>) -> Self {
        self.operands.push(operand.as_ref().to_owned());
        self
    }

    #[must_use]
    pub(crate) fn without_last_operand(mut self) -> Self {
        self.operands.pop();
        self
    }

    #[must_use]
    pub(crate) fn with_flag(mut self, name: &str, value: Option<&OsStr>) -> Self {
        self.add(name, value);
        self
    }

    #[must_use]
    pub(crate) fn without_flag(mut self, name: &str) -> Self {
        self.discard(&[name]);
        self
    }

    /// Appends a shell redirection: `sign` is `<` to read from `file`, or `>` to write to it.
    #[must_use]
    pub(crate) fn with_redirection(mut self, sign: char, file: &OsStr) -> Self {
        self.append(&format!("{sign}{}", quoted(file)));
        self
    }

    /// Replaces `old` with `new` wherever it is an operand, or the value of a non-global flag.
    #[must_use]
    pub(crate) fn replacing(mut self, old: &str, new: &str) -> Self {
        let own = self.flags.iter_mut().filter(|flag| !scan::is_global(&flag.name));
        let words = self.operands.iter_mut().chain(own.filter_map(|flag| flag.value.as_mut()));
        for word in words.filter(|word| *word == old) {
            *word = new.into();
        }
        self
    }

    /// Replaces this command line with the bare command `command`. Of the arguments, only the
    /// global flags are kept.
    pub(super) fn become_another(&mut self, command: &str) {
        let reasons = std::mem::take(&mut self.reasons);
        let is_renamed = self.is_renamed;
        *self = Self { reasons, is_renamed, is_changed: true, ..self.another(command) };
    }

    /// Whether the user typed another tool's command name or flags, so that translation has changed
    /// this command line.
    pub(super) fn is_foreign(&self) -> bool {
        self.is_renamed || self.is_changed
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(super) fn is_renamed(&self) -> bool {
        self.is_renamed
    }

    /// Records that another tool's command line was translated, for translations that change no
    /// flag. Without this mark, distdbctl would report the original usage error instead of running
    /// the line.
    pub(super) fn mark_translated(&mut self) {
        self.is_changed = true;
    }

    /// Prevents this translated command line from being run. The user instead gets an error with
    /// the message `reason`, which suggests the command line.
    pub(super) fn suggest(&mut self, reason: impl Into<String>) {
        self.is_changed = true;
        self.reasons.push(reason.into());
    }

    pub(super) fn reason(&self) -> Option<String> {
        (!self.reasons.is_empty()).then(|| self.reasons.join("; "))
    }

    /// Adds shell syntax, such as `| base64`, to print after this command line when it is suggested
    /// to the user.
    pub(super) fn append(&mut self, syntax: &str) {
        self.tail = format!("{} {syntax}", self.tail);
    }

    pub(super) fn has(&self, names: &[&str]) -> bool {
        self.flags.iter().any(|flag| names.contains(&&*flag.name))
    }

    /// Returns the value of the last flag that has one of `names`, without removing the flag.
    pub(super) fn peek_value(&self, names: &[&str]) -> Option<&OsStr> {
        self.flags.iter().rfind(|flag| names.contains(&&*flag.name))?.value.as_deref()
    }

    /// Removes all flags that have one of `names`, whatever their values. Returns whether there was
    /// any.
    pub(super) fn discard(&mut self, names: &[&str]) -> bool {
        let has_one = self.has(names);
        self.flags.retain(|flag| !names.contains(&&*flag.name));
        self.is_changed |= has_one;
        has_one
    }

    /// Removes a flag that takes a value, and returns that value.
    pub(super) fn take_value(&mut self, names: &[&str]) -> Option<OsString> {
        let value = self.peek_value(names)?.to_owned();
        self.discard(names);
        Some(value)
    }

    /// Removes a boolean flag, and returns whether it was on. As in Go programs, the flag may be
    /// written with `=true` or `=false`.
    pub(super) fn take_switch(&mut self, names: &[&str]) -> bool {
        match self.peek_value(names).map(OsStr::to_str) {
            None | Some(Some("true")) => self.discard(names),
            Some(Some("false")) => !self.discard(names),
            Some(_) => false,
        }
    }

    /// Removes `--prefix` (or `-prefix`, `--recurse`, `-recurse`), and returns whether it was on.
    /// For `--prefix=app/`, the value `app/` becomes the first operand. Does nothing if there are
    /// several such flags.
    pub(super) fn take_prefix_flag(&mut self) -> bool {
        let names = ["--prefix", "-prefix", "--recurse", "-recurse"];
        if self.flags.iter().filter(|flag| names.contains(&&*flag.name)).count() > 1 {
            return false;
        }
        self.take_switch(&names)
            || self.take_value(&names).map(|prefix| self.operands.insert(0, prefix)).is_some()
    }

    /// Replaces another tool's boolean flag with distdbctl's name for it.
    pub(super) fn rename(&mut self, theirs: &[&str], ours: &str) {
        if self.take_switch(theirs) {
            self.add(ours, None);
        }
    }

    /// Replaces another tool's flag, which has one of the names `theirs`, with distdbctl's flag
    /// `ours`. The flag's value is kept.
    pub(super) fn rename_with_value(&mut self, theirs: &[&str], ours: &str) {
        if let Some(value) = self.take_value(theirs) {
            self.add(ours, Some(&value));
        }
    }

    pub(super) fn add(&mut self, name: &str, value: Option<&OsStr>) {
        let value = value.map(OsStr::to_owned);
        self.flags.push(ParsedFlag { name: name.to_owned(), value, is_joined: false });
    }

    pub(super) fn set_output(&mut self, format: &str) {
        self.discard(&["-o", "--output"]);
        self.add("-o", Some(format.as_ref()));
    }

    /// Returns the line as arguments for distdbctl, without the program's name.
    pub(super) fn words(&self) -> Vec<OsString> {
        let (global, own): (Vec<_>, Vec<_>) =
            self.flags.iter().partition(|flag| scan::is_global(&flag.name));
        let mut words: Vec<_> = global.into_iter().flat_map(ParsedFlag::words).collect();
        words.extend(self.command.split(' ').map(OsString::from));
        let own = own.into_iter().flat_map(ParsedFlag::words);
        let operands = self.operands.iter();
        let needs_dashes =
            |word: &OsString| scan::is_flag(word) || (self.is_literal && is_dashed(word));
        if self.operands.iter().any(needs_dashes) {
            words.extend(own.chain(["--".into()]).chain(operands.cloned()));
        } else {
            words.extend(operands.cloned().chain(own));
        }
        words.extend((!self.program.is_empty()).then(|| "--".into()));
        words.extend(self.program.iter().cloned());
        words
    }

    /// Returns a copy for a message, in which each secret is replaced by one of [`SECRET_MARKS`].
    fn with_secrets_marked(&self) -> Self {
        let mut line = self.clone();
        let has_values = VALUE_COMMANDS.contains(&&*self.command);
        let key_count = if has_values { self.operands.len().min(1) } else { self.operands.len() };
        let (keys, values) = line.operands.split_at_mut(key_count);
        let flags = line.flags.iter_mut().filter(|flag| VALUE_FLAGS.contains(&&*flag.name));
        let values = values.iter_mut().chain(flags.filter_map(|flag| flag.value.as_mut()));
        let [dashed_mark, mark] = SECRET_MARKS;
        for value in values.filter(|value| looks_secret(value)) {
            *value = if is_dashed(value) { dashed_mark } else { mark }.into();
        }
        for key in keys.iter_mut().filter(|_| hides_values() && self.command != "txn") {
            if let Some((name, _)) = key.to_str().and_then(|key| key.split_once('=')) {
                *key = format!("{name}={mark}").into();
            }
        }
        line
    }
}

/// What stands for a secret while a command line is formatted; no real argument has a NUL byte. The
/// first mark is for a secret that begins with a dash, so that it still gets its `--`.
const SECRET_MARKS: [&str; 2] = ["-x\0", "\0"];

/// The text that is printed in place of a secret when a message suggests a command. `${VALUE:?}`
/// fails if `VALUE` is unset, so a shell refuses to run the command if it is pasted unchanged.
const PLACEHOLDER: &str = r#""${VALUE:?}""#;

/// The commands whose operands, except for the first, are values that may be secrets.
const VALUE_COMMANDS: [&str; 7] =
    ["put", "add", "remove", "queue push", "conflicts resolve", "elect", "register"];

const VALUE_FLAGS: [&str; 2] = ["--if-value", "--value"];

/// Formats the command line so that it can be shown to the user: quoted for a shell, and with
/// secrets hidden.
impl fmt::Display for RewritableCommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("distdbctl")?;
        for word in &self.with_secrets_marked().words() {
            // A secret may be only the end of a word, as in `--flag=SECRET`.
            let before = |mark: &&str| word.as_bytes().strip_suffix(mark.as_bytes());
            match SECRET_MARKS.iter().find_map(before) {
                Some([]) => write!(f, " {PLACEHOLDER}")?,
                Some(flag) => write!(f, " {}{PLACEHOLDER}", quoted(OsStr::from_bytes(flag)))?,
                None => write!(f, " {}", quoted(word))?,
            }
        }
        f.write_str(&self.tail)
    }
}

impl ParsedFlag {
    fn words(&self) -> Vec<OsString> {
        let name = OsString::from(&self.name);
        match &self.value {
            None => vec![name],
            Some(value) if self.is_joined || is_dashed(value) => {
                vec![[name, value.clone()].join(OsStr::new("="))]
            }
            Some(value) => vec![name, value.clone()],
        }
    }
}

fn is_dashed(word: &OsStr) -> bool {
    word.as_encoded_bytes().starts_with(b"-")
}
