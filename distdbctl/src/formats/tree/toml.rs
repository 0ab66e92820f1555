//! Reads TOML into a tree.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::formats::tree::{
    LineIndex, SettingsParseError, SettingsTree, SettingsValue, check_depth,
};

pub(crate) fn read(text: &str) -> Result<SettingsTree, SettingsParseError> {
    let lines = LineIndex::new(text);
    let root = DeTable::parse(text).map_err(|error| {
        SettingsParseError::new(
            error.span().map_or(1, |span| lines.at(span.start)),
            error.message(),
        )
    })?;
    Ok(SettingsTree { line: 1, shape: map(root.get_ref(), &lines, 1)? })
}

fn map(
    table: &DeTable<'_>,
    lines: &LineIndex<'_>,
    depth: usize,
) -> Result<SettingsValue, SettingsParseError> {
    let fields = table.iter().map(|(name, value)| {
        let shape = SettingsValue::Text(name.get_ref().to_string());
        Ok((SettingsTree { line: lines.at(name.span().start), shape }, tree(value, lines, depth)?))
    });
    fields.collect::<Result<_, _>>().map(SettingsValue::Map)
}

fn tree(
    value: &Spanned<DeValue<'_>>,
    lines: &LineIndex<'_>,
    depth: usize,
) -> Result<SettingsTree, SettingsParseError> {
    let line = lines.at(value.span().start);
    check_depth(depth, line)?;
    let shape = match value.get_ref() {
        DeValue::String(text) => SettingsValue::Text(text.to_string()),
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {
            SettingsValue::Bare(lines.text[value.span()].to_owned())
        }
        DeValue::Array(items) => SettingsValue::List(
            items.iter().map(|it| tree(it, lines, depth + 1)).collect::<Result<_, _>>()?,
        ),
        DeValue::Table(table) => map(table, lines, depth + 1)?,
    };
    Ok(SettingsTree { line, shape })
}
