//! The plain template language of `render`: `{{KEY}}`, and `{{#each PREFIX}}…{{/each}}`. It is a
//! small subset of Handlebars. Handlebars libraries are not used, because they neither accept
//! slashes in names nor report which keys a template needs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use distdb_input::text::CONVERT_HINT;
use distdb_protocol::client::prefix::folder_of;
use distdb_protocol::key::{Key, check_prefix};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;

use crate::error::CliError;
use crate::formats::template_syntax;

/// The maximum number of missing keys that an error message lists.
const MISSING_MAX: usize = 5;

const JINJA_STATEMENT: &str = "a Jinja statement needs --jinja; to keep it as text, also put it \
    between {% raw %} and {% endraw %}";

const DOUBLED_BACKSLASH: &str = concat!(
    r"\\{{ may be a backslash before a value, or before literal braces; ",
    r"with --jinja, write \{{ key('KEY') }} or \{{ '{{' }}"
);

/// The most tags in a template. Each takes up to 250 bytes of memory, however short it is.
const TAGS_MAX: usize = 500_000;

/// How much longer than the template and its values the output may be, because it repeats them.
const GROWTH_MIB_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct PlainTemplate {
    /// The template, split at the start and end of each `{{#each PREFIX}}` block. A piece with
    /// `Some(prefix)` is the body of a block, and is repeated for each key with that prefix.
    runs: Vec<(Option<String>, Vec<TemplatePart>)>,
    /// The `{{...}}` tags that are probably mistakes, because they resemble another template
    /// language. Such a tag could still be an oddly named key or prefix. So each entry has that key
    /// or prefix, and the error to report if it doesn't exist.
    suspect_tags: Vec<(Selection, String)>,
}

#[derive(Debug)]
enum TemplatePart {
    Text(Vec<u8>),
    Value(Key),
    /// In an `{{#each}}` block: the current key, without the block's prefix.
    OwnName,
    OwnValue,
}

impl PlainTemplate {
    /// Parses a template. An error message names the line. Only the tags need to be UTF-8.
    pub(super) fn parse(source: &[u8]) -> Result<Self, String> {
        if let Some(line) = template_syntax::jinja_statement(source) {
            return Err(format!("line {line}: {JINJA_STATEMENT}"));
        }
        let mut template = Self { runs: vec![(None, Vec::new())], suspect_tags: Vec::new() };
        let mut rest = source;
        let mut lines = LineCounter::default();
        let mut tags = 0;
        while let Some((text, after)) = split_once(rest, "{{") {
            let before = &source[..source.len() - after.len() - "{{".len()];
            let line = lines.line_after(before);
            let wrong = |why: &str| format!("line {line}: {why}");
            tags += 1;
            if tags > TAGS_MAX {
                return Err(wrong(&format!("the template has more than {TAGS_MAX} tags")));
            }
            if text.ends_with(br"\\") {
                return Err(wrong(DOUBLED_BACKSLASH));
            }
            if let Some(text) = text.strip_suffix(b"\\") {
                template.push(TemplatePart::Text([text, b"{{"].concat()));
                rest = after;
                continue;
            }
            // With three braces, as in `{{{#each` or `{{{/each}}`, the first brace is literal text,
            // and the other two open the tag.
            let inner = after.strip_prefix(b"{").map(<[u8]>::trim_ascii_start).unwrap_or_default();
            if inner.starts_with(b"#each ") || inner.starts_with(b"/each}}") {
                template.push(TemplatePart::Text([text, b"{"].concat()));
                rest = &rest[text.len() + 1..];
                continue;
            }
            let tag = split_once(after, "}}").filter(|(tag, _)| !tag.contains(&b'\n'));
            let (tag, after) =
                tag.ok_or_else(|| wrong(r"{{ without }}; write \{{ for literal braces"))?;
            let tag = str::from_utf8(tag)
                .map_err(|_| wrong(&format!("the tag is not UTF-8; {CONVERT_HINT}")))?;
            // A line that contains only the start or end tag of a block produces no output line.
            let is_block = tag.trim().starts_with('#') || tag.trim() == "/each";
            let next_line = after_own_line(before, after).filter(|_| is_block);
            let is_alone = next_line.is_some();
            let indent =
                text.iter().rev().take_while(|byte| is_alone && b" \t".contains(byte)).count();
            template.push(TemplatePart::Text(text[..text.len() - indent].to_owned()));
            let suspicion = template.add(tag.trim()).map_err(|why| wrong(&why))?;
            template
                .suspect_tags
                .extend(suspicion.map(|(selection, why)| (selection, wrong(&why))));
            rest = next_line.unwrap_or(after);
        }
        template.push(TemplatePart::Text(rest.to_owned()));
        if template.is_in_block() {
            Err("at the end: {{/each}} is missing".to_owned())
        } else {
            Ok(template)
        }
    }

    /// Adds one `{{...}}` tag to the template; `tag` is the text between the braces.
    ///
    /// Returns `Some` if the tag is probably a mistake, because it resembles another template
    /// language. The caller saves the result for `check_suspect_tags`, which decides once the keys
    /// have been read.
    fn add(&mut self, tag: &str) -> Result<Option<(Selection, String)>, String> {
        match (tag, self.is_in_block()) {
            ("/each", true) => self.runs.push((None, Vec::new())),
            ("key" | "@key", true) => self.push(TemplatePart::OwnName),
            ("value" | "this" | ".", true) => self.push(TemplatePart::OwnValue),
            ("/each" | "@key" | ".", false) => {
                return Err(format!("{{{{{tag}}}}} without {{{{#each PREFIX}}}}"));
            }
            ("else", true) => return Err("{{else}} is not supported".to_owned()),
            (_, true) if tag.starts_with('#') => {
                return Err("blocks can't be nested".to_owned());
            }
            _ if tag.starts_with('#') => {
                let prefix =
                    tag.strip_prefix("#each ").ok_or("the only block is {{#each PREFIX}}")?.trim();
                let folder = folder_of(prefix);
                check_prefix(&folder).map_err(|error| error.to_string())?;
                self.runs.push((Some(folder.clone()), Vec::new()));
                let suspicion = template_syntax::in_prefix(prefix);
                return Ok(suspicion.map(|why| (Selection::Prefix(folder), why)));
            }
            (_, is_in_block) => {
                let key = Key::try_from(tag).map_err(|error| error.to_string())?;
                self.push(TemplatePart::Value(key.clone()));
                return Ok(
                    template_syntax::in_key(tag, is_in_block).map(|why| (Selection::Key(key), why))
                );
            }
        }
        Ok(None)
    }

    /// Reports a tag that was probably written for another template language. Such a tag is
    /// accepted only if `values` has the key or prefix that it names.
    ///
    /// Once all tags have passed, they are known to be intended, so later calls check nothing.
    pub(super) fn check_suspect_tags(
        &mut self,
        values: &BTreeMap<Key, Vec<u8>>,
    ) -> Result<(), String> {
        let has_keys = |selection: &Selection| values.keys().any(|key| selection.contains(key));
        if let Some((_, why)) = self.suspect_tags.iter().find(|(selection, _)| !has_keys(selection))
        {
            return Err(why.clone());
        }
        self.suspect_tags.clear();
        Ok(())
    }

    fn is_in_block(&self) -> bool {
        self.runs.last().is_some_and(|(prefix, _)| prefix.is_some())
    }

    fn push(&mut self, part: TemplatePart) {
        self.runs.last_mut().expect("there is always a run").1.push(part);
    }

    /// Returns the keys and prefixes that the template uses.
    pub(super) fn selections(&self) -> Vec<Selection> {
        let prefixes =
            self.runs.iter().filter_map(|(prefix, _)| prefix.clone().map(Selection::Prefix));
        let keys = self.runs.iter().flat_map(|(_, parts)| parts).filter_map(|part| {
            if let TemplatePart::Value(key) = part {
                Some(Selection::Key(key.clone()))
            } else {
                None
            }
        });
        prefixes.chain(keys).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Renders the template. Fails with `not_found`, naming the keys, if any are missing.
    pub(super) fn fill(&self, values: &BTreeMap<Key, Vec<u8>>) -> Result<Vec<u8>, CliError> {
        let mut text = Vec::new();
        let mut missing = BTreeSet::new();
        let parts = self.runs.iter().flat_map(|(_, parts)| parts);
        let own_bytes =
            parts.map(|part| if let TemplatePart::Text(text) = part { text.len() } else { 0 });
        let read_bytes = values.iter().map(|(key, value)| key.as_bytes().len() + value.len());
        let mut bytes_left = (GROWTH_MIB_MAX << 20) + own_bytes.chain(read_bytes).sum::<usize>();
        for (prefix, parts) in &self.runs {
            let turns: Vec<(&str, &[u8])> = match prefix {
                None => vec![Default::default()],
                Some(prefix) => entries_of_block(prefix, values),
            };
            for (own_name, own_value) in turns {
                for part in parts {
                    let piece = match part {
                        TemplatePart::Text(part) => part.as_slice(),
                        TemplatePart::OwnName => own_name.as_bytes(),
                        TemplatePart::OwnValue => own_value,
                        TemplatePart::Value(key) if values.contains_key(key) => &values[key],
                        TemplatePart::Value(key) => {
                            missing.insert(key.as_str());
                            &[]
                        }
                    };
                    // An empty piece counts as a byte, so that the limit also bounds the time.
                    bytes_left = bytes_left.checked_sub(piece.len().max(1)).ok_or_else(too_long)?;
                    text.extend(piece);
                }
            }
        }
        if missing.is_empty() {
            return Ok(text);
        }
        let more = if missing.len() > MISSING_MAX { ", ..." } else { "" };
        let names = missing.into_iter().take(MISSING_MAX).collect::<Vec<_>>().join(", ");
        Err(Failure::new(ErrorCode::NotFound, format!("missing key: {names}{more}")).into())
    }
}

fn too_long() -> Failure {
    let message =
        format!("the text is over {GROWTH_MIB_MAX} MiB longer than the template and its values");
    Failure::new(ErrorCode::TooLarge, message).with_hint("repeat fewer or smaller values")
}

/// Finds the line numbers of ascending positions in a text, and reads each byte only once.
#[derive(Default)]
struct LineCounter {
    counted_bytes: usize,
    newlines: usize,
}

impl LineCounter {
    /// Returns the number of the line in which `start`, the text up to the position, ends.
    fn line_after(&mut self, start: &[u8]) -> usize {
        self.newlines += memchr::memchr_iter(b'\n', &start[self.counted_bytes..]).count();
        self.counted_bytes = start.len();
        self.newlines + 1
    }
}

/// Returns the text from the next line on, if the tag between `before` and `after` is alone on its
/// line. The search stops at any visible character, so a line of many tags is not read many times.
fn after_own_line<'a>(before: &[u8], after: &'a [u8]) -> Option<&'a [u8]> {
    let is_stop = |byte: &u8| *byte == b'\n' || byte.is_ascii_graphic();
    let start = before.iter().rposition(is_stop).unwrap_or(0);
    let end = after.iter().position(is_stop).map_or(after.len(), |at| at + 1);
    (is_blank(&before[start..]) && is_blank(&after[..end])).then(|| &after[end..])
}

/// Returns the keys that `{{#each PREFIX}}` goes through, each without the prefix and with its
/// value.
fn entries_of_block<'a>(
    prefix: &str,
    values: &'a BTreeMap<Key, Vec<u8>>,
) -> Vec<(&'a str, &'a [u8])> {
    let from = values.range((Key::try_from(prefix).map_or(Unbounded, Included), Unbounded));
    from.map_while(|(key, value)| Some((key.as_str().strip_prefix(prefix)?, &**value))).collect()
}

fn split_once<'a>(text: &'a [u8], sign: &str) -> Option<(&'a [u8], &'a [u8])> {
    let at = memchr::memmem::find(text, sign.as_bytes())?;
    Some((&text[..at], &text[at + sign.len()..]))
}

fn is_blank(text: &[u8]) -> bool {
    str::from_utf8(text).is_ok_and(|text| text.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(source: &str) -> Result<String, String> {
        let values =
            [("port", "80"), ("web/a", "{{port}}"), ("web/b", "2"), ("webs", "3"), ("$x (y)", "4")];
        let values = values.map(|(key, value)| (Key::try_from(key).unwrap(), value.into())).into();
        let mut template = PlainTemplate::parse(source.as_bytes())?;
        template.check_suspect_tags(&values)?;
        let text = template.fill(&values).map_err(|error| error.message)?;
        Ok(String::from_utf8(text).unwrap())
    }

    #[test]
    fn values_are_put_in_as_they_are() {
        for (source, text) in [
            (r"{{ port }} {{web/a}} \{{port}} }}", "80 {{port}} {{port}} }}"),
            ("[{{#each web/}}{{key}}={{value}}:{{port}} {{/each}}]", "[a={{port}}:80 b=2:80 ]"),
            ("x\n  {{#each web/}} \r\n  {{@key}}\n  {{/each}}\ny\n", "x\n  a\n  b\ny\n"),
            ("{{port}} {{#each web}}\n{{key}}{{/each}}\n", "80 \na\nb\n"),
            ("{{#each none/}}\n{{gone}}\n{{/each}}", ""),
            ("up {{{#each web/}}server {{key}};{{/each}}}", "up {server a;server b;}"),
            ("{{#each we}}{{key}}{{/each}}", ""),
            ("{{#each web/}}{{{/each}}", "{{"),
            ("{{$x (y)}} {{#each $x (}}{{value}}{{/each}}", "4 4"),
        ] {
            assert_eq!(filled(source).as_deref(), Ok(text), "{source}");
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (source, error) in [
            ("{{b}}{{a}}{{b}}", "missing key: a, b"),
            ("\n{{port\n}}", "line 2: {{ without }}"),
            ("{{#each a/}}", "at the end: {{/each}} is missing"),
            ("{{/each}}", "line 1: {{/each}} without"),
            ("{{#each a}}{{#each b}}", "line 1: blocks can't be nested"),
            ("{{#if a}}", "line 1: the only block is"),
            ("{{}}", "line 1: "),
            ("{{#each \"web/\"}}{{/each}}", "line 1: write the prefix without quotes"),
            ("{{#each web/ as |s|}}{{/each}}", "line 1: `as` and `in` are not"),
            ("{{#each web/}}\n{{else}}{{/each}}", "line 2: {{else}} is not supported"),
            ("\n{% if a %}", "line 2: a Jinja statement needs --jinja"),
            (r"CORP\\{{port}}", r"line 1: \\{{ may be"),
            ("{{! note }}", "line 1: comment tags are not supported"),
        ] {
            assert!(filled(source).is_err_and(|message| message.starts_with(error)), "{source}");
        }
    }

    #[test]
    fn a_tag_of_another_language_is_refused_even_in_a_block_without_keys() {
        let tags = r#"key "port"; getv "/port"; range service "web"; range $i := x; .Address; - end -
            ; /* note */; !note; > partial; {value}; this.port; @index; ../port; ~value; if ssl
            ; port | default(80); key('port'); toJSON .; ^web; & value; /if; else if x"#;
        for tag in tags.split(';').map(str::trim) {
            let refusal = filled(&format!("{{{{#each none/}}}}\n{{{{{tag}}}}}{{{{/each}}}}"));
            assert!(refusal.is_err_and(|message| message.starts_with("line 2: ")), "{tag}");
        }
        for prefix in ["'web/'", "“web/”", "web/*", "web/~", "s in web/", "(ls web)", "web/ key=x"]
        {
            let refusal = filled(&format!("{{{{#each {prefix}}}}}{{{{/each}}}}"));
            assert!(refusal.is_err_and(|message| message.starts_with("line 1: ")), "{prefix}");
        }
    }

    #[test]
    fn an_ordinary_key_is_awaited() {
        for key in ["/app/port", "my key", "app.port", "end", "env/name", "user@host"] {
            assert_eq!(filled(&format!("{{{{{key}}}}}")), Err(format!("missing key: {key}")));
        }
    }
}
