//! A tree of nested settings, parsed from JSON, TOML or YAML. Fields keep their order, and scalars
//! keep their original spelling.

pub(crate) mod json;
pub(crate) mod toml;
pub(crate) mod yaml;

/// The deepest nesting that is accepted, which equals the limit of `serde_json`. It bounds the
/// recursion of every function that walks a tree.
pub(crate) const DEPTH_MAX: usize = 128;

/// The most names and values in a tree. Each takes about 80 bytes of memory, however short it is.
/// A list that fits into the value of a key has fewer items.
const NODES_MAX: usize = 1_000_000;

/// A value in a tree of settings, with the number of the line on which it begins.
#[derive(Debug, Clone)]
pub(crate) struct ConfigTreeNode {
    pub(crate) line: u64,
    pub(crate) shape: ConfigTreeValue,
}

#[derive(Debug, Clone)]
pub(crate) enum ConfigTreeValue {
    /// The contents of a quoted string, without the quotes.
    Text(String),
    /// An unquoted scalar, as it is written: a number, a boolean, null, or a word.
    Bare(String),
    List(Box<[ConfigTreeNode]>),
    /// The fields of a map, as pairs of name and value. Every name is a scalar.
    Map(Box<[(ConfigTreeNode, ConfigTreeNode)]>),
}

impl ConfigTreeNode {
    pub(crate) fn as_scalar(&self) -> Option<&str> {
        match &self.shape {
            ConfigTreeValue::Text(text) | ConfigTreeValue::Bare(text) => Some(text),
            ConfigTreeValue::List(_) | ConfigTreeValue::Map(_) => None,
        }
    }
}

/// A syntax error in JSON, TOML or YAML, with its line number.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {why}")]
pub(crate) struct ConfigTreeParseError {
    line: u64,
    why: String,
    /// If the error is that YAML has a second document: the last line of the first one.
    pub(crate) first_document_end: Option<u64>,
}

impl ConfigTreeParseError {
    fn new(line: u64, why: impl Into<String>) -> Self {
        Self { line, why: why.into(), first_document_end: None }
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

/// Counts the names and values of a tree while it is built.
#[derive(Default)]
struct NodeCount(usize);

impl NodeCount {
    fn add(&mut self, nodes: usize, line: u64) -> Result<(), ConfigTreeParseError> {
        self.0 += nodes;
        if self.0 > NODES_MAX {
            let why = format!("it has more than {NODES_MAX} names and values");
            return Err(ConfigTreeParseError::new(line, why));
        }
        Ok(())
    }
}

/// Maps byte offsets in a text to line numbers.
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
