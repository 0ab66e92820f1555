//! Reads TOML into a tree.

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use crate::formats::tree::{
    ConfigTreeNode, ConfigTreeParseError, ConfigTreeValue, LineIndex, check_depth,
};

pub(crate) fn read(text: &str) -> Result<ConfigTreeNode, ConfigTreeParseError> {
    let lines = LineIndex::new(text);
    check_size(&lines)?;
    let root = DeTable::parse(text).map_err(|error| {
        ConfigTreeParseError::new(
            error.span().map_or(1, |span| lines.at(span.start)),
            error.message(),
        )
    })?;
    Ok(ConfigTreeNode { line: 1, shape: map(root.get_ref(), &lines, 1)? })
}

/// Refuses a text of so many small parts that the TOML parser would take more than 80 MB plus 16
/// times the text's size.
fn check_size(lines: &LineIndex<'_>) -> Result<(), ConfigTreeParseError> {
    let mut bytes_left = 80_000_000 + 16 * lines.text.len();
    for token in Source::new(lines.text).lex() {
        bytes_left = bytes_left.checked_sub(parser_bytes(token.kind())).ok_or_else(|| {
            let why = "it has too many names and values for TOML; split it, or convert it to JSON";
            ConfigTreeParseError::new(lines.at(token.span().start()), why)
        })?;
    }
    Ok(())
}

/// Roughly how much memory a token takes, including the item, field or table that it may begin.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other tokens begin nothing")]
fn parser_bytes(token: TokenKind) -> usize {
    match token {
        TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket | TokenKind::Dot => 900,
        TokenKind::Equals => 300,
        TokenKind::Comma => 200,
        _ => 50,
    }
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
