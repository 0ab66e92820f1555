//! Parses .env files: lines of `NAME=VALUE`, as Docker Compose, the dotenv libraries, systemd and
//! shells read them.
//!
//! The format has no standard. This parser accepts what most of those programs agree on, and
//! rejects common kinds of line for which they would give different values. Variables are never
//! expanded, which rules out the crate `dotenvy`.

use std::path::Path;

use common::backup::format::MAGIC;
use common::text::{self, CONVERT_HINT};

use crate::formats::dollar_quote;
use crate::formats::entries::{ImportDocument, ImportEntries, wrong};
use crate::formats::import_warnings::{ImportWarning, shown};
use crate::term::error::CliError;

/// An error in a value: what is wrong, and a hint about what to type instead.
type DotenvError = (&'static str, &'static str);

const SINGLE_QUOTES: &str = "put the exact value in single quotes";

/// Whether the file's name marks it as a Java properties file. That format looks like .env, but has
/// different rules.
pub(crate) fn is_properties(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.split('.').skip(1).any(|ending| ending.eq_ignore_ascii_case("properties"))
}

/// Returns a warning if `path` is a Java properties file, whose values may be misread as .env.
pub(crate) fn properties_warning(path: &Path) -> Option<String> {
    is_properties(path).then(|| {
        format!(
            "warning: {} is read as an env file, but Java reads it differently: escapes such as \
             \\: and \\u00e9 are not decoded, quotes are removed, and \" #\" begins a comment; check \
             the values",
            path.display()
        )
    })
}

pub(crate) fn read(document: &ImportDocument, entries: &mut ImportEntries) -> Result<(), CliError> {
    let text = with_newlines(&document.text);
    let mut rest = text.as_slice();
    let mut line = document.line;
    let mut count = 0;
    while !rest.is_empty() {
        let start = rest;
        rest = skip_blanks(text::unmarked(rest));
        if !is_line_end(rest) && !rest.starts_with(b";") {
            count += usize::from(assignment(&mut rest, line, entries)?);
        }
        rest = rest.get(first_line(rest).len() + 1..).unwrap_or_default();
        line += memchr::memchr_iter(b'\n', &start[..start.len() - rest.len()]).count() as u64;
    }
    entries.keep_last(count);
    Ok(())
}

/// Parses one assignment, adds it to `entries`, and advances `rest` to the end of its value.
/// Returns `false` for a bare `export NAME`, which has no value and adds nothing.
fn assignment(rest: &mut &[u8], line: u64, entries: &mut ImportEntries) -> Result<bool, CliError> {
    let exported = [&b"export "[..], b"export\t", b"declare -x "]
        .iter()
        .find_map(|word| rest.strip_prefix(*word).map(skip_blanks))
        .filter(|after| !after.starts_with(b"="));
    let text = exported.unwrap_or(rest);
    let is_of_name =
        |byte: &&u8| byte.is_ascii_alphanumeric() || b"_.-/".contains(byte) || !byte.is_ascii();
    let (name, after) = text.split_at(text.iter().take_while(is_of_name).count());
    let raw = match skip_blanks(after) {
        [b'=', raw @ ..] if !name.is_empty() => raw,
        after if exported.is_some() && is_line_end(after) => return Ok(false),
        after if is_line_end(after) && is_variable_name(name) => {
            let why = format!("{} has no value", String::from_utf8_lossy(name));
            return Err(wrong(line, &why).with_hint("write NAME=VALUE, or remove the line"));
        }
        _ => return Err(unknown_format(rest, line)),
    };
    let foreign = || wrong(line, "it is not UTF-8").with_hint(CONVERT_HINT);
    let name = str::from_utf8(name).map_err(|_| foreign())?;
    let mut value =
        DotenvValue { rest: raw, bytes: Vec::new(), has_variable: false, has_escape: false };
    value.read(exported.is_some()).map_err(|(why, hint)| {
        wrong(line, &format!("the value of {} {why}", shown(name))).with_hint(hint)
    })?;
    str::from_utf8(&raw[..raw.len() - value.rest.len()]).map_err(|_| foreign())?;
    if value.has_variable {
        entries.remarks.add(ImportWarning::Variable, name);
    }
    if value.has_escape {
        entries.remarks.add(ImportWarning::Backslash, name);
    }
    *rest = value.rest;
    entries.add(line, name, value.bytes).map(|_| true)
}

/// The parser's state for one value: the remaining input, and the bytes decoded so far.
struct DotenvValue<'a> {
    rest: &'a [u8],
    bytes: Vec<u8>,
    /// Whether the value has something like `$NAME`, which another program would have expanded.
    has_variable: bool,
    /// Whether an unquoted .env value has an escape such as `\(`, whose backslash a shell would
    /// remove. This parser keeps the backslash, because the value is probably a regular expression.
    has_escape: bool,
}

impl<'a> DotenvValue<'a> {
    fn read(&mut self, is_exported: bool) -> Result<(), DotenvError> {
        if !matches!(skip_blanks(self.rest), [b'\'' | b'"', ..] | [b'$', b'\'', ..]) {
            return self.unquoted(is_exported);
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

    fn unquoted(&mut self, is_exported: bool) -> Result<(), DotenvError> {
        let line = first_line(self.rest);
        let comment = line.windows(2).position(|pair| matches!(pair, [b' ' | b'\t', b'#']));
        let (raw, rest) = self.rest.split_at(comment.unwrap_or(line.len()));
        let value = raw.trim_ascii();
        let has = |part: &str| memchr::memmem::find(raw, part.as_bytes()).is_some();
        let mut later_words = value.split(u8::is_ascii_whitespace).skip(1);
        // Refuse an unquoted value with a shell escape such as `\&` or `\;`. A backslash before
        // other characters, as in `\d`, probably belongs to a regular expression, and is kept.
        let is_escape = |pair: &[u8]| pair[0] == b'\\' && b" &;,'\"`!#<>".contains(&pair[1]);
        if value.ends_with(b"\\") || value.windows(2).any(is_escape) {
            return Err(("has a backslash that only a shell would remove", SINGLE_QUOTES));
        } else if is_exported && value.ends_with(b";") {
            return Err(("ends with a semicolon that only a shell would remove", SINGLE_QUOTES));
        } else if value.starts_with(b"`") {
            return Err(("is in backticks, which may be quotes or a command", SINGLE_QUOTES));
        } else if has("; export ") || (is_exported && later_words.any(|word| word.contains(&b'=')))
        {
            return Err(("seems to contain another command", "write one NAME=VALUE per line"));
        }
        self.has_variable = value.windows(2).any(is_variable);
        self.has_escape =
            value.windows(2).any(|pair| pair[0] == b'\\' && b"$?*()[]{}|^\\:=".contains(&pair[1]));
        self.bytes = value.to_vec();
        self.rest = rest;
        Ok(())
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
                [byte, rest @ ..] => {
                    is_path |= *byte == b'\\';
                    self.has_variable |= is_variable(text);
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

/// Builds the error for input that is in no supported format. The hint depends on what the input
/// looks like.
fn unknown_format(text: &[u8], line: u64) -> CliError {
    let hint = if text.starts_with(&MAGIC[..]) {
        "this is a backup; distdbd --restore reads it"
    } else if text.starts_with(b"\x1f\x8b") {
        "it is compressed; run zcat FILE | distdbctl import"
    } else if matches!(text, [b'{' | b'[', ..] | [b'/', b'/' | b'*', ..] | [b'`', b'`', ..]) {
        "remove the comments or code fences around JSON; a .env file has no [sections]"
    } else if first_line(text).trim_ascii().contains(&b'\t') {
        "the text output of list can't be imported; use distdbctl list -o json, or export"
    } else {
        "import reads the output of export, list -o json, etcdctl get -w json and consul kv export, \
         other JSON, and .env files"
    };
    wrong(line, "expected NAME=VALUE, or an input that begins with JSON").with_hint(hint)
}

/// Normalizes line endings to LF. CRLF is always converted; a lone CR only if the text has no LF.
fn with_newlines(text: &[u8]) -> Vec<u8> {
    if !text.contains(&b'\n') {
        return text.iter().map(|byte| if *byte == b'\r' { b'\n' } else { *byte }).collect();
    }
    let lines =
        text.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    lines.flat_map(|line| line.iter().chain(b"\n")).copied().collect()
}

fn first_line(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(b'\n', text).unwrap_or(text.len())]
}

fn skip_blanks(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|byte| b" \t\r".contains(byte)).count()..]
}

/// Whether `text` is at the end of a line, or at a comment that runs to the end of the line.
fn is_line_end(text: &[u8]) -> bool {
    matches!(text, [] | [b'\n' | b'#', ..])
}

fn is_variable_name(name: &[u8]) -> bool {
    name.first().is_some_and(u8::is_ascii_uppercase)
        && name.iter().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
}

fn is_variable(text: &[u8]) -> bool {
    matches!(text, [b'$', b'{' | b'(' | b'_' | b'A'..=b'Z', ..])
}
