//! Parses Ansible's optional first line of a template, such as `#jinja2: trim_blocks: False`.

use minijinja::syntax::SyntaxConfig;

/// A template's source, split into the settings of its optional first line, and the rest.
pub(crate) struct SplitTemplate<'a> {
    pub(crate) syntax: SyntaxConfig,
    pub(crate) body: &'a str,
    /// The line breaks at the end of `body`; empty with `keep_trailing_newline: False`.
    pub(crate) ending: &'a str,
}

/// Splits off a template's optional first line `#jinja2: ...`. By default, a line that has only a
/// statement produces no output line (`trim_blocks` and `lstrip_blocks`).
pub(crate) fn split(source: &str) -> Result<SplitTemplate<'_>, String> {
    let header =
        source.strip_prefix("#jinja2:").map(|rest| rest.split_once('\n').unwrap_or((rest, "")));
    let (header, body) = header.unwrap_or(("", source));
    let mut syntax = SyntaxConfig::builder();
    syntax.trim_blocks(true).lstrip_blocks(true);
    let mut ending = final_newlines(body);
    let [mut block, mut variable, mut comment] =
        [["{%", "%}"], ["{{", "}}"], ["{#", "#}"]].map(|pair| pair.map(str::to_owned));
    for setting in header.split(',').map(str::trim).filter(|setting| !setting.is_empty()) {
        let (name, value) = setting.split_once(':').unwrap_or((setting, ""));
        let name = name.trim();
        let value = value.trim();
        let quoted =
            ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
        let text =
            quoted.filter(|text| !text.is_empty() && !text.contains('\\')).map(str::to_owned);
        let text = text.ok_or(format!("in the header, {name} must be a plain string in quotes"));
        // Parse the setting as a boolean. Refuse `"false"` in quotes, because Ansible would take it
        // as true, like any non-empty string in Python.
        let flag = match (value, quoted) {
            ("True" | "1", _) | (_, Some("true" | "True")) => Ok(true),
            ("False" | "0", _) => Ok(false),
            _ => Err(format!("in the header, {name} must be True or False, without quotes")),
        };
        match name {
            "trim_blocks" => _ = syntax.trim_blocks(flag?),
            "lstrip_blocks" => _ = syntax.lstrip_blocks(flag?),
            "keep_trailing_newline" if flag? => _ = syntax.keep_trailing_newline(true),
            "keep_trailing_newline" => ending = "",
            "block_start_string" => block[0] = text?,
            "block_end_string" => block[1] = text?,
            "variable_start_string" => variable[0] = text?,
            "variable_end_string" => variable[1] = text?,
            "comment_start_string" => comment[0] = text?,
            "comment_end_string" => comment[1] = text?,
            _ => return Err(format!("the header's setting {name:?} is not supported")),
        }
    }
    syntax.block_delimiters(block[0].clone(), block[1].clone());
    syntax.variable_delimiters(variable[0].clone(), variable[1].clone());
    syntax.comment_delimiters(comment[0].clone(), comment[1].clone());
    let syntax = syntax.build().map_err(|error| format!("in the header: {error}"))?;
    Ok(SplitTemplate { syntax, body, ending })
}

/// Appends line breaks to `text` until it ends in as many as `ending`, the template's own, as
/// Ansible does. Jinja2 drops the last line break of a template, and the one after a statement.
pub(crate) fn restore_ending(text: &mut String, ending: &str) {
    let present = final_newlines(text).matches('\n').count();
    text.extend(ending.split_inclusive('\n').skip(present));
}

fn final_newlines(text: &str) -> &str {
    let mut rest = text;
    while let Some(before) = rest.strip_suffix('\n') {
        rest = before.strip_suffix('\r').unwrap_or(before);
    }
    &text[rest.len()..]
}
