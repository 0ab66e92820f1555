//! Keeps a template from building a value so deep that iterating or freeing it overflows the stack.
//!
//! - Whatever wraps values in a new list, tuple or map calls [`check`].
//! - A lazy list hides the values that it refers to, so [`eager`] replaces it. Only sums stay lazy,
//!   because MiniJinja limits their depth.
//! - A namespace or `loop` can grow after the value around it was checked. So [`check_held`] limits
//!   how often one is put into another value.

use std::collections::VecDeque;

use minijinja::tests::is_sameas;
use minijinja::value::{ValueKind, ValueOrKwargs};
use minijinja::{Error, State, Value};

use crate::formats::tree::DEPTH_MAX;
use crate::template::arguments::{ITEMS_MAX, check_count, invalid};
use crate::template::{prefix_map, python, range};

/// The steps that a namespace or `loop` inside another value costs. The limit on steps then allows
/// a chain of 500, which fits into the stack even if each link is a lazy sum.
const HELD_STEPS: u64 = 10_000;

/// The steps that the check of a value must take for [`CheckedValues`] to keep the result.
const REMEMBERED_STEPS_MIN: u64 = 100;

/// The most entries of [`CheckedValues`]. Each keeps its value from being freed.
const REMEMBERED_MAX: usize = 16;

/// The latest large values that were put into others, each with its number of levels. With these,
/// a loop can put a long list into a map in each iteration at a constant cost.
#[derive(Default)]
struct CheckedValues(VecDeque<(Value, usize)>);

impl CheckedValues {
    fn levels_of(&self, value: &Value) -> Option<usize> {
        self.0.iter().find(|(known, _)| is_sameas(known, value)).map(|(_, levels)| *levels)
    }

    fn remember(&mut self, value: &Value, levels: usize) {
        self.0.push_front((value.clone(), levels));
        self.0.truncate(REMEMBERED_MAX);
    }
}

/// Returns the newly built `value`, or fails if it is nested too deeply.
pub(super) fn check(state: &mut State<'_, '_>, value: Value) -> Result<Value, Error> {
    check_parts(state, &value, 0).map(|_| value)
}

/// Returns how many levels of lists and maps `value` has, or `None` if that may change.
fn check_parts(
    state: &mut State<'_, '_>,
    value: &Value,
    depth: usize,
) -> Result<Option<usize>, Error> {
    let is_container = python::is_list(value) || python::is_map(value);
    if !is_container || prefix_map::as_list(value).is_some() || range::is_range(value) {
        return Ok(Some(0));
    }
    let known = state.get_extension::<CheckedValues>().and_then(|all| all.levels_of(value));
    if let Some(levels) = known {
        return check_depth(depth + levels - 1).map(|()| known);
    }
    check_depth(depth)?;
    let steps_taken = |state: &State<'_, '_>| state.fuel_levels().map_or(0, |(taken, _)| taken);
    let start = steps_taken(state);
    let mut levels = (python::is_list(value) || python::is_dict(value)).then_some(1);
    for item in value.try_iter()?.checked() {
        state.consume_fuel(1)?;
        let item = item?;
        let field = if python::is_map(value) { Some(value.get_item(&item)?) } else { None };
        for part in [item].iter().chain(&field) {
            check_held(state, part)?;
            let inner = check_parts(state, part, depth + 1)?;
            levels = levels.zip(inner).map(|(levels, inner)| levels.max(inner + 1));
        }
    }
    let is_large_part = depth == 1 && steps_taken(state) - start >= REMEMBERED_STEPS_MIN;
    if let Some(levels) = levels.filter(|_| is_large_part) {
        state.get_or_insert_extension_with(CheckedValues::default).remember(value, levels);
    }
    Ok(levels)
}

pub(super) fn check_depth(depth: usize) -> Result<(), Error> {
    if depth > DEPTH_MAX { Err(invalid("the value is nested too deeply")) } else { Ok(()) }
}

/// Charges [`HELD_STEPS`] if `part`, which is inside another value, is a namespace or `loop`.
pub(super) fn check_held(state: &State<'_, '_>, part: &Value) -> Result<(), Error> {
    if !matches!(python::type_name(part), Some("Loop" | "Namespace")) {
        return Ok(());
    }
    state.consume_fuel(HELD_STEPS).map_err(|_| {
        invalid("namespaces or `loop` inside other values take too many steps; use maps")
    })
}

/// Converts a lazy list into a plain one, and leaves other values unchanged.
pub(super) fn eager(value: Value) -> Result<Value, Error> {
    if value.kind() == ValueKind::Iterable { copied(&value) } else { Ok(value) }
}

/// Copies a list or map into a plain one, which holds nothing but its items.
pub(super) fn copied(value: &Value) -> Result<Value, Error> {
    if python::is_map(value) {
        return Ok(Value::from_pairs(python::pairs(value)?));
    }
    let items = value.try_iter()?.checked().take(ITEMS_MAX + 1).collect::<Result<Vec<_>, _>>()?;
    check_count(items.len()).map(|()| items.into())
}

/// Returns `items`, which are the fields of `map`. They stay lazy unless `map` can change.
pub(super) fn items_of(
    state: &mut State<'_, '_>,
    map: &Value,
    items: Value,
) -> Result<Value, Error> {
    if python::is_dict(map) { Ok(items) } else { check(state, eager(items)?) }
}

/// The function `namespace`.
pub(super) fn namespace(
    state: &mut State<'_, '_>,
    fields: Option<ValueOrKwargs>,
) -> Result<Value, Error> {
    check(state, minijinja::functions::namespace(fields)?)
}
