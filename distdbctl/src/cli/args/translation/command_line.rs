//! A command line as flags and operands, which can be changed and written again.

mod scan;

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::OsStrExt;

use crate::cli::args::redaction::looks_secret;
use crate::term::quoting::quoted;

/// How the words of a line are told apart.
#[derive(Debug)]
pub(super) struct CliFlagSyntax<'a> {
    /// The words of the command as they were typed.
    pub(super) theirs: &'a str,
    /// The command whose flags may be among them.
    pub(super) ours: &'a str,
    /// Whether a word after so many operands begins a program, although no `--` precedes it.
    pub(super) begins_program: fn(usize, &OsStr) -> bool,
}

/// Invariant: what no method has taken out is written again, so the parser still refuses it.
#[derive(Debug, Clone, Default)]
pub(crate) struct RewritableCommandLine {
    /// The words of the command, with a space between them.
    pub(super) command: String,
    pub(super) operands: Vec<OsString>,
    /// The program that the command runs, and its arguments.
    pub(super) program: Vec<OsString>,
    /// Whether no `--` stood before the program.
    pub(super) lacks_dashes: bool,
    /// Shell syntax behind the words of a suggestion, such as a pipe.
    tail: String,
    flags: Vec<ParsedFlag>,
    /// Whether operands stood behind `--`.
    is_literal: bool,
    /// Whether the command has another name here.
    is_renamed: bool,
    is_changed: bool,
    /// Why it is only suggested.
    reasons: Vec<String>,
}

#[derive(Debug, Clone)]
struct ParsedFlag {
    /// With its dashes.
    name: String,
    value: Option<OsString>,
    /// Whether the value would be an operand without its `=`.
    is_joined: bool,
}

impl RewritableCommandLine {
    /// Another command, with the same flags of all commands.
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

    /// Reads from a file (`<`), or writes to it (`>`).
    #[must_use]
    pub(crate) fn with_redirection(mut self, sign: char, file: &OsStr) -> Self {
        self.append(&format!("{sign}{}", quoted(file)));
        self
    }

    /// With `new` for each operand and each value of a flag that is `old`.
    #[must_use]
    pub(crate) fn replacing(mut self, old: &str, new: &str) -> Self {
        let own = self.flags.iter_mut().filter(|flag| !scan::is_global(&flag.name));
        let words = self.operands.iter_mut().chain(own.filter_map(|flag| flag.value.as_mut()));
        for word in words.filter(|word| *word == old) {
            *word = new.into();
        }
        self
    }

    /// Drops the operands and the command's own flags.
    pub(super) fn become_another(&mut self, command: &str) {
        let reasons = std::mem::take(&mut self.reasons);
        let is_renamed = self.is_renamed;
        *self = Self { reasons, is_renamed, is_changed: true, ..self.another(command) };
    }

    /// Whether it has anything of another tool.
    pub(super) fn is_foreign(&self) -> bool {
        self.is_renamed || self.is_changed
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(super) fn is_renamed(&self) -> bool {
        self.is_renamed
    }

    /// Makes it a line to be run, although no flag has changed.
    pub(super) fn accept(&mut self) {
        self.is_changed = true;
    }

    /// Makes it a suggestion, which is not run.
    pub(super) fn suggest(&mut self, reason: impl Into<String>) {
        self.is_changed = true;
        self.reasons.push(reason.into());
    }

    pub(super) fn reason(&self) -> Option<String> {
        (!self.reasons.is_empty()).then(|| self.reasons.join("; "))
    }

    /// Adds shell syntax at the end of a suggestion.
    pub(super) fn append(&mut self, syntax: &str) {
        self.tail = format!("{} {syntax}", self.tail);
    }

    pub(super) fn has(&self, names: &[&str]) -> bool {
        self.flags.iter().any(|flag| names.contains(&&*flag.name))
    }

    /// The value of the last of these flags.
    pub(super) fn peek(&self, names: &[&str]) -> Option<&OsStr> {
        self.flags.iter().rfind(|flag| names.contains(&&*flag.name))?.value.as_deref()
    }

    /// Takes these flags out, whatever their values. Returns whether there was one.
    pub(super) fn discard(&mut self, names: &[&str]) -> bool {
        let has_one = self.has(names);
        self.flags.retain(|flag| !names.contains(&&*flag.name));
        self.is_changed |= has_one;
        has_one
    }

    /// Takes out a flag with a value.
    pub(super) fn value(&mut self, names: &[&str]) -> Option<OsString> {
        let value = self.peek(names)?.to_owned();
        self.discard(names);
        Some(value)
    }

    /// Takes out a flag without a value. As in Go, it may have `=true` or `=false`.
    pub(super) fn switch(&mut self, names: &[&str]) -> bool {
        match self.peek(names).map(OsStr::to_str) {
            None | Some(Some("true")) => self.discard(names),
            Some(Some("false")) => !self.discard(names),
            Some(_) => false,
        }
    }

    /// Takes out `--prefix` or its like, and leaves the prefix as the first operand.
    pub(super) fn prefix(&mut self) -> bool {
        let names = ["--prefix", "-prefix", "--recurse", "-recurse"];
        if self.flags.iter().filter(|flag| names.contains(&&*flag.name)).count() > 1 {
            return false;
        }
        self.switch(&names)
            || self.value(&names).map(|prefix| self.operands.insert(0, prefix)).is_some()
    }

    /// Gives a flag our name for it.
    pub(super) fn rename(&mut self, theirs: &[&str], ours: &str) {
        if self.switch(theirs) {
            self.add(ours, None);
        }
    }

    /// Renames a flag that takes a value.
    pub(super) fn rename_with_value(&mut self, theirs: &[&str], ours: &str) {
        if let Some(value) = self.value(theirs) {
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

    /// The words behind the program's name.
    pub(super) fn words(&self) -> Vec<OsString> {
        let (global, own): (Vec<_>, Vec<_>) =
            self.flags.iter().partition(|flag| scan::is_global(&flag.name));
        let mut words: Vec<_> = global.into_iter().flat_map(ParsedFlag::words).collect();
        words.extend(self.command.split(' ').map(OsString::from));
        let own = own.into_iter().flat_map(ParsedFlag::words);
        let operands = self.operands.iter();
        let needs_dashes = |it: &OsString| scan::is_flag(it) || (self.is_literal && is_dashed(it));
        if self.operands.iter().any(needs_dashes) {
            words.extend(own.chain(["--".into()]).chain(operands.cloned()));
        } else {
            words.extend(operands.cloned().chain(own));
        }
        words.extend((!self.program.is_empty()).then(|| "--".into()));
        words.extend(self.program.iter().cloned());
        words
    }

    /// The values among the operands and flags that a message must not repeat.
    fn secrets(&self) -> impl Iterator<Item = &OsString> {
        let keys = if VALUE_COMMANDS.contains(&&*self.command) { 1 } else { self.operands.len() };
        let flags = self.flags.iter().filter(|flag| VALUE_FLAGS.contains(&&*flag.name));
        let of_flags = flags.filter_map(|flag| flag.value.as_ref());
        self.operands.iter().skip(keys).chain(of_flags).filter(|value| looks_secret(value))
    }
}

/// Stands for a secret in a suggestion. If that is pasted as it is, the shell refuses to run it.
const PLACEHOLDER: &str = r#""${VALUE:?}""#;

/// The commands whose operands are values, except for the first.
const VALUE_COMMANDS: [&str; 7] =
    ["put", "add", "remove", "queue push", "conflicts resolve", "elect", "register"];

const VALUE_FLAGS: [&str; 2] = ["--if-value", "--value"];

/// As it is typed into a shell, for a message.
impl fmt::Display for RewritableCommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("distdbctl")?;
        for word in &self.words() {
            // In `--flag=VALUE`, the secret is only the end of the word.
            let mut secrets = self.secrets();
            match secrets.find_map(|secret| word.as_bytes().strip_suffix(secret.as_bytes())) {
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
