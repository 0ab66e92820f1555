//! Parses the value of one assignment in a .env file: its quotes, escapes and variables.

use crate::formats::dollar_quote;
use crate::formats::dotenv::variables::DotenvVariables;
use crate::formats::dotenv::{DotenvError, SINGLE_QUOTES, first_line, is_line_end, skip_blanks};

/// The parser's state for one value: the remaining input, and the bytes decoded so far.
pub(super) struct DotenvValue<'a, 'b> {
    pub(super) rest: &'a [u8],
    pub(super) bytes: Vec<u8>,
    /// Whether the line begins with `export`, and so was probably written for a shell.
    pub(super) is_exported: bool,
    pub(super) variables: &'b mut DotenvVariables<'a>,
}

impl<'a> DotenvValue<'a, '_> {
    pub(super) fn read(&mut self) -> Result<(), DotenvError> {
        if !matches!(skip_blanks(self.rest), [b'\'' | b'"', ..] | [b'$', b'\'', ..]) {
            return self.unquoted();
        }
        self.rest = skip_blanks(self.rest);
        // Join adjacent quoted parts: programs that quote for a shell write 'it'\''s' or
        // 'it'"'"'s'.
        loop {
            match self.rest {
                [b'\'', rest @ ..] => self.single_quoted(rest)?,
                [b'"', rest @ ..] => self.double_quoted(rest)?,
                [b'$', b'\'', rest @ ..] => self.dollar_quoted(rest)?,
                [b'\\', b'\'', rest @ ..] => {
                    self.bytes.push(b'\'');
                    self.rest = rest;
                }
                rest if is_line_end(skip_blanks(rest)) => return Ok(()),
                _ => {
                    let hint = "quote all of it, and write \\\" for a quote within double quotes";
                    return Err(("has text after its closing quote", hint));
                }
            }
        }
    }

    fn unquoted(&mut self) -> Result<(), DotenvError> {
        let line = first_line(self.rest);
        let comment = line.windows(2).position(|pair| matches!(pair, [b' ' | b'\t', b'#']));
        let (raw, rest) = self.rest.split_at(comment.unwrap_or(line.len()));
        let value = raw.trim_ascii();
        let has = |part: &str| memchr::memmem::find(raw, part.as_bytes()).is_some();
        let mut later_words = value.split(u8::is_ascii_whitespace).skip(1);
        if has_escape(value) {
            return Err(("has a backslash, which may be an escape or text", SINGLE_QUOTES));
        } else if self.is_exported && value.ends_with(b";") {
            return Err(("ends with a semicolon that only a shell would remove", SINGLE_QUOTES));
        } else if value.starts_with(b"`") {
            return Err(("is in backticks, which may be quotes or a command", SINGLE_QUOTES));
        } else if has("; export ")
            || (self.is_exported && later_words.any(|word| word.contains(&b'=')))
        {
            return Err(("seems to contain another command", "write one NAME=VALUE per line"));
        }
        let is_hash = self.variables.is_password_hash(value);
        let mut text = value;
        while let Some(at) = memchr::memchr(b'$', text).filter(|_| !is_hash) {
            self.bytes.extend(&text[..at]);
            text = self.expand(&text[at + 1..])?;
        }
        self.bytes.extend(text);
        self.rest = rest;
        Ok(())
    }

    /// Appends what a `$` stands for, and returns the remaining text. `text` follows the `$`.
    fn expand(&mut self, text: &'a [u8]) -> Result<&'a [u8], DotenvError> {
        if self.is_exported && text.starts_with(b"(") {
            return Err(("has $(...), which only a shell would run", SINGLE_QUOTES));
        }
        self.variables.expand(text, &mut self.bytes)
    }

    fn single_quoted(&mut self, mut text: &'a [u8]) -> Result<(), DotenvError> {
        // Inside single quotes, `\'` is ambiguous. Docker Compose reads it as a literal quote, but
        // a shell as a backslash and the closing quote. Follow the shell only if the line ends
        // there, or goes on with `\'` or `"'"`, as shell quoting does.
        let is_end = |after: &[u8]| {
            is_line_end(skip_blanks(after))
                || after.starts_with(b"\\'")
                || after.starts_with(b"\"'\"")
        };
        self.rest = loop {
            let (byte, rest) = match text {
                [] => return Err(UNCLOSED),
                [b'\\', b'\'', rest @ ..] if !is_end(rest) => (b'\'', rest),
                [b'\'', rest @ ..] => break rest,
                [byte, rest @ ..] => (*byte, rest),
            };
            self.bytes.push(byte);
            text = rest;
        };
        Ok(())
    }

    fn double_quoted(&mut self, mut text: &'a [u8]) -> Result<(), DotenvError> {
        // Detect Windows paths: in `"C:\temp"`, the `\t` is probably not meant as a tab. A value
        // counts as a path if it starts like one, or has an unknown escape. A path that contains
        // `\n`, `\r` or `\t` is refused as ambiguous.
        let mut is_path = matches!(
            text,
            [b'A'..=b'Z' | b'a'..=b'z', b':', b'\\', b'a'..=b'z', ..]
                | [b'.', b'\\', b'a'..=b'z', ..]
        );
        let mut has_control = false;
        let is_hash = self.bytes.is_empty() && self.variables.is_password_hash(text);
        self.rest = loop {
            text = match text {
                [] => return Err(UNCLOSED),
                [b'"', rest @ ..] => break rest,
                [b'\\', b'\n', rest @ ..] => rest,
                [b'\\', b'n' | b'r' | b't', ..] => {
                    has_control = true;
                    dollar_quote::unescape(&text[1..], &mut self.bytes)
                }
                [b'\\', byte @ (b'\\' | b'"' | b'$' | b'`'), rest @ ..] => {
                    self.bytes.push(*byte);
                    rest
                }
                [b'$', rest @ ..] if !is_hash => self.expand(rest)?,
                [byte, rest @ ..] => {
                    is_path |= *byte == b'\\';
                    self.bytes.push(*byte);
                    rest
                }
            };
        };
        if is_path && has_control {
            return Err(("has \\n, \\r or \\t, which may be escapes or text", SINGLE_QUOTES));
        }
        Ok(())
    }

    fn dollar_quoted(&mut self, mut text: &'a [u8]) -> Result<(), DotenvError> {
        self.rest = loop {
            text = match text {
                [] => return Err(UNCLOSED),
                [b'\'', rest @ ..] => break rest,
                [b'\\', rest @ ..] => dollar_quote::unescape(rest, &mut self.bytes),
                [byte, rest @ ..] => {
                    self.bytes.push(*byte);
                    rest
                }
            };
        };
        Ok(())
    }
}

const UNCLOSED: DotenvError = ("has no closing quote", "add it where the value ends");

/// Whether an unquoted value has a backslash that some programs would remove or decode. Before a
/// letter, as in `\d`, all keep it, except that some decode `\n`. In a Windows path such as
/// `C:\nginx`, a line break is surely not meant.
fn has_escape(value: &[u8]) -> bool {
    let is_drive = |start: &[u8]| matches!(start, [b'A'..=b'Z' | b'a'..=b'z', b':', b'\\']);
    let is_path = value.starts_with(b".\\")
        || value.starts_with(b"..\\")
        || value
            .split(|byte| b" ;=".contains(byte))
            .any(|word| word.get(..3).is_some_and(is_drive));
    let is_special =
        |byte: &u8| b" &;,'\"`!#<>$?*()[]{}|^\\:=".contains(byte) || (*byte == b'n' && !is_path);
    memchr::memchr_iter(b'\\', value).any(|at| value.get(at + 1).is_none_or(is_special))
}
