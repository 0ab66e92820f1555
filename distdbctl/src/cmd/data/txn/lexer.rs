//! Splits a transaction's text into words. The grammar requests them one at a time, because the
//! position decides whether `#` begins a comment.

use std::fmt;

use super::excerpt::excerpt;
use super::{dollar_quote, escapes};

/// An error about a position in a transaction's text. Line and column count from 1.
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

/// An argument in a transaction's text: a key, a value or a number.
#[derive(Debug)]
pub(super) struct TxnWord<'a> {
    /// The word's offset in the text.
    pub(super) start: usize,
    /// The word as the user typed it, including any quotes.
    pub(super) typed: &'a str,
    pub(super) bytes: Vec<u8>,
}

/// The rules for quoting, comments and word boundaries that the lexer applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TxnDialect {
    Own,
    /// The rules for a line that holds an etcdctl condition. Double-quoted strings use Go's escape
    /// sequences.
    EtcdCondition,
    /// The rules for a line that holds an etcdctl operation. Double-quoted strings use Go's escape
    /// sequences, and only white space ends a word.
    EtcdOperation,
}

/// Reads the words of a transaction's text one at a time.
#[derive(Debug)]
pub(super) struct TxnLexer<'a> {
    text: &'a str,
    /// The offset after the last word that was taken.
    at: usize,
    dialect: TxnDialect,
    /// Whether a CRLF line ending has been seen outside quotes. If so, the text is taken to be a
    /// CRLF file, and CRLF inside quotes is converted to LF.
    has_crlf: bool,
}

/// The operators and punctuation. Longer ones come first, so that `<=` is not read as `<`.
const SIGNS: [&str; 11] = ["&&", "!=", "==", "<=", ">=", "=", "<", ">", ";", "(", ")"];

pub(super) const LINE_ENDS: [char; 2] = ['\n', '\r'];

impl<'a> TxnLexer<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self {
            text,
            at: 0,
            dialect: TxnDialect::Own,
            has_crlf: text.ends_with("\r\n") || text.ends_with('\r'),
        }
    }

    /// Switches the lexer to `text`, which it then reads from the byte offset `start`, with the
    /// syntax rules of `dialect`.
    pub(super) fn resume(&mut self, text: &'a str, start: usize, dialect: TxnDialect) {
        self.text = text;
        self.at = start;
        self.dialect = dialect;
    }

    pub(super) fn dialect(&self) -> TxnDialect {
        self.dialect
    }

    /// Returns the offset of the next word, skipping white space and comments. Use it where no
    /// further word is required on the line, because it also skips a trailing `# comment`.
    pub(super) fn next(&self) -> usize {
        self.skip(true)
    }

    /// Returns the offset of the next word, where the grammar requires one. It skips only
    /// whole-line comments, so that a `#` in the middle of a line can be the required word.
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

    /// Returns the operator or unquoted word at `offset`, or "" if there is none.
    pub(super) fn bare(&self, offset: usize) -> &'a str {
        let rest = &self.text[offset..];
        let is_end = |c: char| c.is_whitespace() || "&!=<>;()\"'".contains(c);
        let sign = SIGNS.into_iter().find(|sign| rest.starts_with(sign));
        sign.unwrap_or_else(|| &rest[..rest.find(is_end).unwrap_or(rest.len())])
    }

    /// Returns the next word ("" if it is quoted), and the first non-blank character after it.
    pub(super) fn look_ahead(&self) -> (&'a str, Option<char>) {
        let start = self.next();
        let word = self.bare(start);
        (word, self.text[start + word.len()..].trim_start().chars().next())
    }

    /// Whether the next word is one of `keywords`. Letter case is ignored, except in flags.
    pub(super) fn is_at(&self, keywords: &[&str]) -> bool {
        let word = self.bare(self.next());
        // Match flags case-sensitively: `--ALL` is read as a key name, not as the flag `--all`.
        let is_flag = word.starts_with('-');
        keywords
            .iter()
            .any(|keyword| *keyword == word || (!is_flag && keyword.eq_ignore_ascii_case(word)))
    }

    /// Consumes the next word if it is `keyword`, and returns whether it was.
    pub(super) fn take(&mut self, keyword: &str) -> bool {
        let is_next = self.is_at(&[keyword]);
        if is_next {
            self.skip_gap();
            self.at += keyword.len();
        }
        is_next
    }

    /// Consumes the next word, which must not be an operator. `what` describes it for the error
    /// message.
    pub(super) fn word(&mut self, what: &str) -> Result<TxnWord<'a>, TxnDiagnostic> {
        let start = self.next_required();
        let rest = &self.text[start..];
        let (length, bytes) = if rest.starts_with(['"', '\'']) || rest.starts_with("$'") {
            self.quoted(start)?
        } else {
            let bare = match self.dialect {
                TxnDialect::EtcdOperation => rest.split(char::is_whitespace).next().unwrap_or(rest),
                _ if SIGNS.contains(&self.bare(start)) => "",
                TxnDialect::Own | TxnDialect::EtcdCondition => self.bare(start),
            };
            if bare.is_empty() {
                return Err(self.expected_at(start, what));
            }
            if bare.ends_with(';') {
                let what =
                    "in etcdctl's syntax, ';' is part of the word; remove it, or quote the word";
                return Err(self.diagnostic_at(start + bare.len() - 1, what));
            }
            (bare.len(), bare.into())
        };
        self.at = start + length;
        Ok(TxnWord { start, typed: &rest[..length], bytes })
    }

    /// Returns the error "expected `what`, found ..." for the next word.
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
            Some(_) if SIGNS.contains(&bare) => format!("{bare:?}"),
            Some(_) => format!("{:?}", excerpt(bare)),
        };
        self.diagnostic_at(offset, format!("expected {what}, found {found}"))
    }

    /// Returns the error "expected `what`, found the end (of the line)". It points just after the
    /// last word that was consumed.
    pub(super) fn missing(&self, what: &str) -> TxnDiagnostic {
        let is_all = self.dialect == TxnDialect::Own && self.is_at_end();
        let end = if is_all { "the end" } else { "the end of the line" };
        self.diagnostic_at(self.at, format!("expected {what}, found {end}"))
    }

    pub(super) fn diagnostic_at(&self, offset: usize, what: impl ToString) -> TxnDiagnostic {
        let before = &self.text[..offset];
        let line = 1 + before.matches(LINE_ENDS).count() - before.matches("\r\n").count();
        let column = 1 + before.chars().rev().take_while(|c| !LINE_ENDS.contains(c)).count();
        TxnDiagnostic { line, column, what: what.to_string() }
    }

    fn go_to(&mut self, word: usize) {
        self.has_crlf |= self.text[self.at..word].contains("\r\n");
        self.at = word;
    }

    /// Returns the offset of the next word, skipping white space and comments. A line that begins
    /// with `#` is a comment. If `may_end` is true, `# ` also starts a comment in mid-line.
    fn skip(&self, may_end: bool) -> usize {
        let mut rest = &self.text[self.at..];
        loop {
            rest = rest.trim_start();
            let offset = self.text.len() - rest.len();
            let is_comment = rest.strip_prefix('#').is_some_and(|after| {
                self.begins_line(offset) || (may_end && after.starts_with([' ', '\t']))
            });
            if !is_comment {
                return offset;
            }
            rest = &rest[rest.find(LINE_ENDS).unwrap_or(rest.len())..];
        }
    }

    /// Reads the quoted word at `start`. Returns its length in the text, and its unescaped bytes.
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
            self.diagnostic_at(start, format!("missing closing {mark}{why}"))
        })?];
        // Convert CRLF to LF, so that a file means the same with either line ending.
        let lines = if self.has_crlf { body.replace("\r\n", "\n") } else { body.to_owned() };
        let bytes = match (opening, self.dialect) {
            ("'", _) => lines.into_bytes(),
            ("\"", TxnDialect::Own) => {
                let text = escapes::double_quoted(&lines);
                text.map_err(|what| self.diagnostic_at(start, what))?.into_bytes()
            }
            (_, _) => dollar_quote::unescape_all(lines.as_bytes()).map_err(|_| {
                let offset = dollar_quote::unescape_all(body.as_bytes()).err().unwrap_or(0);
                let what = "unknown escape; write \\\\ for a backslash";
                self.diagnostic_at(start + opening.len() + offset, what)
            })?,
        };
        Ok((opening.len() + body.len() + 1, bytes))
    }
}
