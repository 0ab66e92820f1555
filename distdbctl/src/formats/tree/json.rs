//! Reads JSON into a tree.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::formats::json_nesting::Nesting;
use crate::formats::json_object::Object;
use crate::formats::tree::{Lines, Malformed, Shape, Tree, check_depth};

pub(crate) fn read(text: &str) -> Result<Tree, Malformed> {
    // Each level is parsed again, so the depth is checked first.
    let (mut nesting, mut line) = (Nesting::default(), 1);
    for byte in text.bytes() {
        nesting.take(byte);
        line += u64::from(byte == b'\n');
        check_depth(nesting.depth(), line)?;
    }
    tree(parse(text, 1)?, &Lines::new(text))
}

fn tree(value: &RawValue, lines: &Lines<'_>) -> Result<Tree, Malformed> {
    let text = value.get();
    let line = lines.at(text.as_ptr().addr() - lines.text.as_ptr().addr());
    let field = |(name, value): (&str, &RawValue)| {
        let value = tree(value, lines)?;
        Ok((Tree { line: value.line, shape: Shape::Text(name.to_owned()) }, value))
    };
    let shape = match text.bytes().next() {
        Some(b'{') => {
            let object: Object<'_> = parse(text, line)?;
            Shape::Map(object.fields().map(field).collect::<Result<_, Malformed>>()?)
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = parse(text, line)?;
            Shape::List(items.iter().map(|it| tree(it, lines)).collect::<Result<_, _>>()?)
        }
        Some(b'"') => Shape::Text(parse(text, line)?),
        _ => Shape::Bare(text.to_owned()),
    };
    Ok(Tree { line, shape })
}

/// `text` begins in this line.
fn parse<'a, T: Deserialize<'a>>(text: &'a str, line: u64) -> Result<T, Malformed> {
    serde_json::from_str(text).map_err(|error| {
        let why = error.to_string();
        let why = why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why);
        let line = line + (error.line() as u64).saturating_sub(1);
        Malformed::new(line, format!("{why} near column {}", error.column().max(1)))
    })
}
