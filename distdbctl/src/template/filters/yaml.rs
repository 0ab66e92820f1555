//! Reads and writes YAML 1.1 as Ansible does.

mod writer;

use std::sync::LazyLock;

use minijinja::{Error, Value};
use regex_lite::Regex;

use crate::formats::tree;
use crate::template::arguments::{invalid, only};
use crate::template::filters::{NamedJinjaFilter, json};

pub(crate) const FILTERS: &[NamedJinjaFilter] = &[
    ("from_yaml", read),
    ("to_nice_yaml", |arguments| writer::write(arguments, 4, Some(false))),
    ("to_yaml", |arguments| writer::write(arguments, 2, None)),
];

/// Matches the unquoted scalars that YAML 1.1 reads as numbers or dates.
static NUMBER_OR_DATE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x)^(?:
        [-+]? (?: 0b[01_]+ | 0[0-7_]* | 0x[[:xdigit:]_]+ | [1-9][\d_]* (?::[0-5]?\d)* )
      | (?: [-+]? \d[\d_]* \. | \.\d ) [\d_]* (?:[eE][-+]\d+)?
      | [-+]? \d[\d_]* (?::[0-5]?\d)+ \.[\d_]*
      | [-+]? \.(?:inf|Inf|INF) | \.(?:nan|NaN|NAN)
      | \d{4}-\d\d-\d\d
      | \d{4}-\d\d?-\d\d? (?:[Tt]|\s+) \d\d?:\d\d:\d\d (?:\.\d*)? (?:\s*(?:Z|[-+]\d\d?(?::\d\d)?))?
    )$";
    Regex::new(pattern).expect("it is well-formed")
});

fn read(arguments: &[Value]) -> Result<Value, Error> {
    let value = only(arguments)?;
    let Some(text) = value.value()?.as_str() else { return value.value().cloned() };
    let tree = tree::yaml::read(text.trim_start_matches(distdb_input::text::MARK));
    json::value_of(
        &tree.map_err(|error| invalid(format!("the value is not YAML ({error})")))?,
        scalar,
    )
}

/// Converts an unquoted YAML scalar to a template value, by the rules of YAML 1.1. Returns `None`
/// for unsupported kinds, such as dates and numbers in base 60.
fn scalar(text: &str) -> Option<Value> {
    match text {
        _ if tree::json::is_null(text) => Some(().into()),
        "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Some(true.into()),
        "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            Some(false.into())
        }
        "<<" | "=" => None,
        _ if text.starts_with(char::is_alphabetic) || !NUMBER_OR_DATE.is_match(text) => {
            Some(text.into())
        }
        _ if text.contains('.') => text.replace('_', "").parse::<f64>().ok().map(Value::from),
        _ => {
            let (radix, prefix) = match text.trim_start_matches(['+', '-']).as_bytes() {
                [b'0', b'x', ..] => (16, "0x"),
                [b'0', b'b', ..] => (2, "0b"),
                [b'0', ..] => (8, ""),
                _ => (10, ""),
            };
            let digits = text.replacen(prefix, "", 1).replace('_', "");
            i128::from_str_radix(&digits, radix).ok().map(Value::from)
        }
    }
}
