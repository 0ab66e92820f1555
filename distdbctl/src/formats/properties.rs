//! Parses Java properties files, as `java.util.Properties::load` does with a reader of UTF-8. The
//! crate `java-properties` is not used, because it rejects surrogate pairs such as `\ud83d\ude00`.

use std::collections::HashMap;

use crate::error::CliError;
use crate::formats::entries::{ImportDocument, ImportEntries, NAMES_MAX, encrypted, wrong};

/// The only characters that Java takes as white space within a line.
const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

const COMMENT_MARKS: [char; 2] = ['#', '!'];

pub(crate) fn read(document: &ImportDocument, entries: &mut ImportEntries) -> Result<(), CliError> {
    let text = String::from_utf8_lossy(&document.text).replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = (document.line..).zip(text.split('\n')).peekable();
    let mut assignments = HashMap::new();
    let mut previous = "";
    let mut document_end = None;
    while let Some((line, first)) = lines.next() {
        let next = lines.peek().map_or("", |(_, next)| next);
        if !assignments.is_empty() && separates_documents(previous, first, next) {
            document_end.get_or_insert(line);
        }
        previous = first;
        let whole = joined(first, lines.by_ref().map(|(_, next)| next));
        if whole.is_empty() {
            continue;
        }
        if let Some(separator_line) = document_end {
            return Err(second_document(separator_line));
        }
        let (name, value) = split(&whole);
        // sops turns the file into JSON with a field of this name.
        if name == "\"sops\"" {
            return Err(encrypted());
        }
        assignments.insert(unescaped(name, line)?, (line, unescaped(value, line)?));
        if assignments.len() > NAMES_MAX {
            let why = format!("the file has more than {NAMES_MAX} names");
            return Err(wrong(line, &why).with_hint("split it"));
        }
    }
    let mut assignments = Vec::from_iter(assignments);
    assignments.sort_unstable_by_key(|(_, (line, _))| *line);
    for (name, (line, value)) in assignments {
        entries.add(line, &name, value.into_bytes())?;
    }
    Ok(())
}

/// Whether Spring Boot begins another document at `line`, which is a comment for Java. Next to a
/// comment with the same mark, the line is only a decoration for Spring too.
fn separates_documents(previous: &str, line: &str, next: &str) -> bool {
    let Some(mark @ ("#" | "!")) = line.trim_end_matches(BLANKS).strip_suffix("---") else {
        return false;
    };
    ![previous, next].iter().any(|other| other.trim_start_matches(BLANKS).starts_with(mark))
}

fn second_document(separator_line: u64) -> CliError {
    let last = separator_line - 1;
    wrong(separator_line, "a second document of Spring begins; only one is supported").with_hint(
        format!("pass a file with one document: sed -n 1,{last}p FILE >first.properties"),
    )
}

/// Joins the line `first` with the `later` lines that a final backslash continues it on. The result
/// is empty for a blank line and for a comment, which can't be continued.
fn joined<'a>(first: &'a str, later: impl Iterator<Item = &'a str>) -> String {
    let mut whole = String::new();
    for line in [first].into_iter().chain(later) {
        let line = line.trim_start_matches(BLANKS);
        if whole.is_empty() && line.starts_with(COMMENT_MARKS) {
            break;
        }
        whole += line;
        let final_backslashes = line.len() - line.trim_end_matches('\\').len();
        if final_backslashes % 2 == 0 {
            break;
        }
        whole.pop();
    }
    whole
}

/// Splits an assignment into its name and its value, which both keep their escapes. The name ends
/// at the first `=`, `:` or blank that is not escaped.
fn split(assignment: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = assignment.find(|next| {
        let is_end = !is_escaped && (matches!(next, '=' | ':') || BLANKS.contains(&next));
        is_escaped = !is_escaped && next == '\\';
        is_end
    });
    let (name, rest) = assignment.split_at(end.unwrap_or(assignment.len()));
    let rest = rest.trim_start_matches(BLANKS);
    (name, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS))
}

/// Decodes the escapes in `text`. A `\u` escape is one unit of UTF-16, so a character may take two.
fn unescaped(text: &str, line: u64) -> Result<String, CliError> {
    let mut units = Vec::new();
    let mut rest = text;
    while let Some((before, escape)) = rest.split_once('\\') {
        units.extend(before.encode_utf16());
        let (unit, length) = match escape.bytes().next() {
            Some(b'u') => (hexadecimal_unit(&escape[1..], line)?, "uXXXX".len()),
            Some(b't') => (b'\t'.into(), 1),
            Some(b'n') => (b'\n'.into(), 1),
            Some(b'r') => (b'\r'.into(), 1),
            Some(b'f') => (b'\x0c'.into(), 1),
            Some(b'\\') => (b'\\'.into(), 1),
            _ => {
                rest = escape;
                continue;
            }
        };
        units.push(unit);
        rest = &escape[length..];
    }
    units.extend(rest.encode_utf16());
    String::from_utf16(&units).map_err(|_| {
        wrong(line, r"a \u escape is half of a surrogate pair").with_hint("add the other half")
    })
}

fn hexadecimal_unit(text: &str, line: u64) -> Result<u16, CliError> {
    let digits = text.get(..4).filter(|digits| !digits.starts_with('+'));
    digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()).ok_or_else(|| {
        wrong(line, r"\u needs four hexadecimal digits").with_hint(r"write \\ for a backslash")
    })
}
