//! How a setting, which is stored as text, spells a number, a boolean or JSON. Jinja templates and
//! the followers of the libraries share these rules.
//!
//! White space around a setting, such as a final newline, is ignored.

use std::fmt;

use serde::de::{DeserializeOwned, IgnoredAny};

/// The number that a setting stands for.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum SpelledNumber {
    Integer(i128),
    /// It is finite.
    Float(f64),
}

impl fmt::Display for SpelledNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(integer) => integer.fmt(f),
            Self::Float(float) => float.fmt(f),
        }
    }
}

/// Parses a number or a boolean as TOML and YAML spell it. Booleans count as 0 and 1, and digits
/// with a leading zero are decimal.
pub fn number(text: &str) -> Option<SpelledNumber> {
    if is_one_of("true yes on false no off", text) {
        return Some(SpelledNumber::Integer(is_one_of("true yes on", text).into()));
    }
    let literal = json_number(text.trim());
    let digits = literal.as_deref().unwrap_or(text.trim());
    if let Ok(integer) = digits.parse() {
        return Some(SpelledNumber::Integer(integer));
    }
    digits.parse::<f64>().ok().filter(|float| float.is_finite()).map(SpelledNumber::Float)
}

/// Returns the truth that `text` spells, or `None` unless it is a boolean, a number or empty.
pub fn flag(text: &str) -> Option<bool> {
    match number(text) {
        Some(SpelledNumber::Integer(integer)) => Some(integer != 0),
        Some(SpelledNumber::Float(float)) => Some(float != 0.0),
        None if text.trim().is_empty() || is_one_of("null ~ [] {}", text) => Some(false),
        None => None,
    }
}

/// Parses JSON, which may begin with a byte order mark.
pub fn json<T: DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_str(text.trim_start_matches('\u{feff}')).ok()
}

/// Returns whether `text` is one of the space-separated `words`, in any letter case.
pub fn is_one_of(words: &str, text: &str) -> bool {
    words.split(' ').any(|word| word.eq_ignore_ascii_case(text.trim()))
}

/// Rewrites a number of TOML or YAML, such as `0x10` or `1_000`, as JSON spells it. Returns `None`
/// for other text, and for numbers on which the versions of YAML disagree, such as `010`.
pub fn json_number(bare: &str) -> Option<String> {
    let sign = if bare.starts_with('-') { "-" } else { "" };
    let body = bare.strip_prefix(['+', '-']).unwrap_or(bare);
    let is_digit = |c: char| c.is_ascii_digit();
    if !body.strip_prefix('.').unwrap_or(body).starts_with(is_digit) {
        return None;
    }
    for (mark, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(digits) = body.strip_prefix(mark).filter(|digits| !digits.contains('+')) {
            let number = u64::from_str_radix(&digits.replace('_', ""), radix);
            return number.ok().map(|number| format!("{sign}{number}"));
        }
    }
    // An underscore must be between digits. Neither TOML nor YAML reads `2_e4` as a number.
    let is_stray =
        |pair: &[u8]| matches!(pair, [b'_', byte] | [byte, b'_'] if !byte.is_ascii_digit());
    if body.as_bytes().windows(2).any(is_stray) {
        return None;
    }
    let body = body.replace('_', "");
    let text = match body.split_once('.') {
        Some(("", fraction)) => format!("{sign}0.{fraction}"),
        Some((whole, rest)) if !rest.starts_with(is_digit) => format!("{sign}{whole}.0{rest}"),
        Some(_) | None => format!("{sign}{body}"),
    };
    serde_json::from_str::<IgnoredAny>(&text).is_ok().then_some(text)
}
