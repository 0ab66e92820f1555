//! Nested settings, whatever their format. Fields keep their order, and scalars their spelling.

pub(crate) mod json;
pub(crate) mod toml;
pub(crate) mod yaml;

/// As deep as `serde_json` reads. It bounds the recursion of all that walk a tree.
pub(crate) const DEPTH_MAX: usize = 128;

/// A value, and the line in which it begins.
#[derive(Debug, Clone)]
pub(crate) struct ConfigTreeNode {
    pub(crate) line: u64,
    pub(crate) shape: ConfigTreeValue,
}

#[derive(Debug, Clone)]
pub(crate) enum ConfigTreeValue {
    /// A string in quotes, without them.
    Text(String),
    /// A scalar without quotes, as it is written: a number, a truth value, null, or a word.
    Bare(String),
    List(Vec<ConfigTreeNode>),
    /// The names are scalars.
    Map(Vec<(ConfigTreeNode, ConfigTreeNode)>),
}

impl ConfigTreeNode {
    pub(crate) fn as_scalar(&self) -> Option<&str> {
        match &self.shape {
            ConfigTreeValue::Text(text) | ConfigTreeValue::Bare(text) => Some(text),
            ConfigTreeValue::List(_) | ConfigTreeValue::Map(_) => None,
        }
    }
}

/// Why a text can't be read.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {why}")]
pub(crate) struct ConfigTreeParseError {
    line: u64,
    why: String,
}

impl ConfigTreeParseError {
    fn new(line: u64, why: impl Into<String>) -> Self {
        Self { line, why: why.into() }
    }
}

fn check_depth(depth: usize, line: u64) -> Result<(), ConfigTreeParseError> {
    if depth > DEPTH_MAX {
        return Err(ConfigTreeParseError::new(
            line,
            format!("it is nested more than {DEPTH_MAX} levels deep"),
        ));
    }
    Ok(())
}

/// A text, and where its lines end.
struct LineIndex<'a> {
    text: &'a str,
    ends: Vec<usize>,
}

impl<'a> LineIndex<'a> {
    fn new(text: &'a str) -> Self {
        Self { text, ends: memchr::memchr_iter(b'\n', text.as_bytes()).collect() }
    }

    fn at(&self, offset: usize) -> u64 {
        self.ends.partition_point(|end| *end < offset) as u64 + 1
    }
}
