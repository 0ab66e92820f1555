//! The map that the function `keys` returns, and the lists of its names and values.
//!
//! MiniJinja charges a step for each entry of an ordinary map or list whenever a call returns one,
//! even if the call has built nothing. It does not charge for the types of this module, so a loop
//! can get the same map or list in every iteration at a constant cost.

use std::sync::Arc;

use minijinja::Value;
use minijinja::value::{DynObject, Enumerator, Object, ObjectRepr};

/// The result of the template function `keys(prefix)`: a map from each key, without the prefix, to
/// its value.
#[derive(Debug)]
struct PrefixMap {
    entries: DynObject,
    names: Value,
    values: Value,
}

/// The names or the values of a [`PrefixMap`].
#[derive(Debug)]
struct PrefixList {
    items: Vec<Value>,
    /// The map whose keys this list holds; `None` for a list of values. With it, `x in list` is a
    /// map lookup instead of a linear search.
    entries: Option<DynObject>,
}

pub(super) fn of(pairs: Vec<(Value, Value)>) -> Value {
    let (names, values) = pairs.iter().cloned().unzip();
    let entries = Value::from_pairs(pairs).as_object().expect("a map is an object").clone();
    let names = Value::from_object(PrefixList { items: names, entries: Some(entries.clone()) });
    let values = Value::from_object(PrefixList { items: values, entries: None });
    Value::from_object(PrefixMap { entries, names, values })
}

/// Evaluates `map.keys()` if `map` is a result of the template function `keys`. Returns `None` for
/// any other value.
pub(super) fn names(map: &Value) -> Option<Value> {
    map.downcast_object_ref::<PrefixMap>().map(|map| map.names.clone())
}

/// Evaluates `map.values()` if `map` is a result of the template function `keys`. Returns `None`
/// for any other value.
pub(super) fn values(map: &Value) -> Option<Value> {
    map.downcast_object_ref::<PrefixMap>().map(|map| map.values.clone())
}

/// Evaluates `value | list` without copying, if `value` is a result of the template function
/// `keys`, or the list of its names or values. Returns `None` for any other value.
pub(super) fn as_list(value: &Value) -> Option<Value> {
    let is_list = value.downcast_object_ref::<PrefixList>().is_some();
    if is_list { Some(value.clone()) } else { names(value) }
}

/// A fast path for `item in list`, where `list` is the result of `keys(prefix).keys()` in a
/// template. Returns `None` for any other list.
pub(super) fn contains(list: &Value, item: &Value) -> Option<bool> {
    let entries = list.downcast_object_ref::<PrefixList>()?.entries.as_ref()?;
    Some(item.as_str().is_some() && entries.get_value(item).is_some())
}

impl Object for PrefixMap {
    fn get_value(self: &Arc<Self>, name: &Value) -> Option<Value> {
        self.entries.get_value(name)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        self.entries.enumerate()
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        self.entries.enumerator_len()
    }
}

impl Object for PrefixList {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, index: &Value) -> Option<Value> {
        self.items.get(index.as_usize()?).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(self.items.len())
    }
}
