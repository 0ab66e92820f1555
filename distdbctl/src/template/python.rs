//! How Python prints, iterates and orders values.

use std::cmp::Ordering;

use minijinja::value::ValueKind;
use minijinja::{Error, ErrorKind, State, Value};

use crate::template::arguments::{check_count, invalid};
use crate::template::nesting;
use crate::template::range::is_range;

/// Returns a template's `value`, or fails if it or any part of it is undefined. As an exception,
/// the undefined result of `a if b` without `else` becomes an empty string.
///
/// It also fails if the value is nested too deeply, and counts the value's size against the
/// template's limit on evaluation steps. So the caller can traverse the result without limits of
/// its own.
pub(super) fn defined(state: &State<'_, '_>, value: &Value) -> Result<Value, Error> {
    if value.is_undefined() {
        return minijinja::filters::string(state, value);
    }
    if value.as_object().is_some() {
        walk(state, value, 0, true)?;
    }
    Ok(value.clone())
}

pub(super) fn all_defined(state: &State<'_, '_>, values: &[Value]) -> Result<Vec<Value>, Error> {
    values.iter().map(|value| defined(state, value)).collect()
}

/// Counts the size of `value` against the template's limit on evaluation steps, and fails if it is
/// nested too deeply. Call it before comparing or hashing a value: a list can hold another list
/// many times, and so be far larger than the steps that built it.
pub(super) fn check_size(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    if value.as_object().is_some() { walk(state, value, 0, false) } else { Ok(()) }
}

fn walk(
    state: &State<'_, '_>,
    value: &Value,
    depth: usize,
    must_be_defined: bool,
) -> Result<(), Error> {
    state.consume_fuel(1 + value.as_str().map_or(0, |text| text.len() as u64 / 64))?;
    if must_be_defined && value.is_undefined() {
        return Err(Error::new(ErrorKind::UndefinedError, "an item or a field is undefined"));
    }
    nesting::check_depth(depth)?;
    if depth > 0 {
        nesting::check_held(state, value)?;
    }
    if is_list(value) || is_map(value) {
        for item in value.try_iter()?.checked() {
            let item = item?;
            walk(state, &item, depth + 1, must_be_defined)?;
            if is_map(value) {
                walk(state, &value.get_item(&item)?, depth + 1, must_be_defined)?;
            }
        }
    }
    Ok(())
}

pub(super) fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable) || is_range(value)
}

pub(super) fn is_map(value: &Value) -> bool {
    value.kind() == ValueKind::Map
}

/// Whether `value` is a real map. MiniJinja also reports loops, macros and namespaces as maps.
pub(super) fn is_dict(value: &Value) -> bool {
    is_map(value) && !matches!(type_name(value), Some("Loop" | "Macro" | "Namespace"))
}

/// Returns the name of the Rust type behind a map. MiniJinja does not export its own types.
pub(super) fn type_name(value: &Value) -> Option<&str> {
    value.as_object().filter(|_| is_map(value))?.type_name().rsplit("::").next()
}

/// Returns `value` as a number, or `None` if it is not one. As in Python, booleans count as 0 and
/// 1.
pub(super) fn number(value: &Value) -> Option<Value> {
    if value.kind() == ValueKind::Bool {
        return Some(u8::from(value.is_true()).into());
    }
    value.is_number().then(|| value.clone())
}

pub(super) fn as_float(value: &Value) -> Option<f64> {
    (value.is_number() && !value.is_integer()).then(|| f64::try_from(value.clone()).ok())?
}

pub(super) fn items(value: &Value) -> Result<Vec<Value>, Error> {
    check_count(value.len().unwrap_or(0))?;
    iterable(value)?.try_iter()?.checked().collect()
}

/// Returns `value`, but fails for `none`, which MiniJinja would iterate as an empty list.
pub(super) fn iterable(value: &Value) -> Result<Value, Error> {
    if value.is_none() {
        return Err(invalid("none is not iterable; to allow it, add `or []`"));
    }
    Ok(value.clone())
}

pub(super) fn pairs(value: &Value) -> Result<Vec<(Value, Value)>, Error> {
    let pairs = value
        .as_object()
        .filter(|_| is_map(value))
        .and_then(minijinja::value::DynObject::try_iter_pairs);
    let why = || format!("expected a map, not a {}; from_json parses a value", value.kind());
    Ok(pairs.ok_or_else(|| invalid(why()))?.collect())
}

pub(super) fn sorted_pairs(value: &Value) -> Result<Vec<(Value, Value)>, Error> {
    let mut pairs = pairs(value)?;
    sort(&mut pairs, false).map(|()| pairs)
}

/// Converts `value` to text as Python's `str` does.
pub(super) fn text(value: &Value) -> Result<String, Error> {
    value.as_str().map_or_else(|| repr(value, false), |text| Ok(text.to_owned()))
}

pub(super) fn repr(value: &Value, is_sorted: bool) -> Result<String, Error> {
    let part = |item: &Value| repr(item, is_sorted);
    if is_range(value) {
        Err(invalid("a range can't be printed; add the filter list"))
    } else if is_map(value) && !is_dict(value) {
        Err(invalid("a macro or a namespace can't be printed; call it, or name a field"))
    } else if is_map(value) {
        let pairs = if is_sorted { sorted_pairs(value) } else { pairs(value) }?;
        let fields =
            pairs.iter().map(|(name, field)| Ok(format!("{}: {}", part(name)?, part(field)?)));
        Ok(format!("{{{}}}", fields.collect::<Result<Vec<_>, Error>>()?.join(", ")))
    } else if is_list(value) {
        let parts = items(value)?.iter().map(part).collect::<Result<Vec<_>, _>>()?;
        Ok(match (value.is_tuple() || !value.get_attr("grouper")?.is_undefined(), &*parts) {
            (true, [only]) => format!("({only},)"),
            (true, _) => format!("({})", parts.join(", ")),
            (false, _) => format!("[{}]", parts.join(", ")),
        })
    } else if value.kind() == ValueKind::Plain {
        Err(invalid("a function can't be printed; call it, as in key(\"NAME\")"))
    } else if let Some(text) = value.as_str() {
        Ok(if value.is_safe() { format!("Markup({})", quoted(text)) } else { quoted(text) })
    } else {
        Ok(as_float(value).map_or_else(|| value.to_string(), float_text))
    }
}

fn quoted(text: &str) -> String {
    let quote = if text.contains('\'') && !text.contains('"') { '"' } else { '\'' };
    // Find out whether Python's `repr` prints a character unescaped, by asking Rust's
    // `escape_debug`. The two agree, except that Rust escapes a combining mark at the start of a
    // string. So put a space before the character.
    let is_printable = |character: char| format!(" {character}").escape_debug().count() == 2;
    let escaped = text.chars().map(|character| match character {
        '"' | '\'' if character != quote => character.to_string(),
        '"' | '\'' | '\\' | '\n' | '\r' | '\t' => character.escape_default().to_string(),
        _ if is_printable(character) => character.to_string(),
        ..='\u{ff}' => format!("\\x{:02x}", u32::from(character)),
        '\u{100}'..='\u{ffff}' => format!("\\u{:04x}", u32::from(character)),
        _ => format!("\\U{:08x}", u32::from(character)),
    });
    format!("{quote}{}{quote}", String::from_iter(escaped))
}

/// Formats a float as Python does. Rust switches to an exponent at the same magnitudes, but writes
/// it without sign and padding.
pub(super) fn float_text(number: f64) -> String {
    let text = format!("{number:?}").to_lowercase();
    match text
        .split_once('e')
        .and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?)))
    {
        Some((digits, exponent)) => format!("{digits}e{exponent:+03}"),
        None => text,
    }
}

/// Compares two values as Python does. Only numbers, strings and lists have an order, each among
/// themselves.
pub(super) fn order(left: &Value, right: &Value) -> Result<Ordering, Error> {
    if let (Some(left), Some(right)) = (left.as_str(), right.as_str()) {
        return Ok(left.cmp(right));
    }
    if let (Some(left), Some(right)) = (number(left), number(right)) {
        let has_nan = [&left, &right].into_iter().filter_map(as_float).any(f64::is_nan);
        return if has_nan { Err(invalid("nan has no order")) } else { Ok(left.cmp(&right)) };
    }
    if is_range(left) || is_range(right) {
        return Err(invalid("a range has no order; add the filter list"));
    }
    if is_list(left) && is_list(right) && left.is_tuple() == right.is_tuple() {
        let left = items(left)?;
        let right = items(right)?;
        let different = left.iter().zip(&right).find(|(left, right)| left != right);
        return different
            .map_or(Ok(left.len().cmp(&right.len())), |(left, right)| order(left, right));
    }
    Err(invalid(format!(
        "a {} can't be compared with a {}; to convert a value, use the filter int or float",
        left.kind(),
        right.kind()
    )))
}

/// Sorts `pairs` stably by their first elements, and fails if Python would not sort them that way.
/// Python can't compare all values, but `sort_by` needs a total order. So this sorts by MiniJinja's
/// order, and then checks each adjacent pair by Python's.
pub(super) fn sort(pairs: &mut [(Value, Value)], is_reversed: bool) -> Result<(), Error> {
    let directed = |ordering: Ordering| if is_reversed { ordering.reverse() } else { ordering };
    pairs.sort_by(|left, right| directed(left.0.cmp(&right.0)));
    for pair in pairs.windows(2) {
        if directed(order(&pair[0].0, &pair[1].0)?).is_gt() {
            return Err(invalid("values of different types can't be sorted"));
        }
    }
    Ok(())
}

pub(super) fn is_space(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\x1c'..='\x1f')
}

/// Splits `text` at white space at most `most_cuts` times, like Python's `split` without a
/// separator.
pub(super) fn words(text: &str, most_cuts: usize) -> Result<Vec<&str>, Error> {
    let mut words = Vec::new();
    let mut rest = text.trim_start_matches(is_space);
    while !rest.is_empty() {
        let cut = rest.split_once(is_space).filter(|_| words.len() < most_cuts);
        let (word, after) = cut.unwrap_or((rest, ""));
        words.push(word);
        check_count(words.len())?;
        rest = after.trim_start_matches(is_space);
    }
    Ok(words)
}

/// Splits `text` into lines as Python's `splitlines` does.
pub(super) fn lines(text: &str, keeps_ends: bool) -> Result<Vec<&str>, Error> {
    let is_break =
        |next| matches!(next, '\n'..='\r' | '\x1c'..='\x1e' | '\u{85}' | '\u{2028}' | '\u{2029}');
    let mut lines = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (at, found) = rest.match_indices(is_break).next().unwrap_or((rest.len(), ""));
        let end = at + if rest[at..].starts_with("\r\n") { 2 } else { found.len() };
        lines.push(&rest[..if keeps_ends { end } else { at }]);
        check_count(lines.len())?;
        rest = &rest[end..];
    }
    Ok(lines)
}
