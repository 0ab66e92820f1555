//! Filters for lists.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use minijinja::value::Tuple;
use minijinja::{Error, ErrorKind, Value};

use crate::jinja::arguments::{JinjaCallArgument, bind, check_length, invalid};
use crate::jinja::filters::NamedJinjaFilter;
use crate::jinja::python;

pub(crate) const FILTERS: &[NamedJinjaFilter] = &[
    ("batch", batch),
    ("flatten", flatten),
    ("max", |it| extreme(it, Ordering::Greater)),
    ("min", |it| extreme(it, Ordering::Less)),
    ("product", product),
    ("sort", sort),
    ("unique", unique),
];

/// The items, or this attribute of each.
pub(crate) fn attributes(
    all: &JinjaCallArgument,
    attribute: &JinjaCallArgument,
) -> Result<Vec<Value>, Error> {
    let Some(path) = attribute.optional() else { return all.items() };
    all.items()?.iter().map(|item| follow(item, &path.to_string())).collect()
}

/// `path` is such as `ports.0.name`.
fn follow(item: &Value, path: &str) -> Result<Value, Error> {
    let step = |name: &str| name.parse::<usize>().map_or_else(|_| name.into(), Value::from);
    let found = path.split('.').try_fold(item.clone(), |it, name| it.get_item(&step(name)));
    let missing = || Error::new(ErrorKind::UndefinedError, format!("an item has no {path}"));
    found.ok().filter(|it| !it.is_undefined()).ok_or_else(missing)
}

/// What a value is compared by.
pub(crate) fn folded(value: &Value, case_sensitive: &JinjaCallArgument) -> Value {
    let text = value.as_str().filter(|_| !case_sensitive.flag_or(false));
    let folded = text.map(|it| it.to_lowercase().into()).or_else(|| python::number(value));
    folded.unwrap_or_else(|| value.clone())
}

/// Each item, after what it is compared by.
fn keyed(arguments: &[Value]) -> Result<Vec<(Value, Value)>, Error> {
    let [all, case, attribute] = bind(arguments, "value case_sensitive attribute")?;
    Ok(attributes(&all, &attribute)?.iter().map(|it| folded(it, &case)).zip(all.items()?).collect())
}

fn extreme(arguments: &[Value], wanted: Ordering) -> Result<Value, Error> {
    let mut all = keyed(arguments)?.into_iter();
    let mut best = all.next().unwrap_or_default();
    for next in all {
        if python::order(&next.0, &best.0)? == wanted {
            best = next;
        }
    }
    Ok(best.1)
}

fn unique(arguments: &[Value]) -> Result<Value, Error> {
    let mut seen = BTreeSet::new();
    let first = |(key, item)| seen.insert(identity(&key)).then_some(item);
    Ok(keyed(arguments)?.into_iter().filter_map(first).collect())
}

/// The library's order of maps depends on the order of their fields, but their equality does not.
pub(crate) fn identity(value: &Value) -> Value {
    if let Ok(mut pairs) = python::pairs(value) {
        pairs.sort();
        return Value::from_pairs(pairs.iter().map(|(name, it)| (name.clone(), identity(it))));
    }
    match value.try_iter() {
        Ok(items) if value.is_tuple() => {
            Tuple::from(Vec::from_iter(items.map(|it| identity(&it)))).into()
        }
        Ok(items) if python::is_list(value) => items.map(|it| identity(&it)).collect(),
        _ => python::number(value).unwrap_or_else(|| value.clone()),
    }
}

fn sort(arguments: &[Value]) -> Result<Value, Error> {
    let [all, reverse, case, attribute] =
        bind(arguments, "value reverse case_sensitive attribute")?;
    let paths = attribute.optional().map(Value::to_string);
    let keyed = |item: Value| {
        let Some(paths) = &paths else { return Ok((vec![folded(&item, &case)].into(), item)) };
        let key =
            paths.split(',').map(|path| follow(&item, path.trim()).map(|it| folded(&it, &case)));
        Ok((key.collect::<Result<Value, _>>()?, item))
    };
    let mut pairs = all.items()?.into_iter().map(keyed).collect::<Result<Vec<_>, Error>>()?;
    python::sort(&mut pairs, reverse.flag_or(false))?;
    Ok(pairs.into_iter().map(|(_, item)| item).collect())
}

pub(crate) fn join(arguments: &[Value]) -> Result<Value, Error> {
    let [all, separator, attribute] = bind(arguments, "value d attribute")?;
    let separator = if separator.given.is_some() { separator.text()? } else { String::new() };
    let items = attributes(&all, &attribute)?;
    check_length(items.len().saturating_mul(separator.len()))?;
    Ok(items.iter().map(python::text).collect::<Result<Vec<_>, _>>()?.join(&separator).into())
}

fn batch(arguments: &[Value]) -> Result<Value, Error> {
    let [all, mut count, filler] = bind(arguments, "value linecount fill_with")?;
    // Unless it fills, Jinja2 only compares the count, so 2.0 will do.
    if let (Some(whole), None) = (count.value()?.as_i64(), filler.optional()) {
        count.given = Some(whole.into());
    }
    let size =
        Some(count.size()?).filter(|it| *it > 0).ok_or_else(|| count.expected("positive"))?;
    let mut items = all.items()?;
    if let Some(filler) = filler.optional() {
        check_length(size * size_of::<Value>())?;
        items.resize(items.len().next_multiple_of(size), filler.clone());
    }
    Ok(items.chunks(size).map(<[Value]>::to_vec).collect())
}

fn flatten(arguments: &[Value]) -> Result<Value, Error> {
    let [all, levels, skip_nulls] = bind(arguments, "value levels skip_nulls")?;
    flat(all.items()?, levels.size_or(usize::MAX)?, skip_nulls.flag_or(true)).map(Value::from)
}

pub(crate) fn flat(
    items: Vec<Value>,
    levels: usize,
    skips_nulls: bool,
) -> Result<Vec<Value>, Error> {
    let is_null = |it: &Value| it.is_none() || matches!(it.as_str(), Some("None" | "null"));
    let mut all = Vec::new();
    for item in items.into_iter().filter(|it| !(skips_nulls && is_null(it))) {
        if levels > 0 && python::is_list(&item) {
            all.extend(flat(python::items(&item)?, levels - 1, skips_nulls)?);
        } else {
            all.push(item);
        }
    }
    Ok(all)
}

fn product(arguments: &[Value]) -> Result<Value, Error> {
    let mut rows = vec![Vec::new()];
    for list in arguments {
        if list.is_kwargs() {
            return Err(invalid("product takes only lists"));
        }
        let items = python::items(list)?;
        check_length(
            rows.len().saturating_mul(items.len()).saturating_mul(size_of_val(arguments)),
        )?;
        let longer = |row: &[Value], item| [row, std::slice::from_ref(item)].concat();
        rows = rows.iter().flat_map(|row| items.iter().map(|item| longer(row, item))).collect();
    }
    Ok(rows.into_iter().map(Tuple::from).collect())
}
