//! Parses .env files: lines of `NAME=VALUE`, as Docker Compose, the dotenv libraries, systemd and
//! shells read them.
//!
//! The format has no standard. This parser accepts what most of those programs agree on, and
//! rejects common kinds of line for which they would give different values. Variables are
//! expanded only from the file itself, which rules out the crate `dotenvy`.

mod value;
mod variables;

use distdb_input::text;

use crate::error::CliError;
use crate::formats::dotenv::value::DotenvValue;
use crate::formats::dotenv::variables::DotenvVariables;
use crate::formats::entries::{ImportDocument, ImportEntries, NAMES_MAX, encrypted, wrong};
use crate::formats::import_warnings::shown;

/// An error in a value: what is wrong, and a hint about what to type instead.
type DotenvError = (&'static str, &'static str);

const SINGLE_QUOTES: &str = "put the exact value in single quotes";

/// The variable that sops adds to a .env file that it encrypts.
const SOPS_NAME: &str = "sops_mac";

pub(crate) fn read(document: &ImportDocument, entries: &mut ImportEntries) -> Result<(), CliError> {
    let text = with_newlines(&document.text);
    let mut rest = text.as_slice();
    let mut line = document.line;
    let mut variables = DotenvVariables::default();
    while !rest.is_empty() {
        let start = rest;
        rest = skip_blanks(text::unmarked(rest));
        if !is_line_end(rest) && !rest.starts_with(b";") {
            // The other lines that sops adds come first, and may have escapes that are refused.
            let is_encrypted = || start.split(|byte| *byte == b'\n').any(is_sops_line);
            rest = assignment(rest, line, &mut variables)
                .map_err(|error| if is_encrypted() { encrypted() } else { error })?;
        }
        if variables.count() > NAMES_MAX {
            let why = format!("the file has more than {NAMES_MAX} names");
            return Err(wrong(line, &why).with_hint("split it, or use one JSON object per line"));
        }
        rest = rest.get(first_line(rest).len() + 1..).unwrap_or_default();
        line += memchr::memchr_iter(b'\n', &start[..start.len() - rest.len()]).count() as u64;
    }
    for (line, name, value) in variables.into_assignments() {
        entries.add(line, name, value.into())?;
    }
    Ok(())
}

fn is_sops_line(line: &[u8]) -> bool {
    line.strip_prefix(SOPS_NAME.as_bytes()).is_some_and(|rest| rest.starts_with(b"="))
}

/// Parses the assignment at the start of `rest`, adds it to `variables`, and returns the text after
/// its value. A bare `export NAME` has no value, and adds nothing.
fn assignment<'a>(
    rest: &'a [u8],
    line: u64,
    variables: &mut DotenvVariables<'a>,
) -> Result<&'a [u8], CliError> {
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
        after if exported.is_some() && is_line_end(after) => return Ok(after),
        after if is_line_end(after) && is_variable_name(name) => {
            let why = format!("{} has no value", String::from_utf8_lossy(name));
            return Err(wrong(line, &why).with_hint("write NAME=VALUE, or remove the line"));
        }
        _ => return Err(unknown_format(rest, line)),
    };
    let name = str::from_utf8(name).map_err(|_| unknown_format(rest, line))?;
    if name == SOPS_NAME {
        return Err(encrypted());
    }
    let is_exported = exported.is_some();
    let mut value = DotenvValue { rest: raw, bytes: Vec::new(), is_exported, variables };
    let outcome = value.read();
    let DotenvValue { rest, bytes, .. } = value;
    let refuse = |(why, hint): DotenvError| {
        wrong(line, &format!("the value of {} {why}", shown(name))).with_hint(hint)
    };
    outcome.map_err(refuse)?;
    variables.set(line, name, bytes);
    Ok(rest)
}

/// Builds the error for input that is in no supported format. The hint depends on what the input
/// looks like.
fn unknown_format(text: &[u8], line: u64) -> CliError {
    let hint = if matches!(text, [b'{' | b'[', ..] | [b'`', b'`', ..]) {
        "remove the text or code fences around JSON; a .env file has no [sections]"
    } else if first_line(text).trim_ascii().contains(&b'\t') {
        "the text output of list can't be imported; use distdbctl list -o json, or export"
    } else {
        "import reads the output of export, list -o json, etcdctl get -w json and consul kv export, \
         other JSON, .env files, and files named *.properties"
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
