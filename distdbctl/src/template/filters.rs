//! The filters that MiniJinja lacks, or evaluates differently from Jinja2 and Ansible.

mod json;
pub(crate) mod lists;
pub(crate) mod maps;
pub(crate) mod markup;
mod numbers;
pub(crate) mod regex;
mod select;
mod sets;
mod strings;
mod wordwrap;
mod yaml;

use minijinja::value::{Rest, ValueOrKwargs};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State, Value, filters as library};

use crate::template::arguments::{self, bind, invalid};
use crate::template::compiler::program::COLLECTION;
use crate::template::python::{self, all_defined, defined};
use crate::template::{methods, nesting, operators, prefix_map, range, setting, string_format};

/// A Jinja filter: its names, separated by spaces, and its implementation. The implementation never
/// gets an undefined argument, because those cause an error first.
pub(super) type NamedJinjaFilter = (&'static str, fn(&[Value]) -> Result<Value, Error>);

/// A Jinja filter that needs special treatment: its name and its implementation. The implementation
/// gets MiniJinja's `State`, so that it can call other filters. Unlike a `NamedJinjaFilter`, it may
/// receive undefined arguments.
type StatefulJinjaFilter = (&'static str, fn(&mut State<'_, '_>, &[Value]) -> Result<Value, Error>);

const TABLES: [&[NamedJinjaFilter]; 8] = [
    json::FILTERS,
    lists::FILTERS,
    maps::FILTERS,
    numbers::FILTERS,
    regex::FILTERS,
    sets::FILTERS,
    strings::FILTERS,
    yaml::FILTERS,
];

const SPECIAL: &[StatefulJinjaFilter] = &[
    ("attr", attr),
    ("bool", |_, arguments| numbers::boolean(arguments)),
    ("d", default),
    ("default", default),
    ("extract", extract),
    ("format", string_format::percent),
    ("groupby", groupby),
    ("items", items),
    ("join", join),
    ("mandatory", mandatory),
    ("map", map),
    ("reverse", reverse),
    ("string", string),
    ("sum", sum),
    ("ternary", ternary),
];

pub(super) fn add(to: &mut Environment<'_>) {
    for (names, filter) in TABLES.into_iter().flatten() {
        for name in names.split(' ') {
            to.add_filter(name, move |state: &State<'_, '_>, all: Rest<ValueOrKwargs>| {
                let all = all_defined(state, &all.into_values())?;
                markup::after_filter(state, name, &all, filter(&all)?)
            });
        }
    }
    for (name, filter) in SPECIAL {
        to.add_filter(*name, move |state: &mut State<'_, '_>, all: Rest<ValueOrKwargs>| {
            filter(state, &all.into_values())
        });
    }
    for (name, filter) in [
        ("capitalize", Value::from_function(library::capitalize)),
        ("lower", Value::from_function(library::lower)),
        ("safe", Value::from_function(library::safe)),
        ("title", Value::from_function(library::title)),
        ("upper", Value::from_function(library::upper)),
    ] {
        to.add_filter(name, move |state: &mut State<'_, '_>, value: &Value| {
            let text = printable(state, value)?;
            filter.call(state, &[text])
        });
    }
    for (name, filter) in [
        ("chain", Value::from_function(library::chain)),
        ("last", Value::from_function(library::last)),
        ("list", Value::from_function(library::list)),
        ("slice", Value::from_function(library::slice)),
        ("zip", Value::from_function(library::zip)),
    ] {
        to.add_filter(name, move |state: &mut State<'_, '_>, all: Rest<Value>| {
            if let ("list", [only]) = (name, all.as_slice())
                && let Some(list) = prefix_map::as_list(only)
            {
                return Ok(list);
            }
            let lists = if name == "zip" { all.len() } else { 1 };
            for list in all.iter().take(lists) {
                python::iterable(list).map(drop)?;
            }
            if name != "last" {
                arguments::check_count(all.iter().filter_map(Value::len).max().unwrap_or(0))?;
            }
            if name == "chain" {
                arguments::check_count(all.iter().filter_map(Value::len).sum())?;
            }
            if name == "slice" && all.get(1).and_then(python::as_float).is_some() {
                return Err(invalid("slice takes an integer; divide with //"));
            }
            let all = all.iter().map(range::listed).collect::<Result<Vec<_>, _>>()?;
            let result = filter.call(state, &all)?;
            match name {
                "chain" | "slice" | "zip" => nesting::check(state, nesting::copied(&result)?),
                _ => Ok(result),
            }
        });
    }
    select::add(to);
    to.set_formatter(|output, state, value| {
        // Ansible prints nothing for `none`, where Jinja2 prints `None`.
        let mut text = if value.is_none() { "".into() } else { printable(state, value)? };
        if *state.auto_escape() == AutoEscape::Html {
            text = strings::escape(&[text])?;
        }
        minijinja::escape_formatter(output, state, &text)
    });
}

fn printable(state: &State<'_, '_>, value: &Value) -> Result<Value, Error> {
    if value.as_str().is_some() {
        return Ok(value.clone());
    }
    python::text(&defined(state, value)?).map(Value::from)
}

/// The filter `string`. Its result is a copy, which is not a setting: `key("n") | string` is true
/// for `0`, as `0 | string` is.
fn string(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let text = printable(state, arguments::only(arguments)?.value()?)?;
    markup::like(&text, text.to_string().into())
}

fn items(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let items = Value::from_function(library::items).call(state, arguments)?;
    nesting::items_of(state, &arguments[0], items)
}

fn reverse(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    nesting::eager(Value::from_function(library::reverse).call(state, arguments)?)
}

fn default(_: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let [value, default, boolean] = bind(arguments, "value default_value boolean")?;
    let value = value.value()?;
    let is_empty = !setting::is_true(value) && !setting::is_no_or_off(value);
    let is_missing = value.is_undefined() || boolean.flag_or(false) && is_empty;
    Ok(if is_missing { default.given.unwrap_or_else(|| "".into()) } else { value.clone() })
}

fn mandatory(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let [value, message] = bind(arguments, "value msg")?;
    if value.value()?.is_undefined() && message.optional().is_some() {
        return Err(Error::new(ErrorKind::UndefinedError, message.string()?.to_owned()));
    }
    defined(state, value.value()?)
}

fn ternary(_: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let [value, yes, no, none] = bind(arguments, "value true_val false_val none_val")?;
    let value = value.value()?;
    let yes = yes.value()?;
    let no = no.value()?;
    let chosen = none.optional().filter(|_| value.is_none());
    Ok(chosen.unwrap_or(if setting::is_true(value) { yes } else { no }).clone())
}

fn extract(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let [item, container, more] = bind(arguments, "item container morekeys")?;
    let path = match more.optional() {
        Some(list) if python::is_list(list) => python::items(&defined(state, list)?)?,
        one => Vec::from_iter(one.cloned()),
    };
    [item.value()?].into_iter().chain(&path).try_fold(container.value()?.clone(), |all, index| {
        operators::check_index(state, &all, index)?;
        operators::chained(all).get_item(index)
    })
}

/// The filter `join`. Within `autoescape`, parts that are marked safe stay unescaped.
fn join(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let arguments = all_defined(state, arguments)?;
    if *state.auto_escape() == AutoEscape::Html {
        let [all, separator, attribute] = bind(&arguments, "value d attribute")?;
        let items = lists::attributes(&all, &attribute)?;
        let separator = separator.given.unwrap_or_else(|| "".into());
        if separator.is_safe() || items.iter().any(Value::is_safe) {
            let items = items.chunks(1).map(strings::escape).collect::<Result<Value, _>>()?;
            let separator = strings::escape(&[separator])?;
            return markup::like(&separator, lists::join(&[items, separator.clone()])?);
        }
    }
    lists::join(&arguments)
}

/// The filter `map`. MiniJinja's version would drop the named arguments of the filter that it
/// applies.
fn map(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let ([all, name, ..], _) = arguments::split(arguments) else {
        return Value::from_function(library::map).call(state, arguments);
    };
    let name = name.as_str().ok_or_else(|| invalid("map takes the name of a filter"))?;
    let all = python::items(&library::list(state, all.clone())?)?;
    let apply = |item| {
        let arguments = [&[item], &arguments[2..]].concat();
        let result = state.apply_filter(name.trim_start_matches(COLLECTION), &arguments)?;
        let size =
            result.as_str().map_or_else(|| result.len().unwrap_or(0), |text| text.len() / 64);
        state.consume_fuel(1 + size as u64).map(|()| result)
    };
    all.into_iter().map(apply).collect()
}

/// The filter `sum`. MiniJinja's version would silently skip an item that lacks the attribute.
fn sum(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let [all, attribute, start] = bind(&all_defined(state, arguments)?, "value attribute start")?;
    if start.string().is_ok() {
        return Err(invalid("sum takes no strings; use the filter join"));
    }
    let items = lists::attributes(&all, &attribute)?.iter().map(setting::operand).collect();
    Value::from_function(library::sum)
        .call(state, &[items, ().into(), start.given.unwrap_or(0.into())])
        .and_then(nesting::eager)
}

/// The filter `groupby`. MiniJinja's version would form a group of the items that lack the
/// attribute.
fn groupby(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let arguments = all_defined(state, arguments)?;
    let groups = Value::from_function(library::groupby).call(state, &arguments)?;
    let name = |group: &Value| defined(state, &group.get_attr("grouper")?);
    let names = python::items(&groups)?.iter().map(name).collect::<Result<Vec<_>, _>>()?;
    for pair in names.windows(2) {
        python::order(&pair[0], &pair[1]).map(drop)?;
    }
    Ok(groups)
}

/// The filter `attr`. It fails if asked for a field of a map, because Jinja2's `attr` doesn't read
/// those.
fn attr(state: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
    let [value, name] = bind(arguments, "value name")?;
    let value = value.value()?;
    let name = name.string()?;
    let found = methods::check_field(state, value, name, None)?.get_attr(name)?;
    if python::is_dict(value) && !found.is_undefined() {
        return Err(invalid("attr does not read fields; write VALUE[NAME]"));
    }
    Ok(found)
}
