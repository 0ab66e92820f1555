//! Splits a transaction's text into words. The grammar requests them one at a time, because the
//! position decides whether `#` begins a comment.

use std::fmt;

use super::{dollar_quote, escapes};
use crate::support::operands::excerpt;

/// An error or a warning, and the position in the text that it is about. Both numbers begin at 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TxnDiagnostic {
    pub(super) line: usize,
    pub(super) column: usize,
    pub(super) what: String,
}

impl fmt::Display for TxnDiagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}: {}", self.line, self.column, self.what)
    }
}

/// A key, a value or a number.
#[derive(Debug)]
pub(super) struct TxnWord<'a> {
    /// The word's offset in the text.
    pub(super) start: usize,
    /// With its quotes.
    pub(super) typed: &'a str,
    pub(super) bytes: Vec<u8>,
}

/// How words are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TxnDialect {
    Own,
    /// distdb's form, but `#` is an ordinary word.
    Uncommented,
    /// Double quotes have the escapes of Go.
    EtcdCondition,
    /// Double quotes have the escapes of Go, and only white space ends a word.
    EtcdOperation,
}

/// What is left of a text.
#[derive(Debug)]
pub(super) struct TxnLexer<'a> {
    text: &'a str,
    /// The offset after the last word that was taken.
    at: usize,
    dialect: TxnDialect,
    /// Whether a line outside quotes is known to end with CRLF.
    has_crlf: bool,
    warnings: Vec<TxnDiagnostic>,
}

/// The signs, longer ones first.
const SIGNS: [&str; 11] = ["&&", "!=", "==", "<=", ">=", "=", "<", ">", ";", "(", ")"];

/// More would bury the output.
const WARNINGS_MAX: usize = 8;

pub(super) const LINE_ENDS: [char; 2] = ['\n', '\r'];

impl<'a> TxnLexer<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self {
            text,
            at: 0,
            dialect: TxnDialect::Own,
            has_crlf: text.ends_with("\r\n") || text.ends_with('\r'),
            warnings: Vec::new(),
        }
    }

    /// Goes on at the offset `start` of a longer text.
    pub(super) fn resume(&mut self, text: &'a str, start: usize, dialect: TxnDialect) {
        self.text = text;
        self.at = start;
        self.dialect = dialect;
    }

    pub(super) fn dialect(&self) -> TxnDialect {
        self.dialect
    }

    pub(super) fn into_warnings(self) -> Vec<TxnDiagnostic> {
        self.warnings
    }

    /// The offset of the next word, where none is required.
    pub(super) fn next(&self) -> usize {
        self.skip(true)
    }

    /// The offset of a word that is required. It may be `#`, unless that begins a line.
    pub(super) fn next_required(&self) -> usize {
        self.skip(false)
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.next() == self.text.len()
    }

    /// The white space and the comments before the next word.
    pub(super) fn gap(&self) -> &'a str {
        &self.text[self.at..self.next()]
    }

    pub(super) fn skip_gap(&mut self) {
        self.go_to(self.next());
    }

    /// Whether only white space precedes an offset in its line.
    pub(super) fn begins_line(&self, offset: usize) -> bool {
        let is_blank = |c: char| c.is_whitespace() && !LINE_ENDS.contains(&c);
        let before = self.text[..offset].trim_end_matches(is_blank);
        before.is_empty() || before.ends_with(LINE_ENDS)
    }

    /// The sign or the unquoted word at an offset; empty if there is none.
    pub(super) fn bare(&self, offset: usize) -> &'a str {
        let rest = &self.text[offset..];
        let is_end = |c: char| c.is_whitespace() || "&!=<>;()\"'".contains(c);
        let sign = SIGNS.into_iter().find(|sign| rest.starts_with(sign));
        sign.unwrap_or_else(|| &rest[..rest.find(is_end).unwrap_or(rest.len())])
    }

    /// The next word if it is not quoted, and the first character after it that is no white space.
    pub(super) fn look_ahead(&self) -> (&'a str, Option<char>) {
        let start = self.next();
        let word = self.bare(start);
        (word, self.text[start + word.len()..].trim_start().chars().next())
    }

    /// Whether the next word is one of these keywords, in any letter case, or signs or flags.
    pub(super) fn is_at(&self, keywords: &[&str]) -> bool {
        let word = self.bare(self.next());
        // `--ALL` is a key.
        let is_flag = word.starts_with('-');
        keywords.iter().any(|it| *it == word || (!is_flag && it.eq_ignore_ascii_case(word)))
    }

    /// Takes the next word if it is this keyword, sign or flag.
    pub(super) fn take(&mut self, keyword: &str) -> bool {
        let is_it = self.is_at(&[keyword]);
        if is_it {
            self.skip_gap();
            self.at += keyword.len();
        }
        is_it
    }

    /// Takes a word that is no sign. `what` is what the grammar expects.
    pub(super) fn word(&mut self, what: &str) -> Result<TxnWord<'a>, TxnDiagnostic> {
        let start = self.next_required();
        let rest = &self.text[start..];
        let (length, bytes) = if rest.starts_with(['"', '\'']) || rest.starts_with("$'") {
            self.quoted(start)?
        } else {
            let bare = match self.dialect {
                TxnDialect::EtcdOperation => rest.split(char::is_whitespace).next().unwrap_or(rest),
                _ if SIGNS.contains(&self.bare(start)) => "",
                TxnDialect::Own | TxnDialect::Uncommented | TxnDialect::EtcdCondition => {
                    self.bare(start)
                }
            };
            if bare.is_empty() {
                return Err(self.expected_at(start, what));
            }
            if bare.ends_with(';') {
                let what =
                    "in etcdctl's syntax, ';' is part of the word; remove it, or quote the word";
                return Err(self.remark(start + bare.len() - 1, what));
            }
            (bare.len(), bare.into())
        };
        self.at = start + length;
        Ok(TxnWord { start, typed: &rest[..length], bytes })
    }

    /// The error if the next word is not what the grammar expects.
    pub(super) fn expected(&self, what: &str) -> TxnDiagnostic {
        self.expected_at(self.next(), what)
    }

    pub(super) fn expected_at(&self, offset: usize, what: &str) -> TxnDiagnostic {
        let rest = &self.text[offset..];
        let bare = self.bare(offset);
        let found = match rest.chars().next() {
            None => return self.missing(what),
            Some('"' | '\'') => excerpt(rest.lines().next().unwrap_or(rest)),
            Some(sign) if bare.is_empty() => format!("{sign}; quote a word that contains it"),
            Some(_) => format!("{:?}", excerpt(bare)),
        };
        self.remark(offset, format!("expected {what}, found {found}"))
    }

    /// The error if something is missing after the last word.
    pub(super) fn missing(&self, what: &str) -> TxnDiagnostic {
        let is_all = self.dialect == TxnDialect::Own && self.is_at_end();
        let end = if is_all { "the end" } else { "the end of the line" };
        self.remark(self.at, format!("expected {what}, found {end}"))
    }

    pub(super) fn remark(&self, offset: usize, what: impl ToString) -> TxnDiagnostic {
        let before = &self.text[..offset];
        let line = 1 + before.matches(LINE_ENDS).count() - before.matches("\r\n").count();
        let column = 1 + before.chars().rev().take_while(|c| !LINE_ENDS.contains(c)).count();
        TxnDiagnostic { line, column, what: what.to_string() }
    }

    pub(super) fn warn(&mut self, offset: usize, what: String) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push(self.remark(offset, what));
        }
    }

    fn go_to(&mut self, word: usize) {
        self.has_crlf |= self.text[self.at..word].contains("\r\n");
        self.at = word;
    }

    /// The offset after white space and comments. A comment is a line that begins with `#`; and if
    /// the line `may_end`, its rest after `# `.
    fn skip(&self, may_end: bool) -> usize {
        let mut rest = &self.text[self.at..];
        loop {
            rest = rest.trim_start();
            let offset = self.text.len() - rest.len();
            let is_comment = rest.strip_prefix('#').is_some_and(|after| {
                self.begins_line(offset) || (may_end && after.starts_with([' ', '\t']))
            });
            if !is_comment || self.dialect == TxnDialect::Uncommented {
                return offset;
            }
            rest = &rest[rest.find(LINE_ENDS).unwrap_or(rest.len())..];
        }
    }

    /// The length and the bytes of the quoted word at `start`.
    fn quoted(&mut self, start: usize) -> Result<(usize, Vec<u8>), TxnDiagnostic> {
        self.go_to(start);
        let rest = &self.text[start..];
        let (opening, after) = rest.split_at(if rest.starts_with('$') { 2 } else { 1 });
        let mark = if opening == "\"" { '"' } else { '\'' };
        let mut is_escaped = false;
        let end = after.find(|c: char| {
            let is_end = c == mark && !is_escaped;
            is_escaped = c == '\\' && !is_escaped && opening != "'";
            is_end
        });
        let body = &after[..end.ok_or_else(|| {
            let is_hidden = after.contains(&format!("\\{mark}"));
            let why = if is_hidden { "; a quote after a backslash is escaped" } else { "" };
            self.remark(start, format!("missing closing {mark}{why}"))
        })?];
        // A file means the same with either line end.
        let lines = if self.has_crlf { body.replace("\r\n", "\n") } else { body.to_owned() };
        let bytes = match (opening, self.dialect) {
            ("'", _) => lines.into_bytes(),
            ("\"", TxnDialect::Own | TxnDialect::Uncommented) => {
                let (text, warning) = escapes::double_quoted(&lines);
                if let Some(what) = warning {
                    self.warn(start, what);
                }
                text.into_bytes()
            }
            (_, _) => dollar_quote::unescape_all(lines.as_bytes()).map_err(|_| {
                let offset = dollar_quote::unescape_all(body.as_bytes()).err().unwrap_or(0);
                let what = "unknown escape; write \\\\ for a backslash";
                self.remark(start + opening.len() + offset, what)
            })?,
        };
        Ok((opening.len() + body.len() + 1, bytes))
    }
}
