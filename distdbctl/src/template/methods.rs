//! Python's methods of strings, lists and maps. Most are delegated to `minijinja-contrib`.

use minijinja::value::Rest;
use minijinja::{Error, State, Value};
use minijinja_contrib::pycompat::unknown_method_callback as library;

use crate::template::arguments::{JinjaCallArgument, bind, check_count, invalid, only};
use crate::template::filters::{lists, markup};
use crate::template::{nesting, prefix_map, python, range, string_format};

/// The space-separated names of the supported methods of strings, maps, lists and `loop`.
const NAMES: &str = "capitalize center changed copy count cycle endswith find format get index \
    isalnum isalpha isascii isdigit islower isnumeric isspace isupper items join keys ljust lower \
    lstrip partition removeprefix removesuffix replace rfind rjust rpartition rsplit rstrip split \
    splitlines startswith strip title upper values zfill";

pub(super) fn exists(name: &str) -> bool {
    NAMES.split(' ').any(|method| method == name)
}

/// Whether Python's dicts have a method `name`, which hides a field of that name in `map.name`.
pub(super) fn is_map_method(name: &str) -> bool {
    "clear copy fromkeys get items keys pop popitem setdefault update values"
        .split(' ')
        .any(|method| method == name)
}

const LIST_METHODS: [&str; 10] =
    ["append", "clear", "copy", "count", "extend", "insert", "pop", "remove", "reverse", "sort"];

/// Whether `name` is a method of Python's strings, dicts or lists, such as `items`. Jinja2 may then
/// resolve `x.name` to the method instead of a field, so the access needs the run-time check
/// [`check_field`].
///
/// `index` is exempt, because `loop.index` is common, and each check counts against the template's
/// limit on evaluation steps.
pub(super) fn may_hide_field(name: &str) -> bool {
    name != "index" && (exists(name) || is_map_method(name) || LIST_METHODS.contains(&name))
}

/// A special value for the `purpose` argument of [`check_field`]. It means that the template only
/// assigns the field to a variable, as in `{% set y = x.name %}`.
pub(super) const STORED: &str = "=";

/// Tolerates a field that is named like a Python method, as in `value.items`, where that is
/// harmless.
///
/// Jinja2 would return the method rather than the field. That makes no difference in two cases,
/// which `purpose` tells apart:
/// - The result is only tested, as with `is defined`, and both give the same answer.
/// - The result is only assigned to a variable, and no such field exists.
///
/// In these cases, returns a map to use in place of `value`, in which `name` is a dummy method.
/// Otherwise returns `None`.
pub(super) fn stand_in(
    state: &mut State<'_, '_>,
    value: &Value,
    name: &str,
    purpose: Option<&str>,
) -> Option<Value> {
    let field = value.get_attr(name).ok()?;
    let method = Value::from_function(|_: Rest<Value>| -> Result<Value, Error> {
        Err(invalid("a method can't be called through a variable"))
    });
    let is_harmless = match purpose? {
        STORED => field.is_undefined(),
        test => {
            state.perform_test(test, &[field]).ok()?
                == state.perform_test(test, std::slice::from_ref(&method)).ok()?
        }
    };
    is_harmless.then(|| Value::from_pairs([(Value::from(name), method)]))
}

/// Checks a template's `value.name` at run time, and returns the object to read `name` from. That
/// is normally `value` itself.
///
/// Jinja2 resolves `value.items` to Python's method, whereas MiniJinja looks for a field. This
/// check fails if that difference could change the output.
pub(super) fn check_field(
    state: &mut State<'_, '_>,
    value: &Value,
    name: &str,
    purpose: Option<&str>,
) -> Result<Value, Error> {
    let is_method = if value.as_str().is_some() {
        exists(name) && !is_map_method(name) && !["changed", "cycle"].contains(&name)
    } else if python::is_list(value) {
        LIST_METHODS.contains(&name)
    } else {
        python::is_dict(value) && is_map_method(name)
    };
    if is_method {
        return stand_in(state, value, name, purpose).ok_or_else(|| {
            invalid(format!(".{name} is a method; call it, or write [{name:?}] for a field"))
        });
    }
    Ok(value.clone())
}

pub(super) fn call(
    state: &mut State<'_, '_>,
    value: &Value,
    name: &str,
    arguments: &[Value],
) -> Result<Value, Error> {
    if let Some(text) = value.as_str() {
        let all = [vec![value.clone()], python::all_defined(state, arguments)?].concat();
        match (name, &*all) {
            ("format" | "join", [_, added @ ..]) | ("replace", [_, _, added @ ..]) => {
                markup::check_added(value, added)?;
            }
            _ => {}
        }
        return markup::like(value, call_string_method(state, text, name, &all)?);
    }
    match (name, arguments) {
        ("copy", []) if value.as_object().is_some() => Ok(value.clone()),
        // MiniJinja's `get` would turn an undefined default into `none`.
        ("get", [key, default]) if python::is_map(value) && !default.is_kwargs() => {
            let found = value.get_item(&python::defined(state, key)?)?;
            Ok(if found.is_undefined() { default.clone() } else { found })
        }
        ("index", [item]) if python::is_list(value) => {
            let position =
                python::defined(state, value)?.try_iter()?.position(|candidate| candidate == *item);
            position.map(Value::from).ok_or_else(|| invalid("the item is not in the list"))
        }
        ("items", []) => {
            let items = library(state, value, name, &[])?;
            nesting::items_of(state, value, items)
        }
        ("keys" | "values", []) => {
            let shared = if name == "keys" { prefix_map::names } else { prefix_map::values };
            match shared(value) {
                Some(list) => Ok(list),
                None => python::items(&library(state, value, name, &[])?).map(Value::from),
            }
        }
        _ => {
            let arguments = python::all_defined(state, arguments)?;
            library(state, &range::listed(value)?, name, &arguments)
        }
    }
}

/// Calls the string method `name`. `all` holds the string itself, and then the arguments.
fn call_string_method(
    state: &mut State<'_, '_>,
    text: &str,
    name: &str,
    all: &[Value],
) -> Result<Value, Error> {
    let own = &all[0];
    let arguments = &all[1..];
    Ok(match name {
        "center" | "ljust" | "rjust" => pad(name, all)?,
        "endswith" | "startswith"
            if arguments
                .iter()
                .any(|argument| python::is_list(argument) && !argument.is_tuple()) =>
        {
            return Err(invalid(format!("{name} takes a string or a tuple, not a list")));
        }
        "format" => string_format::braces(state, text, arguments)?,
        "isdigit" if !text.is_ascii() && text.chars().all(char::is_numeric) => {
            return Err(invalid("isdigit supports only ASCII digits"));
        }
        "index" => {
            let at = text.find(only(arguments)?.string()?);
            text[..at.ok_or_else(|| invalid("the substring was not found"))?].chars().count().into()
        }
        "isspace" if arguments.is_empty() => {
            (!text.is_empty() && text.chars().all(python::is_space)).into()
        }
        "strip" if arguments.is_empty() => text.trim_matches(python::is_space).into(),
        "lstrip" if arguments.is_empty() => text.trim_start_matches(python::is_space).into(),
        "rstrip" if arguments.is_empty() => text.trim_end_matches(python::is_space).into(),
        "join" => {
            let items = only(arguments)?.items()?;
            if items.iter().any(|item| item.as_str().is_none()) {
                return Err(invalid("the method join takes only strings; use the filter join"));
            }
            lists::join(&[items.into(), own.clone()])?
        }
        "partition" | "rpartition" => {
            let mark = only(arguments)?;
            let mark = separator(&mark)?;
            let (found, otherwise) = match name {
                "partition" => (text.split_once(mark), (text, "", "")),
                _ => (text.rsplit_once(mark), ("", "", text)),
            };
            found.map_or(otherwise, |(before, after)| (before, mark, after)).into()
        }
        "removeprefix" => text.strip_prefix(only(arguments)?.string()?).unwrap_or(text).into(),
        "removesuffix" => text.strip_suffix(only(arguments)?.string()?).unwrap_or(text).into(),
        "split" | "rsplit" => split(all, name == "rsplit")?,
        "splitlines" => {
            let [keepends] = bind(arguments, "keepends")?;
            Value::from_iter(python::lines(text, keepends.flag_or(false))?)
        }
        "title" => {
            only(all)?;
            let words = text.split_inclusive(|character: char| {
                !character.is_lowercase() && !character.is_uppercase()
            });
            let words =
                words.map(|word| Ok(library(state, &word.into(), "capitalize", &[])?.to_string()));
            words.collect::<Result<String, Error>>()?.into()
        }
        "zfill" => {
            let zeros = "0".repeat(only(arguments)?.size()?.saturating_sub(text.chars().count()));
            let (sign, digits) = text.split_at(usize::from(text.starts_with(['+', '-'])));
            format!("{sign}{zeros}{digits}").into()
        }
        _ => library(state, own, name, arguments)?,
    })
}

pub(super) fn pad(method: &str, arguments: &[Value]) -> Result<Value, Error> {
    let [value, width, fillchar] = bind(arguments, "value width fillchar")?;
    let text = value.string()?;
    let width = width.size()?;
    let fill = fillchar.string_or(" ")?;
    if fill.chars().count() != 1 {
        return Err(fillchar.expected("one character"));
    }
    let missing = width.saturating_sub(text.chars().count());
    let left = match method {
        "ljust" => 0,
        "rjust" => missing,
        _ => (missing + width % 2) / 2,
    };
    Ok(format!("{}{text}{}", fill.repeat(left), fill.repeat(missing - left)).into())
}

pub(super) fn split(arguments: &[Value], is_from_right: bool) -> Result<Value, Error> {
    let [value, mark, most] = bind(arguments, "value sep maxsplit")?;
    let reverse_if_from_right =
        |text: &str| if is_from_right { text.chars().rev().collect() } else { text.to_owned() };
    let text: String = reverse_if_from_right(value.string()?);
    let most = limit(&most)?;
    let parts = if mark.optional().is_some() {
        let mark: String = reverse_if_from_right(separator(&mark)?);
        check_count(text.matches(&mark).take(most).count())?;
        text.splitn(most.saturating_add(1), &mark).collect()
    } else {
        python::words(&text, most)?
    };
    let mut parts = Vec::from_iter(parts.into_iter().map(reverse_if_from_right));
    if is_from_right {
        parts.reverse();
    }
    Ok(Value::from_iter(parts))
}

fn separator(mark: &JinjaCallArgument) -> Result<&str, Error> {
    Some(mark.string()?)
        .filter(|mark| !mark.is_empty())
        .ok_or_else(|| invalid("the separator is empty"))
}

/// Converts a count argument into a limit. A missing or negative count means no limit.
pub(super) fn limit(count: &JinjaCallArgument) -> Result<usize, Error> {
    let is_negative = count.optional().and_then(Value::as_i64).is_some_and(i64::is_negative);
    if is_negative { Ok(usize::MAX) } else { count.size_or(usize::MAX) }
}
