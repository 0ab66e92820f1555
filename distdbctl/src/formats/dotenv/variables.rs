//! The assignments that a .env file has made so far, and the expansion of `$NAME` from them. The
//! environment is never read, so a file gives the same keys on every machine.

use std::collections::HashMap;

use crate::formats::dotenv::{DotenvError, SINGLE_QUOTES};

/// The most bytes that all variables of a file may expand to. Without a limit, a few lines that
/// each double a value would exhaust the memory.
const EXPANDED_BYTES_MAX: usize = 16 * 1024 * 1024;

const UNDEFINED: DotenvError = (
    "uses a variable that no earlier line sets",
    "set it above this line, or put the exact value in single quotes",
);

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
        let (name, after) = split_name(text);
        let (expansion, rest) = match (text, self.value(name)) {
            ([b'{', inner @ ..], _) => self.braced(inner)?,
            ([b'$', ..], _) => {
                return Err(("has $$, which may be one dollar sign or two", SINGLE_QUOTES));
            }
            (_, Some(earlier)) => (earlier, after),
            _ if is_upper_case_name(name) => return Err(UNDEFINED),
            _ => (&b"$"[..], text),
        };
        let bytes = expansion.len();
        if self.expanded_bytes + bytes > EXPANDED_BYTES_MAX {
            let why = "takes the expansion of the file's variables beyond the limit of 16 MiB";
            return Err((why, "split the file"));
        }
        value.extend(expansion);
        self.expanded_bytes += bytes;
        Ok(rest)
    }

    /// Parses `NAME}` or `NAME:-DEFAULT}`. Returns what it stands for, and the remaining text.
    fn braced<'b: 'c, 'c>(&'c self, text: &'b [u8]) -> Result<(&'c [u8], &'b [u8]), DotenvError> {
        let (name, after) = split_while(text, |byte| !b"}:\n".contains(&byte));
        let (default, after) = match after.strip_prefix(b":-") {
            Some(default) => split_while(default, |byte| !b"}$\\\"'`\n".contains(&byte)),
            None => (&b""[..], after),
        };
        let unsupported = ("has a ${ that is neither ${NAME} nor ${NAME:-TEXT}", SINGLE_QUOTES);
        let rest = after.strip_prefix(b"}").ok_or(unsupported)?;
        let earlier = self.value(name).ok_or(UNDEFINED)?;
        Ok((if earlier.is_empty() { default } else { earlier }, rest))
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
