//! Reads TOML into a tree.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::formats::tree::{
    ConfigTreeNode, ConfigTreeParseError, ConfigTreeValue, LineIndex, check_depth,
};

pub(crate) fn read(text: &str) -> Result<ConfigTreeNode, ConfigTreeParseError> {
    let lines = LineIndex::new(text);
    let root = DeTable::parse(text).map_err(|error| {
        ConfigTreeParseError::new(
            error.span().map_or(1, |span| lines.at(span.start)),
            error.message(),
        )
    })?;
    Ok(ConfigTreeNode { line: 1, shape: map(root.get_ref(), &lines, 1)? })
}

fn map(
    table: &DeTable<'_>,
    lines: &LineIndex<'_>,
    depth: usize,
) -> Result<ConfigTreeValue, ConfigTreeParseError> {
    let fields = table.iter().map(|(name, value)| {
        let shape = ConfigTreeValue::Text(name.get_ref().to_string());
        Ok((
            ConfigTreeNode { line: lines.at(name.span().start), shape },
            tree(value, lines, depth)?,
        ))
    });
    fields.collect::<Result<_, _>>().map(ConfigTreeValue::Map)
}

fn tree(
    value: &Spanned<DeValue<'_>>,
    lines: &LineIndex<'_>,
    depth: usize,
) -> Result<ConfigTreeNode, ConfigTreeParseError> {
    let line = lines.at(value.span().start);
    check_depth(depth, line)?;
    let shape = match value.get_ref() {
        DeValue::String(text) => ConfigTreeValue::Text(text.to_string()),
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {
            ConfigTreeValue::Bare(lines.text[value.span()].to_owned())
        }
        DeValue::Array(items) => ConfigTreeValue::List(
            items.iter().map(|item| tree(item, lines, depth + 1)).collect::<Result<_, _>>()?,
        ),
        DeValue::Table(table) => map(table, lines, depth + 1)?,
    };
    Ok(ConfigTreeNode { line, shape })
}
