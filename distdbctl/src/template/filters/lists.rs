//! Filters for lists.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use minijinja::value::Tuple;
use minijinja::{Error, ErrorKind, Value};

use crate::template::arguments::{JinjaCallArgument, bind, check_length, invalid};
use crate::template::filters::NamedJinjaFilter;
use crate::template::{python, setting};

pub(crate) const FILTERS: &[NamedJinjaFilter] = &[
    ("batch", batch),
    ("flatten", flatten),
    ("max", |arguments| extreme(arguments, Ordering::Greater)),
    ("min", |arguments| extreme(arguments, Ordering::Less)),
    ("product", product),
    ("sort", sort),
    ("unique", unique),
];

/// Returns the items of the list `all` or, if `attribute` is given, that attribute of each item.
pub(crate) fn attributes(
    all: &JinjaCallArgument,
    attribute: &JinjaCallArgument,
) -> Result<Vec<Value>, Error> {
    let Some(path) = attribute.optional() else { return all.items() };
    all.items()?.iter().map(|item| look_up_path(item, &path.to_string())).collect()
}

/// Looks up a dotted `path`, such as `ports.0.name`, in `item`.
fn look_up_path(item: &Value, path: &str) -> Result<Value, Error> {
    let missing = || Error::new(ErrorKind::UndefinedError, format!("an item has no {path}"));
    Some(at_path(item, path)).filter(|value| !value.is_undefined()).ok_or_else(missing)
}

/// Returns the value at a dotted `path` in `item`, which is undefined if any step is missing.
pub(super) fn at_path(item: &Value, path: &str) -> Value {
    let step = |name: &str| name.parse::<usize>().map_or_else(|_| name.into(), Value::from);
    let found = path.split('.').try_fold(item.clone(), |parent, name| parent.get_item(&step(name)));
    found.unwrap_or_default()
}

/// Returns the key by which `value` is compared: text in lower case unless `case_sensitive`, and a
/// boolean as a number.
fn folded(value: &Value, case_sensitive: &JinjaCallArgument) -> Value {
    let text = value.as_str().filter(|_| !case_sensitive.flag_or(false));
    let folded = text.map(|text| text.to_lowercase().into()).or_else(|| python::number(value));
    folded.unwrap_or_else(|| value.clone())
}

/// Returns the keys by which `values` are put in order, in which settings count as numbers.
pub(crate) fn order_keys(values: Vec<Value>, case_sensitive: &JinjaCallArgument) -> Vec<Value> {
    setting::operands(values).iter().map(|value| folded(value, case_sensitive)).collect()
}

fn extreme(arguments: &[Value], wanted: Ordering) -> Result<Value, Error> {
    let [all, case, attribute] = bind(arguments, "value case_sensitive attribute")?;
    let mut all = order_keys(attributes(&all, &attribute)?, &case).into_iter().zip(all.items()?);
    let mut best = all.next().unwrap_or_default();
    for next in all {
        if python::order(&next.0, &best.0)? == wanted {
            best = next;
        }
    }
    Ok(best.1)
}

fn unique(arguments: &[Value]) -> Result<Value, Error> {
    let [all, case, attribute] = bind(arguments, "value case_sensitive attribute")?;
    let mut seen = BTreeSet::new();
    let first = |(key, item)| seen.insert(identity(&folded(&key, &case))).then_some(item);
    Ok(attributes(&all, &attribute)?.into_iter().zip(all.items()?).filter_map(first).collect())
}

/// Normalizes `value`, so that a `BTreeSet` recognizes equal values as duplicates. This sorts the
/// fields of maps, because MiniJinja's `Ord` distinguishes equal maps whose fields are in a
/// different order.
pub(crate) fn identity(value: &Value) -> Value {
    if let Ok(mut pairs) = python::pairs(value) {
        pairs.sort();
        return Value::from_pairs(
            pairs.iter().map(|(name, field)| (name.clone(), identity(field))),
        );
    }
    match value.try_iter() {
        Ok(items) if value.is_tuple() => {
            Tuple::from(Vec::from_iter(items.map(|item| identity(&item)))).into()
        }
        Ok(items) if python::is_list(value) => items.map(|item| identity(&item)).collect(),
        _ => python::number(value).unwrap_or_else(|| value.clone()),
    }
}

fn sort(arguments: &[Value]) -> Result<Value, Error> {
    let [all, reverse, case, attribute] =
        bind(arguments, "value reverse case_sensitive attribute")?;
    let items = all.items()?;
    let column = |path: &str| items.iter().map(|item| look_up_path(item, path.trim())).collect();
    let columns = match attribute.optional() {
        Some(paths) => paths.to_string().split(',').map(column).collect::<Result<_, _>>()?,
        None => vec![items.clone()],
    };
    let columns = Vec::from_iter(columns.into_iter().map(|column| order_keys(column, &case)));
    let keys = (0..items.len()).map(|at| columns.iter().map(|keys| keys[at].clone()).collect());
    let mut pairs = Vec::from_iter(keys.zip(items));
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
    // Convert a batch size such as `2.0` to an integer, but only without `fill_with`. Jinja2's
    // `batch` accepts a float only in that case.
    if let (Some(whole), None) = (count.value()?.as_i64(), filler.optional()) {
        count.given = Some(whole.into());
    }
    let size =
        Some(count.size()?).filter(|size| *size > 0).ok_or_else(|| count.expected("positive"))?;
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
    let is_null = |item: &Value| item.is_none() || matches!(item.as_str(), Some("None" | "null"));
    let mut all = Vec::new();
    for item in items.into_iter().filter(|item| !(skips_nulls && is_null(item))) {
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
