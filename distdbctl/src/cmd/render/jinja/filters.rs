//! JSON and quoting, and the methods that users of Ansible expect.

use minijinja::value::{Kwargs, Rest, StringInput, ValueKind, ValueOrKwargs};
use minijinja::{Environment, Error, ErrorKind, State, Value};
use serde_json::Value as Json;

/// As deep as `from_json` reads. It also ends the walk through a value that contains itself.
const DEPTH_MAX: usize = 128;

pub(super) fn add(to: &mut Environment<'_>) {
    for (reader, writer) in [("from_json", "to_json"), ("fromjson", "tojson")] {
        to.add_filter(reader, from_json);
        to.add_filter(writer, to_json);
    }
    to.add_filter("join", join);
    let quote = |it: StringInput<'_>| shell_words::quote(it.as_str()).into_owned();
    add_writer(to, "quote", Value::from_function(quote));
    add_writer(to, "string", Value::from_function(minijinja::filters::string));
    add_writer(to, "format", Value::from_function(minijinja::filters::format));
    to.add_filter("pprint", |state: &State<'_, '_>, value: &Value| {
        check_defined(state, value, 0).map(|()| minijinja::filters::pprint(value))
    });
    to.set_formatter(|output, state, value| {
        check_items(state, value)?;
        minijinja::escape_formatter(output, state, value)
    });
    to.set_unknown_method_callback(method);
}

/// Adds a filter that turns its arguments into text.
fn add_writer(to: &mut Environment<'_>, name: &'static str, filter: Value) {
    to.add_filter(name, move |state: &mut State<'_, '_>, arguments: Rest<ValueOrKwargs>| {
        let arguments = arguments.into_values();
        arguments.iter().try_for_each(|it| check_items(state, it))?;
        filter.call(state, &arguments)
    });
}

fn from_json(text: &str) -> Result<Value, Error> {
    let json = serde_json::from_str(text.trim_start_matches(common::text::MARK));
    json.map(value_of).map_err(|error| {
        Error::new(ErrorKind::InvalidOperation, format!("the value is not JSON ({error})"))
    })
}

fn value_of(json: Json) -> Value {
    match json {
        Json::Null => Value::from(()),
        Json::Bool(it) => it.into(),
        Json::Number(it) => it.as_i128().map_or_else(|| it.as_f64().into(), Value::from),
        Json::String(it) => it.into(),
        Json::Array(all) => all.into_iter().map(value_of).collect(),
        Json::Object(all) => {
            Value::from_pairs(all.into_iter().map(|(key, it)| (key, value_of(it))))
        }
    }
}

/// The library's filter would write a misspelt field as `null`.
fn to_json(
    state: &State<'_, '_>,
    value: &Value,
    indent: Option<Value>,
    named: Kwargs,
) -> Result<Value, Error> {
    check_defined(state, value, 0)?;
    minijinja::filters::tojson(value, indent, named)
}

/// The library's filter would write a misspelt field as nothing.
fn join(
    state: &mut State<'_, '_>,
    value: &Value,
    joiner: Option<StringInput<'_>>,
    attribute: Option<&str>,
    named: Kwargs,
) -> Result<Value, Error> {
    check_defined(state, value, 0)?;
    minijinja::filters::join(state, value, joiner, attribute, named)
}

/// In a list or a map, the library would write a misspelt field as `undefined`. Other values it
/// judges by itself: that of an `if` without `else` is undefined, but may be written.
fn check_items(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    if value.as_object().is_some() { check_defined(state, value, 0) } else { Ok(()) }
}

fn check_defined(state: &State<'_, '_>, value: &Value, depth: usize) -> Result<(), Error> {
    state.consume_fuel(1 + value.as_str().map_or(0, |it| it.len() as u64 / 64))?;
    if value.is_undefined() {
        return Err(Error::new(ErrorKind::UndefinedError, "an undefined value can't be printed"));
    }
    if depth > DEPTH_MAX {
        return Err(Error::new(ErrorKind::InvalidOperation, "the value is nested too deeply"));
    }
    if matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map) {
        for item in value.try_iter()? {
            let item = if value.kind() == ValueKind::Map { value.get_item(&item)? } else { item };
            check_defined(state, &item, depth + 1)?;
        }
    }
    Ok(())
}

/// The most common methods of Python, through the filters that do the same.
fn method(
    state: &mut State<'_, '_>,
    value: &Value,
    name: &str,
    arguments: &[Value],
) -> Result<Value, Error> {
    let filter = match (value.kind(), name, arguments) {
        (ValueKind::Map, "items", []) => "items",
        (ValueKind::Map, "keys", []) => "list",
        (ValueKind::Map, "values", []) => {
            return value.try_iter()?.map(|key| value.get_item(&key)).collect();
        }
        (ValueKind::String, "split" | "replace" | "lower" | "upper", _) => name,
        (ValueKind::String, "strip", _) => "trim",
        _ => return Err(ErrorKind::UnknownMethod.into()),
    };
    state.apply_filter(filter, &[std::slice::from_ref(value), arguments].concat())
}
