//! Python's `%` and `str.format`. Each field is passed to MiniJinja on its own, and only if
//! MiniJinja formats it as Python does.

use std::sync::LazyLock;

use minijinja::{Error, ErrorKind, State, Value};
use minijinja_contrib::pycompat::unknown_method_callback;
use regex_lite::{Captures, Regex};

use crate::template::arguments::{self, check_length, invalid};
use crate::template::filters::markup;
use crate::template::python::{self, all_defined};

/// Matches a field of a `%` format. The groups are the name, the flags with width and precision,
/// and the type.
static PERCENT: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"%(?:\(([^()]*)\))?([-+ #\d.]*)[hlL]?(.?)").expect("it is well-formed")
});

/// Matches a field of `str.format`, or a brace outside one. The groups are the name, its
/// subscripts, and the format.
static BRACES: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\{\{|\}\}|\{(\w*)((?:\[[^\[\]]+\])*)(?::([^{}]*))?\}|[{}]")
        .expect("it is well-formed")
});

/// The filter `format`, which also implements `%` on strings. It fails if there are more values
/// than placeholders. Otherwise `"4" % 2`, meant as arithmetic, would silently return the text.
pub(super) fn percent(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let arguments = all_defined(state, arguments)?;
    let (pattern, values) = arguments.split_first().ok_or(ErrorKind::MissingArgument)?;
    markup::check_added(pattern, values)?;
    let mismatch =
        || invalid("the format does not have a % for each value; to calculate, use the filter int");
    let mut unused = values.iter();
    let text = fill(&PERCENT, &python::text(pattern)?, |field| {
        let value = match (field.get(1), values) {
            _ if &field[0] == "%%" => return Ok("%".to_owned()),
            (None, _) => unused.next().ok_or_else(mismatch)?.clone(),
            (Some(name), [map]) => part(unused.next().unwrap_or(map), &name.as_str().into())?,
            (Some(_), _) => return Err(mismatch()),
        };
        let value = match &field[3] {
            "s" => python::text(&value)?.into(),
            "d" | "i" | "o" | "x" | "X" if field[2].contains('.') => {
                return Err(invalid("an integer takes no precision; to add zeros, write %03d"));
            }
            "d" | "i" if value.is_number() => state.apply_filter("int", &[value])?,
            _ => value,
        };
        check_sizes(&field[2])?;
        let pattern = Value::from(format!("%{}{}", &field[2], &field[3]));
        let library = Value::from_function(minijinja::filters::format);
        by_characters(&value, |value| library.call(state, &[pattern, value]))
    })?;
    if unused.next().is_some() { Err(mismatch()) } else { markup::like(pattern, text) }
}

pub(super) fn braces(
    state: &mut State<'_, '_>,
    pattern: &str,
    arguments: &[Value],
) -> Result<Value, Error> {
    let (positional, named) = arguments::split(arguments);
    let positional = Value::from(positional.to_vec());
    let named = named.first().cloned().unwrap_or_default();
    let index = |name: &str| name.parse::<usize>().map_or_else(|_| name.into(), Value::from);
    let mut counted = 0_usize;
    let mut is_numbered = false;
    fill(&BRACES, pattern, |field| {
        let name = match field.get(1).map(|group| group.as_str()) {
            None if field[0].len() == 2 => return Ok(field[0][1..].to_owned()),
            None => return Err(invalid("a field of the format is malformed or not supported")),
            Some("") => {
                counted += 1;
                Value::from(counted - 1)
            }
            Some(name) => {
                is_numbered |= index(name).is_number();
                index(name)
            }
        };
        if is_numbered && counted > 0 {
            return Err(invalid("the format has fields with and without numbers"));
        }
        let value = part(if name.is_number() { &positional } else { &named }, &name)?;
        let mut path = field[2].split(['[', ']']).filter(|subscript| !subscript.is_empty());
        let value = path.try_fold(value, |parent, name| part(&parent, &index(name)))?;
        in_format(state, &value, field.get(3).map_or("", |group| group.as_str()))
    })
}

fn in_format(state: &mut State<'_, '_>, value: &Value, format: &str) -> Result<String, Error> {
    if format.is_empty() {
        return python::text(value);
    }
    let sizes = format.rsplit(['<', '>', '^', '=']).next().unwrap_or_default();
    let is_supported = if value.as_str().is_some() {
        // Refuse zero padding of a string. With `{:03}`, Python turns "4" into "400", but MiniJinja
        // pads it with blanks.
        !sizes.starts_with('0')
    } else {
        // Refuse a precision without a type, as in `{:.3}`. Python and MiniJinja would switch to
        // exponent notation at different magnitudes.
        python::number(value).is_some()
            && (!sizes.contains('.') || sizes.ends_with(|last: char| !last.is_ascii_digit()))
    };
    if !is_supported {
        return Err(invalid(format!("{{:{format}}} is not supported for a {}", value.kind())));
    }
    check_sizes(sizes)?;
    let pattern = Value::from(format!("{{:{format}}}"));
    by_characters(value, |value| unknown_method_callback(state, &pattern, "format", &[value]))
}

/// The most digits after a decimal point. Rust's formatting panics above 65,535.
const PRECISION_MAX: usize = 10_000;

/// Checks the width and the precision of a field, such as `8.2f`, before MiniJinja allocates them.
fn check_sizes(sizes: &str) -> Result<(), Error> {
    let number = |text: &str| {
        let digits = text.chars().filter_map(|digit| digit.to_digit(10));
        digits.fold(0_usize, |sum, digit| sum.saturating_mul(10).saturating_add(digit as usize))
    };
    let (width, precision) = sizes.split_once('.').unwrap_or((sizes, ""));
    if number(precision) > PRECISION_MAX {
        return Err(invalid(format!("a format's precision is limited to {PRECISION_MAX}")));
    }
    check_length(number(width))
}

fn fill(
    fields: &Regex,
    pattern: &str,
    mut text_of: impl FnMut(&Captures<'_>) -> Result<String, Error>,
) -> Result<Value, Error> {
    let mut text = String::new();
    let mut copied = 0;
    for field in fields.captures_iter(pattern) {
        let whole = field.get(0).expect("it is the match itself");
        text += &pattern[copied..whole.start()];
        text += &text_of(&field)?;
        check_length(text.len())?;
        copied = whole.end();
    }
    Ok((text + &pattern[copied..]).into())
}

fn part(all: &Value, name: &Value) -> Result<Value, Error> {
    let found = all.get_item(name).ok().filter(|value| !value.is_undefined());
    found.ok_or_else(|| invalid(format!("the format has no value for the field {name}")))
}

/// Formats `value` with `format`, so that widths count characters. MiniJinja counts bytes, so a
/// non-ASCII string is replaced by one NUL byte for each character. After formatting, the NULs are
/// replaced by the original characters.
fn by_characters(
    value: &Value,
    format: impl FnOnce(Value) -> Result<Value, Error>,
) -> Result<String, Error> {
    let Some(mut own) = value.as_str().filter(|text| !text.is_ascii()).map(str::chars) else {
        return Ok(format(value.clone())?.to_string());
    };
    let text = format("\0".repeat(own.clone().count()).into())?.to_string();
    Ok(text
        .chars()
        .map(
            |character| if character == '\0' { own.next().unwrap_or(character) } else { character },
        )
        .collect())
}
