//! Parses JSON into a tree, and converts the unquoted scalars of TOML and YAML to JSON literals.

use distdb_protocol::client::setting::json_number;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::formats::json_nesting::JsonNesting;
use crate::formats::json_object::OrderedJsonObject;
use crate::formats::tree::{
    ConfigTreeNode, ConfigTreeParseError, ConfigTreeValue, LineIndex, NodeCount, check_depth,
};

pub(crate) fn read(text: &str) -> Result<ConfigTreeNode, ConfigTreeParseError> {
    // Refuse deep or large JSON before building the tree. Building it parses each nested value
    // again, so the text is read once for every level of nesting.
    let mut nesting = JsonNesting::default();
    let mut nodes = NodeCount::default();
    let mut line = 1;
    for byte in text.bytes() {
        nesting.take(byte);
        line += u64::from(byte == b'\n');
        check_depth(nesting.depth(), line)?;
        if matches!(byte, b'[' | b'{' | b',' | b':') && !nesting.is_in_string() {
            nodes.add(1, line)?;
        }
    }
    tree(parse(text, 1)?, &LineIndex::new(text))
}

/// Converts an unquoted scalar to a JSON null, boolean or number. Returns `None` for a word, for a
/// value that JSON lacks, such as `inf`, and for values on which the versions of YAML disagree,
/// such as `no` and `010`.
pub(crate) fn literal(bare: &str) -> Option<String> {
    match bare {
        _ if is_null(bare) => Some("null".to_owned()),
        "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => Some(bare.to_ascii_lowercase()),
        _ => json_number(bare),
    }
}

/// Whether an unquoted scalar is one of the spellings of null in JSON or YAML.
pub(crate) fn is_null(bare: &str) -> bool {
    matches!(bare, "" | "~" | "null" | "Null" | "NULL")
}

fn tree(value: &RawValue, lines: &LineIndex<'_>) -> Result<ConfigTreeNode, ConfigTreeParseError> {
    let text = value.get();
    let line = lines.at(text.as_ptr().addr() - lines.text.as_ptr().addr());
    let field = |(name, value): (&str, &RawValue)| {
        let value = tree(value, lines)?;
        Ok((
            ConfigTreeNode { line: value.line, shape: ConfigTreeValue::Text(name.to_owned()) },
            value,
        ))
    };
    let shape = match text.bytes().next() {
        Some(b'{') => {
            let object: OrderedJsonObject<'_> = parse(text, line)?;
            ConfigTreeValue::Map(
                object.fields().map(field).collect::<Result<_, ConfigTreeParseError>>()?,
            )
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = parse(text, line)?;
            ConfigTreeValue::List(
                items.iter().map(|item| tree(item, lines)).collect::<Result<_, _>>()?,
            )
        }
        Some(b'"') => ConfigTreeValue::Text(parse(text, line)?),
        _ => ConfigTreeValue::Bare(text.to_owned()),
    };
    Ok(ConfigTreeNode { line, shape })
}

/// Parses a piece of JSON. `line` is the line on which `text` begins, for the position in an error.
fn parse<'a, T: Deserialize<'a>>(text: &'a str, line: u64) -> Result<T, ConfigTreeParseError> {
    serde_json::from_str(text).map_err(|error| {
        let why = error.to_string();
        let why = why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why);
        let why = extension_at(text, &error).unwrap_or(why);
        let line = line + (error.line() as u64).saturating_sub(1);
        ConfigTreeParseError::new(line, format!("{why} near column {}", error.column().max(1)))
    })
}

/// Returns a clearer message if a JSON error is caused by a comment or a trailing comma. Of these,
/// only a comment with `#` is an error in a file of settings too.
pub(crate) fn extension_at(text: &str, error: &serde_json::Error) -> Option<&'static str> {
    let earlier = text.split_inclusive('\n').take(error.line().checked_sub(1)?);
    let at = earlier.map(str::len).sum::<usize>() + error.column().checked_sub(1)?;
    let (before, rest) = text.split_at_checked(at)?;
    let mut nesting = JsonNesting::default();
    for byte in before.bytes() {
        nesting.take(byte);
    }
    if nesting.is_in_string() {
        None
    } else if rest.starts_with('#') {
        Some("JSON allows no comments that begin with #")
    } else if rest.starts_with("/*") && !rest.contains("*/") {
        Some("a comment is not closed")
    } else if rest.starts_with("//") || rest.starts_with("/*") {
        Some("JSON allows no comments, but there is one")
    } else {
        let is_trailing = rest.starts_with([']', '}']) && before.trim_end().ends_with(',');
        is_trailing.then_some("trailing comma")
    }
}
