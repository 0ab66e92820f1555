//! Filters for maps.

use minijinja::value::{Rest, ValueOrKwargs};
use minijinja::{Error, State, Value};

use crate::template::arguments::{self, bind, invalid};
use crate::template::filters::{NamedJinjaFilter, lists};
use crate::template::nesting;
use crate::template::python::{self, is_list, is_map};

pub(crate) const FILTERS: &[NamedJinjaFilter] = &[
    ("combine", combine),
    ("dict2items", dict2items),
    ("dictsort", dictsort),
    ("items2dict", items2dict),
];

/// The function `dict`. Unlike MiniJinja's version, it also accepts a list of pairs.
pub(crate) fn dict(
    state: &mut State<'_, '_>,
    arguments: Rest<ValueOrKwargs>,
) -> Result<Value, Error> {
    let mut pairs = Vec::new();
    for argument in arguments.into_values() {
        if argument.is_kwargs() {
            nesting::check(state, argument.clone())?;
        }
        if is_map(&argument) {
            pairs.extend(python::pairs(&argument)?);
            continue;
        }
        for item in python::items(&python::defined(state, &argument)?)? {
            let pair = <[Value; 2]>::try_from(python::items(&item)?);
            pairs.push(pair.map_err(|_| invalid("dict takes a map or a list of pairs"))?.into());
        }
    }
    Ok(Value::from_pairs(pairs))
}

fn dictsort(arguments: &[Value]) -> Result<Value, Error> {
    let [map, case, by, reverse] = bind(arguments, "value case_sensitive by reverse")?;
    let is_by_key = match by.string_or("key")? {
        "key" => true,
        "value" => false,
        _ => return Err(by.expected("key or value")),
    };
    let pairs = map.pairs()?;
    let keys = pairs.iter().map(|(name, field)| if is_by_key { name } else { field }.clone());
    let keys = lists::order_keys(keys.collect(), &case);
    let mut pairs = Vec::from_iter(keys.into_iter().zip(pairs.into_iter().map(Value::from)));
    python::sort(&mut pairs, reverse.flag_or(false))?;
    Ok(pairs.into_iter().map(|(_, pair)| pair).collect())
}

fn dict2items(arguments: &[Value]) -> Result<Value, Error> {
    let [map, key, value] = bind(arguments, "value key_name value_name")?;
    let key = key.string_or("key")?;
    let value = value.string_or("value")?;
    Ok(map
        .pairs()?
        .into_iter()
        .map(|pair| Value::from_pairs([(key, pair.0), (value, pair.1)]))
        .collect())
}

fn items2dict(arguments: &[Value]) -> Result<Value, Error> {
    let [list, key, value] = bind(arguments, "value key_name value_name")?;
    let key = key.string_or("key")?;
    let value = value.string_or("value")?;
    let field = |item: &Value, name| {
        let found = item.get_attr(name).ok().filter(|value| !value.is_undefined());
        found.ok_or_else(|| invalid(format!("an item has no {name}")))
    };
    if !is_list(list.value()?) {
        return Err(list.expected("a list"));
    }
    let pair = |item: &Value| Ok((field(item, key)?, field(item, value)?));
    list.items()?.iter().map(pair).collect::<Result<Vec<_>, _>>().map(Value::from_pairs)
}

fn combine(arguments: &[Value]) -> Result<Value, Error> {
    let (maps, named) = arguments::split(arguments);
    let [recursive, list_merge] = bind(named, "recursive list_merge")?;
    let for_lists = list_merge.string_or("replace")?;
    if !["replace", "keep", "append", "prepend"].contains(&for_lists) {
        return Err(list_merge.expected("replace, keep, append or prepend"));
    }
    let empty = Value::from_pairs(None::<(Value, Value)>);
    let maps = lists::flat(maps.to_vec(), 1, true)?;
    maps.iter().try_rfold(empty, |new, old| merge(old, &new, recursive.flag_or(false), for_lists))
}

fn merge(old: &Value, new: &Value, is_recursive: bool, for_lists: &str) -> Result<Value, Error> {
    // As in Ansible, merging a map with an equal one changes nothing. Even with
    // `list_merge="append"`, its lists are not doubled.
    if old == new {
        return Ok(new.clone());
    }
    let mut pairs = python::pairs(old)?;
    for (name, new) in python::pairs(new)? {
        let old = old.get_item(&name)?;
        let merged = match (is_list(&old) && is_list(&new), for_lists) {
            (true, "keep") => old,
            (true, "append") => old.try_iter()?.chain(new.try_iter()?).collect(),
            (true, "prepend") => new.try_iter()?.chain(old.try_iter()?).collect(),
            _ if is_recursive && is_map(&old) && is_map(&new) => {
                merge(&old, &new, true, for_lists)?
            }
            _ => new,
        };
        pairs.push((name, merged));
    }
    Ok(Value::from_pairs(pairs))
}
