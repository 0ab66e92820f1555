//! Reads JSON into a tree.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::formats::json_nesting::JsonNesting;
use crate::formats::json_object::OrderedJsonObject;
use crate::formats::tree::{
    ConfigTreeNode, ConfigTreeParseError, ConfigTreeValue, LineIndex, check_depth,
};

pub(crate) fn read(text: &str) -> Result<ConfigTreeNode, ConfigTreeParseError> {
    // Each level is parsed again, so the depth is checked first.
    let (mut nesting, mut line) = (JsonNesting::default(), 1);
    for byte in text.bytes() {
        nesting.take(byte);
        line += u64::from(byte == b'\n');
        check_depth(nesting.depth(), line)?;
    }
    tree(parse(text, 1)?, &LineIndex::new(text))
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
            ConfigTreeValue::List(items.iter().map(|it| tree(it, lines)).collect::<Result<_, _>>()?)
        }
        Some(b'"') => ConfigTreeValue::Text(parse(text, line)?),
        _ => ConfigTreeValue::Bare(text.to_owned()),
    };
    Ok(ConfigTreeNode { line, shape })
}

/// `text` begins in this line.
fn parse<'a, T: Deserialize<'a>>(text: &'a str, line: u64) -> Result<T, ConfigTreeParseError> {
    serde_json::from_str(text).map_err(|error| {
        let why = error.to_string();
        let why = why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why);
        let line = line + (error.line() as u64).saturating_sub(1);
        ConfigTreeParseError::new(line, format!("{why} near column {}", error.column().max(1)))
    })
}
