//! Reads JSON into a tree.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::formats::json_nesting::JsonNesting;
use crate::formats::json_object::OrderedJsonObject;
use crate::formats::tree::{
    LineIndex, SettingsParseError, SettingsTree, SettingsValue, check_depth,
};

pub(crate) fn read(text: &str) -> Result<SettingsTree, SettingsParseError> {
    // Each level is parsed again, so the depth is checked first.
    let (mut nesting, mut line) = (JsonNesting::default(), 1);
    for byte in text.bytes() {
        nesting.take(byte);
        line += u64::from(byte == b'\n');
        check_depth(nesting.depth(), line)?;
    }
    tree(parse(text, 1)?, &LineIndex::new(text))
}

fn tree(value: &RawValue, lines: &LineIndex<'_>) -> Result<SettingsTree, SettingsParseError> {
    let text = value.get();
    let line = lines.at(text.as_ptr().addr() - lines.text.as_ptr().addr());
    let field = |(name, value): (&str, &RawValue)| {
        let value = tree(value, lines)?;
        Ok((SettingsTree { line: value.line, shape: SettingsValue::Text(name.to_owned()) }, value))
    };
    let shape = match text.bytes().next() {
        Some(b'{') => {
            let object: OrderedJsonObject<'_> = parse(text, line)?;
            SettingsValue::Map(
                object.fields().map(field).collect::<Result<_, SettingsParseError>>()?,
            )
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = parse(text, line)?;
            SettingsValue::List(items.iter().map(|it| tree(it, lines)).collect::<Result<_, _>>()?)
        }
        Some(b'"') => SettingsValue::Text(parse(text, line)?),
        _ => SettingsValue::Bare(text.to_owned()),
    };
    Ok(SettingsTree { line, shape })
}

/// `text` begins in this line.
fn parse<'a, T: Deserialize<'a>>(text: &'a str, line: u64) -> Result<T, SettingsParseError> {
    serde_json::from_str(text).map_err(|error| {
        let why = error.to_string();
        let why = why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why);
        let line = line + (error.line() as u64).saturating_sub(1);
        SettingsParseError::new(line, format!("{why} near column {}", error.column().max(1)))
    })
}
