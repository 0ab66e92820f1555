//! Reads and writes JSON as Python does.

use minijinja::value::ValueKind;
use minijinja::{Error, Value};

use crate::formats::tree::{self, ConfigTreeNode, ConfigTreeValue};
use crate::template::arguments::{bind, check_length, invalid, only};
use crate::template::filters::NamedJinjaFilter;
use crate::template::{python, range};

pub(crate) const FILTERS: &[NamedJinjaFilter] = &[
    ("from_json fromjson", read),
    ("to_json", |arguments| write(arguments, None, false).map(Value::from)),
    ("to_nice_json", |arguments| write(arguments, Some(4), true).map(Value::from)),
    ("tojson", write_for_html),
];

fn read(arguments: &[Value]) -> Result<Value, Error> {
    let tree =
        tree::json::read(only(arguments)?.string()?.trim_start_matches(distdb_input::text::MARK));
    value_of(&tree.map_err(|error| invalid(format!("the value is not JSON ({error})")))?, scalar)
}

fn scalar(text: &str) -> Option<Value> {
    match text {
        "null" => Some(().into()),
        "true" | "false" => Some((text == "true").into()),
        _ if text.contains(['.', 'e', 'E']) => text.parse::<f64>().ok().map(Value::from),
        _ => text.parse::<i128>().ok().map(Value::from),
    }
}

/// Converts a parsed JSON or YAML tree into a template value. `scalar` interprets unquoted text.
pub(crate) fn value_of(
    tree: &ConfigTreeNode,
    scalar: fn(&str) -> Option<Value>,
) -> Result<Value, Error> {
    let part = |node| value_of(node, scalar);
    match &tree.shape {
        ConfigTreeValue::Text(text) => Ok(text.as_str().into()),
        ConfigTreeValue::Bare(text) => scalar(text).ok_or_else(|| {
            invalid(format!("{text}, in line {} of the value, needs quotes", tree.line))
        }),
        ConfigTreeValue::List(items) => items.iter().map(part).collect(),
        ConfigTreeValue::Map(fields) => {
            let pairs = fields.iter().map(|(name, value)| Ok((part(name)?, part(value)?)));
            pairs.collect::<Result<Vec<_>, _>>().map(Value::from_pairs)
        }
    }
}

fn write_for_html(arguments: &[Value]) -> Result<Value, Error> {
    if arguments.first().is_some_and(range::is_range) {
        return Err(invalid("tojson takes no range; add the filter list"));
    }
    let escape = |text: String, character: char| {
        text.replace(character, &format!("\\u{:04x}", u32::from(character)))
    };
    Ok(Value::from_safe_string("<>&'".chars().fold(write(arguments, None, true)?, escape)))
}

fn write(arguments: &[Value], width: Option<usize>, is_sorted: bool) -> Result<String, Error> {
    let [value, indent, sort_keys, ensure_ascii, separators] =
        bind(arguments, "value indent sort_keys ensure_ascii separators")?;
    let indent = match &indent.given {
        None => width,
        Some(value) if value.is_none() => None,
        Some(value) if value.kind() == ValueKind::Bool => Some(value.is_true().into()),
        Some(_) => Some(indent.size()?),
    };
    // In recent versions of Ansible, `to_nice_json` ignores the argument `separators`, so do the
    // same. Only that filter passes a default indentation in `width`.
    let given = separators.optional().filter(|_| width.is_none()).map(python::items).transpose()?;
    let (comma, colon) = match given.as_deref() {
        None => (if indent.or(width).is_some() { "," } else { ", " }.to_owned(), ": ".to_owned()),
        Some([comma, colon]) => (comma.to_string(), colon.to_string()),
        Some(_) => return Err(separators.expected("a pair")),
    };
    let is_sorted = sort_keys.flag_or(is_sorted);
    let is_ascii = ensure_ascii.flag_or(true);
    let mut writer = JsonWriter { text: String::new(), indent, comma, colon, is_sorted, is_ascii };
    writer.value(value.value()?, 0).map(|()| writer.text)
}

struct JsonWriter {
    text: String,
    indent: Option<usize>,
    comma: String,
    colon: String,
    is_sorted: bool,
    is_ascii: bool,
}

impl JsonWriter {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Error> {
        let (brackets, parts): (_, Vec<_>) = if python::is_map(value) {
            let pairs =
                if self.is_sorted { python::sorted_pairs(value) } else { python::pairs(value) };
            (['{', '}'], pairs?.into_iter().map(|(name, item)| (Some(name), item)).collect())
        } else if python::is_list(value) {
            (['[', ']'], python::items(value)?.into_iter().map(|item| (None, item)).collect())
        } else {
            match value.as_str() {
                Some(text) => self.string(text),
                None => self.text += &word(value)?,
            }
            return Ok(());
        };
        self.text.push(brackets[0]);
        for (at, (name, part)) in parts.iter().enumerate() {
            self.new_line(depth + 1)?;
            if let Some(name) = name {
                self.string(&name.as_str().map_or_else(|| word(name), |text| Ok(text.to_owned()))?);
                self.text += &self.colon;
            }
            self.value(part, depth + 1)?;
            if at + 1 < parts.len() {
                self.text += &self.comma;
            } else {
                self.new_line(depth)?;
            }
        }
        self.text.push(brackets[1]);
        Ok(())
    }

    fn new_line(&mut self, depth: usize) -> Result<(), Error> {
        self.text.extend(self.indent.map(|width| format!("\n{}", " ".repeat(width * depth))));
        check_length(self.text.len())
    }

    fn string(&mut self, text: &str) {
        for next in serde_json::to_string(text).expect("any string is JSON").chars() {
            if self.is_ascii && next > '~' {
                self.text.extend(
                    next.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")),
                );
            } else {
                self.text.push(next);
            }
        }
    }
}

/// Formats a number, a boolean or `none` for JSON or YAML.
pub(crate) fn word(value: &Value) -> Result<String, Error> {
    if value.as_object().is_some()
        || python::as_float(value).is_some_and(|float| !float.is_finite())
    {
        return Err(invalid(format!("this {} can't be written as JSON or YAML", value.kind())));
    }
    Ok(if value.is_none() { "null".to_owned() } else { python::text(value)?.to_lowercase() })
}
