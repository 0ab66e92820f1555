//! Writes YAML with the same quotes, indentation and line breaks as Ansible, but without anchors.

use minijinja::{Error, Value};

use crate::template::arguments::{bind, check_length, invalid};
use crate::template::filters::{json, yaml};
use crate::template::python::{self, is_list, is_map};
use crate::template::range;

/// The longest field name that the YAML filters accept. PyYAML, which Ansible uses, may write a
/// longer name in the syntax `? name`, which this writer does not implement.
const NAME_BYTES_MAX: usize = 122;

/// Implements the filters `to_yaml` and `to_nice_yaml`. `step` is the default for their argument
/// `indent`, and `flow` is the default for `default_flow_style`.
pub(super) fn write(arguments: &[Value], step: usize, flow: Option<bool>) -> Result<Value, Error> {
    let [value, indent, width, sort_keys, style, explicit_start] =
        bind(arguments, "value indent width sort_keys default_flow_style explicit_start")?;
    let step = Some(indent.size_or(step)?).filter(|step| (2..10).contains(step)).unwrap_or(2);
    let mut writer = YamlWriter {
        text: String::new(),
        column: 0,
        is_in_margin: true,
        step,
        width: Some(width.size_or(0)?).filter(|width| *width > 2 * step).unwrap_or(80),
        is_sorted: sort_keys.flag_or(true),
        flow: if style.given.is_some() { style.optional().map(Value::is_true) } else { flow },
    };
    if explicit_start.flag_or(false) {
        writer.put("---");
    }
    writer.value(value.value()?, None, false)?;
    Ok((writer.text + "\n").into())
}

struct YamlWriter {
    text: String,
    column: usize,
    /// Whether the current line of YAML output has only indentation and list dashes (`- `) so far.
    is_in_margin: bool,
    step: usize,
    width: usize,
    is_sorted: bool,
    /// Whether lists and maps are written in flow style, with brackets. `None` uses it only for
    /// those that contain nothing but scalars.
    flow: Option<bool>,
}

impl YamlWriter {
    /// Writes `value` as YAML. `outer` is the indentation of the list or map that contains it, or
    /// `None` at the top level.
    fn value(
        &mut self,
        value: &Value,
        outer: Option<usize>,
        is_in_flow: bool,
    ) -> Result<(), Error> {
        check_length(self.text.len())?;
        let inner = outer.unwrap_or(0) + self.step;
        let parts: Vec<_> = if is_map(value) {
            let pairs =
                if self.is_sorted { python::sorted_pairs(value) } else { python::pairs(value) };
            pairs?.into_iter().map(|(name, item)| (Some(name), item)).collect()
        } else if range::is_range(value) {
            return Err(invalid("a range can't be written as YAML; add the filter list"));
        } else if is_list(value) {
            python::items(value)?.into_iter().map(|item| (None, item)).collect()
        } else {
            return self.scalar(value, Some(inner), is_in_flow);
        };
        let is_flat = parts.iter().all(|(_, item)| item.as_object().is_none());
        if is_in_flow || parts.is_empty() || self.flow.unwrap_or(is_flat) {
            self.word(if is_map(value) { "{" } else { "[" });
            for (at, (name, part)) in parts.iter().enumerate() {
                self.put(if at > 0 { "," } else { "" });
                if self.column > self.width {
                    self.indent(inner);
                }
                if let Some(name) = name {
                    self.name(name, true)?;
                }
                self.value(part, Some(inner), true)?;
            }
            self.put(if is_map(value) { "}" } else { "]" });
            return Ok(());
        }
        // Choose the indentation of the items. As in Ansible's YAML, the dashes of a list that is a
        // field's value stand directly below the field's name.
        let own = outer
            .map_or(0, |outer| if is_list(value) && !self.is_in_margin { outer } else { inner });
        for (name, part) in &parts {
            self.indent(own);
            if let Some(name) = name {
                self.name(name, false)?;
            } else {
                self.put("-");
                self.is_in_margin = true;
            }
            self.value(part, Some(own), false)?;
        }
        Ok(())
    }

    fn name(&mut self, name: &Value, is_in_flow: bool) -> Result<(), Error> {
        if name
            .as_str()
            .is_some_and(|text| text.len() > NAME_BYTES_MAX || text.contains(['\n', '\r']))
        {
            return Err(invalid(format!(
                "a name in YAML must be one line of at most {NAME_BYTES_MAX} bytes"
            )));
        }
        self.scalar(name, None, is_in_flow).map(|()| self.put(":"))
    }

    /// Writes a YAML scalar, quoted if necessary. A long one is wrapped, and its further lines
    /// start at the column `indent`. With `None`, it is never wrapped.
    fn scalar(
        &mut self,
        value: &Value,
        indent: Option<usize>,
        is_in_flow: bool,
    ) -> Result<(), Error> {
        let Some(text) = value.as_str() else {
            let word = json::word(value)?;
            let needs_point = value.is_number() && !word.contains('.');
            self.word(&if needs_point { word.replace('e', ".0e") } else { word });
            return Ok(());
        };
        if text.contains(['\u{85}', '\u{2028}', '\u{2029}']) {
            return Err(invalid("Unicode line separators can't be written as YAML; use to_json"));
        }
        let (quote, body) =
            if text.contains(is_special) || text.contains(" \n") || text.contains("\n ") {
                ("\"", text.chars().map(escaped).collect())
            } else if is_plain(text, is_in_flow) {
                ("", text.to_owned())
            } else {
                ("'", text.replace('\'', "''"))
            };
        self.word(quote);
        match indent {
            Some(indent) => self.fold(&body, indent, quote == "\"")?,
            None => self.put(&body),
        }
        self.put(quote);
        Ok(())
    }

    /// Writes the text `body` of a YAML scalar. Once a line is longer than `self.width`, it is
    /// broken at the next blank, and continues at `indent`.
    fn fold(&mut self, body: &str, indent: usize, has_escapes: bool) -> Result<(), Error> {
        for (at, next) in body.char_indices() {
            let before = &body[..at];
            let after = &body[at + next.len_utf8()..];
            let is_gap = next == ' ' && at > 0 && !after.is_empty() && !before.ends_with(' ');
            if next == '\n' {
                self.text.push('\n');
                if !after.starts_with('\n') {
                    self.indent(indent);
                }
            } else if is_gap && self.column > self.width && (has_escapes || !after.starts_with(' '))
            {
                self.indent(indent);
                self.put(if after.starts_with(' ') { "\\" } else { "" });
            } else {
                self.put(next.encode_utf8(&mut [0; 4]));
            }
            check_length(self.text.len())?;
        }
        Ok(())
    }

    fn indent(&mut self, column: usize) {
        if !self.is_in_margin {
            self.text.push('\n');
            self.column = 0;
        }
        self.put(&" ".repeat(column.saturating_sub(self.column)));
        self.is_in_margin = true;
    }

    /// Writes `text`, with a space before it if needed. No space is needed at the start of a line,
    /// or after a space or an opening bracket.
    fn word(&mut self, text: &str) {
        if self.column > 0 && !self.text.ends_with([' ', '[', '{']) {
            self.put(" ");
        }
        self.put(text);
    }

    fn put(&mut self, text: &str) {
        self.text += text;
        self.column += text.chars().count();
        self.is_in_margin = false;
    }
}

/// Whether YAML reads `text` as the same string without quotes.
fn is_plain(text: &str, is_in_flow: bool) -> bool {
    let padded = format!("{text} ");
    let has_syntax = text.starts_with(|character| " #,[]{}&*!|>'\"%@`".contains(character))
        || text.ends_with(' ')
        || ["- ", "? ", "---", "..."].iter().any(|syntax| padded.starts_with(syntax))
        || [": ", " #", "\n"].iter().any(|syntax| padded.contains(syntax))
        || is_in_flow && text.contains(|character| ",?[]{}:".contains(character));
    !has_syntax && yaml::scalar(text).is_some_and(|value| value.as_str().is_some())
}

fn is_special(character: char) -> bool {
    character.is_control() && character != '\n' || matches!(character, '\u{feff}' | '\u{fffe}'..)
}

fn escaped(character: char) -> String {
    match ("\0\x07\x08\t\n\x0b\x0c\r\x1b\"\\".find(character), u32::from(character)) {
        (Some(at), _) => format!("\\{}", &"0abtnvfre\"\\"[at..=at]),
        _ if !is_special(character) => character.to_string(),
        (None, code @ ..=0xff) => format!("\\x{code:02X}"),
        (None, code @ 0x100..=0xffff) => format!("\\u{code:04X}"),
        (None, code) => format!("\\U{code:08X}"),
    }
}
