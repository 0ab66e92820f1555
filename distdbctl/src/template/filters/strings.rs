//! Filters for text: its layout, its encodings, and paths.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use minijinja::{Error, Value};
use ring::digest;

use crate::template::arguments::{bind, check_count, check_length, invalid, only};
use crate::template::filters::{NamedJinjaFilter, wordwrap};
use crate::template::{methods, python};

pub(crate) const FILTERS: &[NamedJinjaFilter] = &[
    ("b64decode", b64decode),
    ("b64encode", |arguments| Ok(BASE64_STANDARD.encode(only(arguments)?.text()?).into())),
    ("basename", |arguments| Ok(split_path(only(arguments)?.string()?).1.into())),
    ("center", center),
    ("comment", comment),
    ("dirname", |arguments| Ok(split_path(only(arguments)?.string()?).0.into())),
    ("escape e", escape),
    ("forceescape", |arguments| escape(&[only(arguments)?.text()?.into()])),
    ("hash sha1 checksum", hash),
    ("indent", indent),
    ("lines", lines),
    ("path_join", path_join),
    ("pprint", pprint),
    ("quote", quote),
    ("replace", replace),
    ("split", |arguments| methods::split(arguments, false)),
    ("splitext", splitext),
    ("trim", trim),
    ("truncate", truncate),
    ("urlencode", urlencode),
    ("wordcount", wordcount),
    ("wordwrap", wordwrap::wordwrap),
];

fn b64decode(arguments: &[Value]) -> Result<Value, Error> {
    let value = only(arguments)?;
    let bytes = BASE64_STANDARD.decode(String::from_iter(value.string()?.split_whitespace()));
    let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
    text.map(Value::from).ok_or_else(|| value.expected("UTF-8 in base64"))
}

fn center(arguments: &[Value]) -> Result<Value, Error> {
    let [value, width] = bind(arguments, "value width")?;
    methods::pad("center", &[value.text()?.into(), width.size_or(80)?.into()])
}

fn comment(arguments: &[Value]) -> Result<Value, Error> {
    let [text, style, decoration, beginning, end, prefix, postfix, prefixes, postfixes] = bind(
        arguments,
        "text style decoration beginning end prefix postfix prefix_count postfix_count",
    )?;
    let (opening, mark, closing) = match style.string_or("plain")? {
        "plain" => ("", "# ", ""),
        "erlang" => ("", "% ", ""),
        "c" => ("", "// ", ""),
        "cblock" => ("/*", " * ", " */"),
        "xml" => ("<!--", " - ", "-->"),
        _ => return Err(style.expected("plain, erlang, c, cblock or xml")),
    };
    let text = text.string()?;
    let mark = decoration.string_or(mark)?;
    let bare = mark.trim_end();
    let above = prefix.string_or(bare)?;
    let below = postfix.string_or(bare)?;
    let prefixes = prefixes.size_or(1)?;
    let postfixes = postfixes.size_or(1)?;
    let count = text.lines().count() + prefixes + postfixes;
    check_length(count.saturating_mul(size_of::<&str>() + mark.len() + above.len() + below.len()))?;
    let body = Vec::from_iter(text.split('\n').map(|line| format!("{mark}{line}"))).join("\n");
    let body = body.replace(&format!("{mark}\n"), &format!("{bare}\n"));
    let mut lines =
        Vec::from_iter(Some(beginning.string_or(opening)?).filter(|line| !line.is_empty()));
    if !above.is_empty() {
        lines.extend(vec![if above == "\n" { "" } else { above }; prefixes]);
    }
    lines.push(&body);
    lines.extend(vec![below; postfixes]);
    lines.extend(Some(end.string_or(closing)?).filter(|line| !line.is_empty()));
    Ok(lines.join("\n").into())
}

pub(crate) fn escape(arguments: &[Value]) -> Result<Value, Error> {
    let value = only(arguments)?;
    if value.value()?.is_safe() {
        return value.value().cloned();
    }
    let entities = [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&#34;"), ('\'', "&#39;")];
    Ok(Value::from_safe_string(
        entities
            .iter()
            .fold(value.text()?, |text, (character, entity)| text.replace(*character, entity)),
    ))
}

fn hash(arguments: &[Value]) -> Result<Value, Error> {
    let [value, name] = bind(arguments, "value hashtype")?;
    let algorithm = match name.string_or("sha1")? {
        "sha1" => &digest::SHA1_FOR_LEGACY_USE_ONLY,
        "sha256" => &digest::SHA256,
        "sha384" => &digest::SHA384,
        "sha512" => &digest::SHA512,
        _ => return Err(name.expected("sha1, sha256, sha384 or sha512")),
    };
    let digest = digest::digest(algorithm, value.text()?.as_bytes());
    Ok(String::from_iter(digest.as_ref().iter().map(|byte| format!("{byte:02x}"))).into())
}

fn indent(arguments: &[Value]) -> Result<Value, Error> {
    let [value, width, first, blank] = bind(arguments, "value width first blank")?;
    let margin = width
        .string()
        .map(str::to_owned)
        .or_else(|_| width.size_or(4).map(|spaces| " ".repeat(spaces)))?;
    let text = format!("{}\n", value.string()?);
    let lines = python::lines(&text, false)?;
    check_length(lines.len().saturating_mul(margin.len()))?;
    let lines = lines.iter().enumerate().map(|(at, line)| {
        let is_indented =
            if at == 0 { first.flag_or(false) } else { blank.flag_or(false) || !line.is_empty() };
        format!("{}{line}", if is_indented { &margin } else { "" })
    });
    Ok(Vec::from_iter(lines).join("\n").into())
}

fn lines(arguments: &[Value]) -> Result<Value, Error> {
    let text = only(arguments)?.text()?;
    check_count(text.matches('\n').count())?;
    Ok(text.lines().collect())
}

fn split_path(path: &str) -> (&str, &str) {
    let (head, name) = path.split_at(path.rfind('/').map_or(0, |at| at + 1));
    (
        Some(head.trim_end_matches('/')).filter(|directory| !directory.is_empty()).unwrap_or(head),
        name,
    )
}

fn splitext(arguments: &[Value]) -> Result<Value, Error> {
    let path = only(arguments)?;
    let path = path.string()?;
    let name = split_path(path).1.trim_start_matches('.');
    Ok(path.split_at(path.len() - name.rfind('.').map_or(0, |at| name.len() - at)).into())
}

fn path_join(arguments: &[Value]) -> Result<Value, Error> {
    let value = only(arguments)?;
    if !python::is_list(value.value()?) {
        return value.string().map(Value::from);
    }
    let path: Option<std::path::PathBuf> = value.items()?.iter().map(Value::as_str).collect();
    Ok(path.ok_or_else(|| value.expected("a list of strings"))?.display().to_string().into())
}

fn pprint(arguments: &[Value]) -> Result<Value, Error> {
    let text = python::repr(only(arguments)?.value()?, true)?;
    if text.chars().count() > 80 {
        return Err(invalid("pprint takes only values that fit on a line; use to_nice_json"));
    }
    Ok(text.into())
}

fn quote(arguments: &[Value]) -> Result<Value, Error> {
    let text = only(arguments)?.optional().map(python::text).transpose()?.unwrap_or_default();
    let is_safe =
        |character: char| character.is_ascii_alphanumeric() || "_@%+=:,./-".contains(character);
    if !text.is_empty() && text.chars().all(is_safe) {
        return Ok(text.into());
    }
    Ok(format!("'{}'", text.replace('\'', r#"'"'"'"#)).into())
}

fn replace(arguments: &[Value]) -> Result<Value, Error> {
    let [value, old, new, count] = bind(arguments, "value old new count")?;
    let text = value.text()?;
    let old = old.text()?;
    let new = new.text()?;
    let count = methods::limit(&count)?;
    check_length(text.matches(&old).take(count).count().saturating_mul(new.len()))?;
    Ok(text.replacen(&old, &new, count).into())
}

fn trim(arguments: &[Value]) -> Result<Value, Error> {
    let [value, chars] = bind(arguments, "value chars")?;
    let chars = chars.optional().map(|_| chars.string()).transpose()?;
    let is_cut = |character: char| {
        chars.map_or(python::is_space(character), |chars| chars.contains(character))
    };
    Ok(value.text()?.trim_matches(is_cut).into())
}

fn truncate(arguments: &[Value]) -> Result<Value, Error> {
    let [value, length, killwords, end, leeway] =
        bind(arguments, "value length killwords end leeway")?;
    let text = value.string()?;
    let end = end.string_or("...")?;
    let most = length.size_or(255)?;
    let kept = most.checked_sub(end.chars().count());
    let kept = kept.ok_or_else(|| length.expected("at least the length of `end`"))?;
    if text.chars().count() <= most + leeway.size_or(5)? {
        return Ok(text.into());
    }
    let start = String::from_iter(text.chars().take(kept));
    let words = start.rsplit_once(' ').filter(|_| !killwords.flag_or(false));
    Ok(format!("{}{end}", words.map_or(&*start, |(whole_words, _)| whole_words)).into())
}

/// The filter `urlencode`. A map, or a list of pairs, becomes a query string.
fn urlencode(arguments: &[Value]) -> Result<Value, Error> {
    let value = only(arguments)?;
    let encode = |part: &Value, is_query: bool| {
        let encode_byte = |byte: u8| match (byte, is_query) {
            (b' ', true) => "+".to_owned(),
            (b'/', false) => "/".to_owned(),
            _ if byte.is_ascii_alphanumeric() || b"_.-~".contains(&byte) => {
                char::from(byte).to_string()
            }
            _ => format!("%{byte:02X}"),
        };
        python::text(part).map(|text| String::from_iter(text.bytes().map(encode_byte)))
    };
    let pairs = match value.value()? {
        map if python::is_map(map) => value.pairs()?.into_iter().map(Value::from).collect(),
        list if python::is_list(list) => value.items()?,
        scalar => return encode(scalar, false).map(Value::from),
    };
    let field = |pair| match &*python::items(pair)? {
        [name, content] => Ok(format!("{}={}", encode(name, true)?, encode(content, true)?)),
        _ => Err(value.expected("a list of pairs")),
    };
    Ok(pairs.iter().map(field).collect::<Result<Vec<_>, _>>()?.join("&").into())
}

fn wordcount(arguments: &[Value]) -> Result<Value, Error> {
    let text = only(arguments)?.text()?;
    let words = text.split(|character: char| !character.is_alphanumeric() && character != '_');
    Ok(words.filter(|word| !word.is_empty()).count().into())
}
