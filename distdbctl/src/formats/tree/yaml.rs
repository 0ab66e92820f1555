//! Reads one YAML document into a tree, with its aliases and merge keys (`<<`) resolved.

mod continuation_lines;

use std::collections::{BTreeMap, BTreeSet};

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput, Tag};

use crate::formats::excerpt::excerpt;
use crate::formats::tree::{
    ConfigTreeNode, ConfigTreeParseError, ConfigTreeValue, NodeCount, check_depth,
};

/// The most memory that copies of anchored values may take. Without a limit, a few lines of nested
/// aliases could exhaust all memory.
const COPIED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The most names and values in brackets that the parser may hold before it reports the first. Each
/// takes about 330 bytes of memory.
const HELD_NODES_MAX: usize = 200_000;

/// Parses one YAML document. An empty document gives an empty scalar.
pub(crate) fn read(text: &str) -> Result<ConfigTreeNode, ConfigTreeParseError> {
    // Refuse a NUL byte, because the parser would silently treat it as the end of the text.
    if let Some((before, _)) = text.split_once('\0') {
        return Err(ConfigTreeParseError::new(
            before.split('\n').count() as u64,
            "it has a NUL byte",
        ));
    }
    if let Some(line) = continuation_lines::line_with_more_held(text, HELD_NODES_MAX) {
        let why = format!("it has more than {HELD_NODES_MAX} names and values in brackets");
        return Err(ConfigTreeParseError::new(line, why));
    }
    parse(text).or_else(|error| parse(&continuation_lines::indented(text).ok_or(error)?))
}

fn parse(text: &str) -> Result<ConfigTreeNode, ConfigTreeParseError> {
    let parser = Parser::new_from_str(text);
    let last = text.rsplit(['\n', '\r']).next().filter(|line| !line.trim().is_empty());
    let breaks = text.matches(['\n', '\r']).count() - text.matches("\r\n").count();
    let open_end = last.map(|line| (breaks + 1, line.chars().count()));
    let nodes = NodeCount::default();
    let mut reader = YamlReader {
        parser,
        open_end,
        nodes,
        anchors: BTreeMap::new(),
        copied_bytes: 0,
        document_line: 1,
    };
    let mut found = None;
    while let Some(tree) = reader.next(0)? {
        let is_empty = matches!(&tree.shape, ConfigTreeValue::Bare(text) if text.is_empty());
        if !is_empty && found.replace(tree).is_some() {
            let line = reader.document_line;
            let why = "a second document begins; only one is supported";
            let first_document_end = Some(line.saturating_sub(1));
            return Err(ConfigTreeParseError { line, why: why.to_owned(), first_document_end });
        }
    }
    Ok(found.unwrap_or(ConfigTreeNode { line: 1, shape: ConfigTreeValue::Bare(String::new()) }))
}

struct YamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// The line and column at which the text ends; `None` if it ends with a newline.
    open_end: Option<(usize, usize)>,
    nodes: NodeCount,
    anchors: BTreeMap<usize, ConfigTreeNode>,
    copied_bytes: usize,
    /// The line on which the current document begins, with its `---` if it has one.
    document_line: u64,
}

impl YamlReader<'_> {
    /// Reads the next value, with all values nested in it. Returns `None` at the end of the
    /// enclosing list or map, or of the text.
    fn next(&mut self, depth: usize) -> Result<Option<ConfigTreeNode>, ConfigTreeParseError> {
        while let Some(next) = self.parser.next_event() {
            let (event, span) = next.map_err(|error| {
                ConfigTreeParseError::new(error.marker().line() as u64, error.info())
            })?;
            let line = span.start.line() as u64;
            check_depth(depth, line)?;
            let (shape, anchor, tag) = match event {
                Event::Nothing | Event::StreamStart | Event::DocumentEnd => continue,
                Event::DocumentStart(_) => {
                    self.document_line = line;
                    continue;
                }
                Event::StreamEnd | Event::SequenceEnd | Event::MappingEnd => break,
                Event::Alias(anchor) => {
                    let tree = self.anchors.get(&anchor).cloned();
                    let tree = tree.ok_or_else(|| {
                        ConfigTreeParseError::new(line, "an alias contains itself")
                    })?;
                    self.count_copy(&tree, depth, line)?;
                    (tree.shape, 0, None)
                }
                // Copy the text, because the parser reserves over 100 bytes for even the shortest.
                Event::Scalar(text, ScalarStyle::Plain, anchor, None) => {
                    (ConfigTreeValue::Bare(text.as_ref().to_owned()), anchor, None)
                }
                // The YAML parser adds a final newline to a block scalar (`|` or `>`) even if the
                // file ends without one. Remove it, to match PyYAML.
                Event::Scalar(text, ScalarStyle::Literal | ScalarStyle::Folded, anchor, tag)
                    if self
                        .open_end
                        .is_some_and(|end| end <= (span.end.line(), span.end.col())) =>
                {
                    (
                        ConfigTreeValue::Text(text.strip_suffix('\n').unwrap_or(&text).to_owned()),
                        anchor,
                        tag,
                    )
                }
                Event::Scalar(text, _, anchor, tag) => {
                    (ConfigTreeValue::Text(text.into_owned()), anchor, tag)
                }
                Event::SequenceStart(anchor, tag) => {
                    let items = std::iter::from_fn(|| self.next(depth + 1).transpose());
                    (ConfigTreeValue::List(items.collect::<Result<_, _>>()?), anchor, tag)
                }
                Event::MappingStart(anchor, tag) => (self.map(depth + 1)?, anchor, tag),
            };
            self.nodes.add(1, line)?;
            tag.map_or(Ok(()), |tag| check_tag(&tag, line))?;
            let tree = ConfigTreeNode { line, shape };
            if anchor != 0 {
                self.count_copy(&tree, depth, line)?;
                self.anchors.insert(anchor, tree.clone());
            }
            return Ok(Some(tree));
        }
        Ok(None)
    }

    /// Reads the fields of a map, and resolves its merge keys (`<<`). The map's own fields override
    /// merged ones, and earlier merged maps override later ones. Fields are ordered as in PyYAML.
    fn map(&mut self, depth: usize) -> Result<ConfigTreeValue, ConfigTreeParseError> {
        let mut own = Vec::new();
        let mut merged = Vec::new();
        let mut names = BTreeSet::new();
        while let Some(name) = self.next(depth)? {
            let wrong = |why: &str| ConfigTreeParseError::new(name.line, why);
            let value = self.next(depth)?.ok_or_else(|| wrong("a value is missing"))?;
            let text = name.as_scalar();
            let text = text.ok_or_else(|| wrong("a name must be a scalar; put {{ in quotes"))?;
            if matches!(name.shape, ConfigTreeValue::Bare(_)) && text == "<<" {
                let maps = if let ConfigTreeValue::List(maps) = value.shape {
                    maps.into()
                } else {
                    vec![value]
                };
                for map in maps.into_iter().rev() {
                    let ConfigTreeValue::Map(fields) = map.shape else {
                        return Err(wrong("<< takes maps"));
                    };
                    merged.extend(fields);
                }
            } else if names.insert(text.to_owned()) {
                own.push((name, value));
            } else {
                return Err(wrong(&format!("the name {text:?} is repeated")));
            }
        }
        let mut fields = Vec::new();
        let mut positions = BTreeMap::new();
        for field in merged.into_iter().chain(own) {
            let name = field.0.as_scalar().map(str::to_owned);
            let position = *positions.entry(name).or_insert(fields.len());
            match fields.get_mut(position) {
                Some(earlier) => *earlier = field,
                None => fields.push(field),
            }
        }
        Ok(ConfigTreeValue::Map(fields.into()))
    }

    fn count_copy(
        &mut self,
        tree: &ConfigTreeNode,
        depth: usize,
        line: u64,
    ) -> Result<(), ConfigTreeParseError> {
        check_depth(depth, line)?;
        self.copied_bytes += size_of::<ConfigTreeNode>() + tree.as_scalar().map_or(0, str::len);
        if self.copied_bytes > COPIED_BYTES_MAX {
            let why = format!("its aliases expand to more than {COPIED_BYTES_MAX} bytes");
            return Err(ConfigTreeParseError::new(line, why));
        }
        let count = |part| self.count_copy(part, depth + 1, line);
        match &tree.shape {
            ConfigTreeValue::Text(_) | ConfigTreeValue::Bare(_) => Ok(()),
            ConfigTreeValue::List(items) => items.iter().try_for_each(count),
            ConfigTreeValue::Map(fields) => {
                fields.iter().flat_map(|field| [&field.0, &field.1]).try_for_each(count)
            }
        }
    }
}

/// Accepts only the YAML tags `!!str`, `!!seq` and `!!map`. With any other tag, such as `!vault` or
/// `!!binary`, the text is not the real value.
fn check_tag(tag: &Tag, line: u64) -> Result<(), ConfigTreeParseError> {
    if tag.is_yaml_core_schema() && ["str", "seq", "map"].contains(&tag.suffix.as_str()) {
        return Ok(());
    }
    // An unquoted password that begins with `!` is read as a tag.
    let is_known = tag.is_yaml_core_schema() || tag.suffix == "vault";
    let name = if is_known { tag.suffix.clone() } else { excerpt(&tag.suffix) };
    let why = format!("the tag !{name} is not supported; if it is text, put it in quotes");
    Err(ConfigTreeParseError::new(line, why))
}
