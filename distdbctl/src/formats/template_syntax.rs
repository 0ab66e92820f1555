//! Recognizes unsupported template syntax from Handlebars, Mustache, Jinja, confd and
//! consul-template.
//!
//! Nearly any text is a valid key. Without these checks, an unsupported tag would be read as a key
//! that the template waits for forever, or as a prefix without keys, which renders an empty file.

/// The words that begin a tag with arguments in Handlebars and in Go's templates.
const KEYWORDS: &str = "block define else env if lookup log range template unless with";

/// Returns an error message if the contents of a `{{...}}` tag look like the syntax of another
/// template language, such as Handlebars, rather than like the name of a key.
pub(crate) fn in_key(tag: &str, is_in_block: bool) -> Option<String> {
    let is_one_of = |words: &str, word| words.split(' ').any(|listed| listed == word);
    if tag.starts_with('!') || tag.starts_with("/*") {
        return Some("comment tags are not supported".to_owned());
    }
    if tag.starts_with('{') {
        return Some("{{{ is not supported, and values are never escaped".to_owned());
    }
    let is_field = ["this.", "this/", "value.", "../"].iter().any(|start| tag.starts_with(start));
    let is_foreign = is_in_block && is_field
        || is_one_of("else this /if /unless /with", tag)
        || tag.starts_with(['>', '&', '^', '~', '.', '$', '@', '='])
        || tag.starts_with("- ")
        || tag.ends_with('~')
        || tag.ends_with(" -")
        || tag.contains(['"', '\'', '`', '“', '|', '('])
        || tag.contains(" .")
        || tag.contains(" $")
        || tag.split_once(' ').is_some_and(|(first, _)| is_one_of(KEYWORDS, first));
    is_foreign.then(|| format!("{{{{{tag}}}}} is not supported, and there is no such key"))
}

/// Returns an error message if the argument of `#each` looks like another template language's
/// syntax rather than a key prefix.
pub(crate) fn in_prefix(prefix: &str) -> Option<String> {
    let why = if prefix.starts_with(['"', '\'', '`', '“', '„', '‘', '[']) {
        "write the prefix without quotes: {{#each PREFIX}}"
    } else if prefix.contains(" as ") || prefix.contains(" in ") {
        "`as` and `in` are not supported; write {{#each PREFIX}}, with {{key}} and {{value}}"
    } else if prefix.ends_with('*') {
        "write the prefix without a star: {{#each PREFIX}}"
    } else if prefix == "this"
        || prefix.starts_with(['.', '@', '$']) && !prefix.ends_with('/')
        || ["(", "./", "../"].iter().any(|start| prefix.starts_with(start))
        || prefix.starts_with("this.")
        || prefix.ends_with('~')
        || prefix.ends_with(" -")
        || prefix.contains(['|', '"'])
        || prefix.contains("/ ")
    {
        "#each takes only a prefix, and no key has this prefix"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// Returns an error message if the argument of Jinja's `keys` looks like a mistake rather than a
/// key prefix.
pub(crate) fn in_jinja_prefix(prefix: &str) -> Option<String> {
    let advice = if prefix.contains("{{") {
        "tags are not evaluated within a string; join its parts with ~"
    } else if prefix.contains('*') {
        "write the prefix without a star"
    } else if in_prefix(prefix).is_some() || prefix.trim() != prefix {
        "keys() takes only a prefix"
    } else {
        return None;
    };
    Some(format!("no key has the prefix {prefix:?}; {advice}"))
}

/// Returns the number of the first line with a Jinja statement: `{% for`, `{% if` or `{% set`.
pub(crate) fn jinja_statement(text: &[u8]) -> Option<usize> {
    let at = memchr::memmem::find_iter(text, b"{%").find(|at| {
        let rest = &text[at + 2..];
        let rest = rest.strip_prefix(b"-").unwrap_or(rest).trim_ascii_start();
        ["for ", "if ", "set "].iter().any(|word| rest.starts_with(word.as_bytes()))
    })?;
    Some(text[..at].split(|byte| *byte == b'\n').count())
}
