//! Reads TOML into a tree.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::formats::tree::{Lines, Malformed, Shape, Tree, check_depth};

pub(crate) fn read(text: &str) -> Result<Tree, Malformed> {
    let lines = Lines::new(text);
    let root = DeTable::parse(text).map_err(|error| {
        Malformed::new(error.span().map_or(1, |span| lines.at(span.start)), error.message())
    })?;
    Ok(Tree { line: 1, shape: map(root.get_ref(), &lines, 1)? })
}

fn map(table: &DeTable<'_>, lines: &Lines<'_>, depth: usize) -> Result<Shape, Malformed> {
    let fields = table.iter().map(|(name, value)| {
        let shape = Shape::Text(name.get_ref().to_string());
        Ok((Tree { line: lines.at(name.span().start), shape }, tree(value, lines, depth)?))
    });
    fields.collect::<Result<_, _>>().map(Shape::Map)
}

fn tree(value: &Spanned<DeValue<'_>>, lines: &Lines<'_>, depth: usize) -> Result<Tree, Malformed> {
    let line = lines.at(value.span().start);
    check_depth(depth, line)?;
    let shape = match value.get_ref() {
        DeValue::String(text) => Shape::Text(text.to_string()),
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {
            Shape::Bare(lines.text[value.span()].to_owned())
        }
        DeValue::Array(items) => Shape::List(
            items.iter().map(|it| tree(it, lines, depth + 1)).collect::<Result<_, _>>()?,
        ),
        DeValue::Table(table) => map(table, lines, depth + 1)?,
    };
    Ok(Tree { line, shape })
}
