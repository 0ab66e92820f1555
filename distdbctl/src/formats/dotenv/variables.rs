//! The assignments that a .env file has made so far, and the expansion of `$NAME` from them. No
//! value comes from the environment, so a file never gives different keys on two machines.

use std::collections::HashMap;
use std::env;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use crate::formats::dotenv::{DotenvError, SINGLE_QUOTES};

/// The most bytes that all variables of a file may expand to. Without a limit, a few lines that
/// each double a value would exhaust the memory.
const EXPANDED_BYTES_MAX: usize = 16 * 1024 * 1024;

const UNDEFINED: DotenvError = (
    "uses a variable that no earlier line sets",
    "set it above this line, or put the exact value in single quotes",
);

const OVERRIDDEN: DotenvError = (
    "has a default for a variable that the environment sets to something else",
    "unset that variable to store the default, or write the value into the file",
);

const UNSUPPORTED: DotenvError =
    ("has a ${ that is not ${NAME}, ${NAME:-TEXT} or ${NAME-TEXT}", SINGLE_QUOTES);

/// How deep defaults may be nested, as in `${A:-${B:-x}}`. It bounds the recursion.
const DEFAULT_DEPTH_MAX: usize = 16;

/// What a well-formed `$...` stands for. An error does not count inside a default that is not used.
type Expansion = Result<Vec<u8>, DotenvError>;

#[derive(Default)]
pub(super) struct DotenvVariables<'a> {
    /// The line number and the value of each name's last assignment.
    assignments: HashMap<&'a str, (u64, Box<[u8]>)>,
    expanded_bytes: usize,
}

impl<'a> DotenvVariables<'a> {
    pub(super) fn set(&mut self, line: u64, name: &'a str, value: Vec<u8>) {
        self.assignments.insert(name, (line, value.into()));
    }

    pub(super) fn count(&self) -> usize {
        self.assignments.len()
    }

    /// Returns the last assignment of each name, as line number, name and value, in file order.
    pub(super) fn into_assignments(self) -> Vec<(u64, &'a str, Box<[u8]>)> {
        let all = self.assignments.into_iter().map(|(name, (line, value))| (line, name, value));
        let mut all = Vec::from_iter(all);
        all.sort_unstable();
        all
    }

    /// Whether `value` begins with the name of a hash algorithm between two `$`, as `$2y$` and
    /// `$apr1$` are in crypt(5). Its other `$` signs separate the hash's fields.
    pub(super) fn is_password_hash(&self, value: &[u8]) -> bool {
        let Some(rest) = value.strip_prefix(b"$") else { return false };
        let (algorithm, after) =
            split_while(rest, |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'));
        !algorithm.is_empty()
            && after.starts_with(b"$")
            && !after.starts_with(b"${")
            && self.value(split_name(algorithm).0).is_none()
    }

    /// Appends to `value` what a `$` stands for, and returns the remaining text. `text` begins just
    /// after the `$`.
    pub(super) fn expand<'b>(
        &mut self,
        text: &'b [u8],
        value: &mut Vec<u8>,
    ) -> Result<&'b [u8], DotenvError> {
        let (expansion, rest) = self.expansion(text, 0)?;
        value.extend(expansion?);
        Ok(rest)
    }

    /// Parses the text after a `$`, inside `depth` defaults. Returns the remaining text too.
    fn expansion<'b>(
        &mut self,
        text: &'b [u8],
        depth: usize,
    ) -> Result<(Expansion, &'b [u8]), DotenvError> {
        let (name, after) = split_name(text);
        let (expansion, rest) = match (text, self.value(name)) {
            ([b'{', inner @ ..], _) => self.braced(inner, depth)?,
            ([b'$', ..], _) => {
                return Err(("has $$, which may be one dollar sign or two", SINGLE_QUOTES));
            }
            (_, Some(earlier)) => (Ok(earlier.to_vec()), after),
            _ if is_upper_case_name(name) => (Err(UNDEFINED), after),
            _ => (Ok(b"$".to_vec()), text),
        };
        self.expanded_bytes += expansion.as_ref().map_or(0, Vec::len);
        if self.expanded_bytes > EXPANDED_BYTES_MAX {
            let why = "takes the expansion of the file's variables beyond the limit of 16 MiB";
            return Err((why, "split the file"));
        }
        Ok((expansion, rest))
    }

    /// Parses `NAME}`, `NAME:-DEFAULT}` or `NAME-DEFAULT}`. With the colon, the default also
    /// replaces an empty value.
    fn braced<'b>(
        &mut self,
        text: &'b [u8],
        depth: usize,
    ) -> Result<(Expansion, &'b [u8]), DotenvError> {
        // A name that the file has set may have characters that no shell allows, as `db-host` does.
        let (name, after) = Some(split_while(text, |byte| !b"}:\n".contains(&byte)))
            .filter(|(name, _)| self.value(name).is_some())
            .unwrap_or_else(|| split_name(text));
        let earlier = self.value(name).map(<[u8]>::to_vec);
        let (replaces_empty, default) = match after {
            _ if name.is_empty() || depth == DEFAULT_DEPTH_MAX => return Err(UNSUPPORTED),
            [b'}', rest @ ..] => return Ok((earlier.ok_or(UNDEFINED), rest)),
            [b':', b'-', default @ ..] => (true, default),
            [b'-', default @ ..] => (false, default),
            _ => return Err(UNSUPPORTED),
        };
        let (default, rest) = self.default_text(default, depth + 1)?;
        let is_kept = |value: &[u8]| !(replaces_empty && value.is_empty());
        let expansion = match earlier {
            Some(earlier) if is_kept(&earlier) => Ok(earlier),
            Some(_) => default,
            // Other tools would take the environment's value, and so must agree with the default.
            None => match env::var_os(&*String::from_utf8_lossy(name)).map(OsString::into_vec) {
                Some(inherited) if is_kept(&inherited) => {
                    default.and_then(|text| (text == inherited).then_some(text).ok_or(OVERRIDDEN))
                }
                Some(_) | None => default,
            },
        };
        Ok((expansion, rest))
    }

    /// Parses the `DEFAULT}` of `${NAME:-DEFAULT}`. Quotes and backslashes are refused, because
    /// only a shell would remove them.
    fn default_text<'b>(
        &mut self,
        mut text: &'b [u8],
        depth: usize,
    ) -> Result<(Expansion, &'b [u8]), DotenvError> {
        let mut bytes = Vec::new();
        let mut outcome = Ok(());
        loop {
            let (plain, after) = split_while(text, |byte| !b"}$\\\"'`\n".contains(&byte));
            bytes.extend(plain);
            let (part, rest) = match after {
                [b'}', rest @ ..] => return Ok((outcome.map(|()| bytes), rest)),
                [b'$', rest @ ..] if !rest.starts_with(b"(") => self.expansion(rest, depth)?,
                _ => return Err(UNSUPPORTED),
            };
            outcome = outcome.and(part.map(|part| bytes.extend(part)));
            text = rest;
        }
    }

    fn value(&self, name: &[u8]) -> Option<&[u8]> {
        self.assignments.get(str::from_utf8(name).ok()?).map(|(_, value)| &**value)
    }
}

/// Splits off the name of a shell variable, which is empty if `text` begins with none.
fn split_name(text: &[u8]) -> (&[u8], &[u8]) {
    if text.first().is_some_and(u8::is_ascii_digit) {
        return (b"", text);
    }
    split_while(text, |byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn is_upper_case_name(name: &[u8]) -> bool {
    !name.is_empty() && !name.iter().any(u8::is_ascii_lowercase)
}

fn split_while(text: &[u8], is_part: impl Fn(u8) -> bool) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| is_part(**byte)).count())
}
