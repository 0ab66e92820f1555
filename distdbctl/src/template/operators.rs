//! The operators that MiniJinja evaluates differently from Python, reimplemented as filters and
//! tests.

use std::cmp::Ordering;

use minijinja::value::ValueKind;
use minijinja::{Environment, Error, State, Value};

use crate::template::arguments::{check_count, check_length, invalid};
use crate::template::filters::markup;
use crate::template::python::{self, defined, text};
use crate::template::{methods, nesting, prefix_map, range, setting};

/// The cache slot to put into an `ApplyFilter` or `PerformTest` instruction so that MiniJinja looks
/// up the filter or test by name each time.
pub(super) const UNCACHED: u8 = !0;

// The names of the internal filters. They are not identifiers, so no template can call them.
pub(super) const ARGUMENTS: &str = "(arguments)";
pub(super) const CHAIN: &str = "<<";
pub(super) const CHAIN_IN: &str = "(in<)";
pub(super) const CHAIN_EQUAL: &str = "(==<)";
pub(super) const CHAINED: &str = "(chained)";
pub(super) const CONCAT: &str = "~";
pub(super) const EAGER: &str = "(eager)";
pub(super) const EQUAL: &str = "==";
pub(super) const FIELD: &str = "(field)";
pub(super) const HELD: &str = "(held)";
pub(super) const IN: &str = "(in)";
pub(super) const INDEX: &str = "[]";
pub(super) const ITERABLE: &str = "(for)";
pub(super) const LIKE: &str = "(like)";
pub(super) const MAP: &str = "{}";
pub(super) const NESTED: &str = "(nested)";
pub(super) const OPERAND: &str = "(operand)";
pub(super) const OR: &str = "(or)";
pub(super) const POWER: &str = "**";
pub(super) const PRODUCT: &str = "*";
pub(super) const REMAINDER: &str = "%";
pub(super) const SKIPPED: &str = "(skipped)";
pub(super) const SLICE: &str = "[:]";
pub(super) const SUM: &str = "+";
pub(super) const TRUTH: &str = "(truth)";
pub(super) const UNEQUAL: &str = "!=";

pub(super) fn add(to: &mut Environment<'_>) {
    let relations = [
        ("< lt lessthan", Ordering::is_lt as fn(Ordering) -> bool),
        ("<= le", Ordering::is_le),
        ("> gt greaterthan", Ordering::is_gt),
        (">= ge", Ordering::is_ge),
    ];
    for (names, holds) in relations {
        for name in names.split(' ') {
            to.add_test(name, move |state: &State<'_, '_>, left: &Value, right: &Value| {
                order(state, left, right).map(holds)
            });
        }
    }
    // This filter gets the operands of `a < b` in a chain such as `a < b < c`. It returns their
    // order as -1, 0 or 1, and also `b`, which the next comparison needs as its left operand.
    to.add_filter(CHAIN, |state: &State<'_, '_>, left: &Value, right: &Value| {
        order(state, left, right).map(|order| vec![Value::from(order as i8), right.clone()])
    });
    to.add_filter(IN, |state: &State<'_, '_>, item: &Value, all: &Value| {
        is_in(state, &defined(state, item)?, all)
    });
    // This filter evaluates `a in b` in a chain such as `a in b == c`. It returns the result, and
    // also `b`, which the next comparison needs as its left operand.
    to.add_filter(CHAIN_IN, |state: &State<'_, '_>, item: &Value, all: &Value| {
        is_in(state, &defined(state, item)?, all)
            .map(|is_found| vec![Value::from(is_found), all.clone()])
    });
    to.add_test("in", is_in);
    to.add_test("contains", |state: &State<'_, '_>, all: &Value, item: &Value| {
        is_in(state, item, all)
    });
    add_equality(to);
    to.add_filter(TRUTH, setting::is_true);
    to.add_filter(OPERAND, setting::operand);
    to.add_filter(OR, setting::or);
    to.add_filter(CHAINED, chained);
    // This filter gets a list of a method's object and its arguments, and checks the arguments.
    to.add_filter(ARGUMENTS, |state: &State<'_, '_>, all: Value| {
        python::check_size(state, &all.try_iter()?.skip(1).collect()).map(|()| all)
    });
    to.add_filter(NESTED, nesting::check);
    to.add_filter(EAGER, nesting::eager);
    to.add_filter(HELD, nesting::check_held);
    to.add_filter(CONCAT, concat);
    to.add_filter(FIELD, methods::check_field);
    // This internal filter is applied to the subject of each `for` loop. It turns a string into a
    // list of characters, because MiniJinja can't compute `loop.last` for a string.
    to.add_filter(ITERABLE, |all: &Value| {
        if all.as_str().is_some() {
            python::items(all).map(Value::from)
        } else {
            python::iterable(all)
        }
    });
    to.add_filter(REMAINDER, remainder);
    to.add_filter(SLICE, check_slice);
    to.add_filter(LIKE, |origin: &Value, result: Value| {
        if range::is_range(origin) { range::of(&result) } else { markup::like(origin, result) }
    });
    to.add_filter(SKIPPED, |_: &Value| -> Result<Value, Error> {
        Err(invalid("`loop` would count an item that this if skips; filter the list first"))
    });
    to.add_filter(SUM, check_sum);
    to.add_filter(PRODUCT, check_product);
    to.add_filter(POWER, check_power);
    to.add_filter(MAP, build_map);
    to.add_filter(INDEX, check_item);
}

/// Adds `==` and `!=`, for which an undefined operand is an error, and the tests such as `equalto`,
/// for which it matches no value.
fn add_equality(to: &mut Environment<'_>) {
    let strict = |state: &State<'_, '_>, left: &Value, right: &Value| {
        for operand in [left, right].into_iter().filter(|operand| operand.is_undefined()) {
            defined(state, operand)?;
        }
        is_equal(state, left, right)
    };
    for (filter, tests, wanted) in [(EQUAL, "== eq equalto", true), (UNEQUAL, "!= ne", false)] {
        to.add_filter(filter, move |state: &State<'_, '_>, left: &Value, right: &Value| {
            strict(state, left, right).map(|is_equal| is_equal == wanted)
        });
        for name in tests.split(' ') {
            to.add_test(name, move |state: &State<'_, '_>, left: &Value, right: &Value| {
                is_equal(state, left, right).map(|is_equal| is_equal == wanted)
            });
        }
    }
    // This filter evaluates `a == b` in a chain such as `a == b == c`, and also returns `b`.
    to.add_filter(CHAIN_EQUAL, move |state: &State<'_, '_>, left: &Value, right: &Value| {
        strict(state, left, right).map(|is_equal| vec![Value::from(is_equal), right.clone()])
    });
}

fn is_equal(state: &State<'_, '_>, left: &Value, right: &Value) -> Result<bool, Error> {
    if left.as_object().is_some() && right.as_object().is_some() {
        if left.len().zip(right.len()).is_some_and(|(left, right)| left != right) {
            return Ok(false);
        }
        python::check_size(state, left)?;
    }
    Ok(left == right || setting::are_equivalent(left, right))
}

/// Replaces an undefined value with an empty map before a lookup. As in Ansible, `a.b.c` is then
/// undefined if `a` has no `b`, so that `default` and `is defined` can handle it.
pub(super) fn chained(value: Value) -> Value {
    if value.is_undefined() { Value::from_pairs(None::<(Value, Value)>) } else { value }
}

/// Checks an indexing operation `a[b]` at run time; `all` is `a`, and `index` is `b`. Fails where
/// Jinja2 and MiniJinja would disagree, as for a float index into a list.
///
/// Returns the operands in reverse order, so that MiniJinja can push them back onto its stack.
fn check_item(
    state: &mut State<'_, '_>,
    all: Value,
    index: Value,
    purpose: Option<&str>,
) -> Result<Vec<Value>, Error> {
    let all = match (check_index(state, &all, &index), index.as_str()) {
        (Ok(()), _) => all,
        (Err(error), Some(name)) => methods::stand_in(state, &all, name, purpose).ok_or(error)?,
        (Err(error), None) => return Err(error),
    };
    Ok(vec![index, all])
}

/// Checks a template's slice `a[start:end:step]` at run time; `all` is `a`. Fails if Python would
/// refuse the slice. Returns the values to push back onto MiniJinja's stack.
fn check_slice(all: Value, start: Value, end: Value, step: Value) -> Result<Vec<Value>, Error> {
    if all.is_none() || all.is_undefined() {
        return Err(invalid(format!("a value that is {} can't be sliced", all.kind())));
    }
    if [&start, &end, &step].into_iter().any(|bound| python::as_float(bound).is_some()) {
        return Err(invalid("a slice takes integers; divide with //"));
    }
    // Return the operands in reverse order, and an extra copy of `all`. After the slicing, the
    // filter `LIKE` uses that copy to mark the result as safe for HTML if `all` is.
    Ok(vec![step, end, start, range::listed(&all)?, all])
}

/// Checks a template's `left + right` at run time. Returns the values to push back onto MiniJinja's
/// stack.
///
/// If one operand is marked as safe for HTML, Jinja2 escapes the other, even with autoescaping off.
/// That is surprising, so the sum is refused if the escaping would change any text.
fn check_sum(state: &State<'_, '_>, left: Value, right: Value) -> Result<Vec<Value>, Error> {
    if setting::number(&left).and(setting::number(&right)).is_some() {
        return Err(invalid("+ may join two settings or add them; use ~, or the filter int"));
    }
    let [left, right] = setting::operands([left, right]);
    if *state.auto_escape() == minijinja::AutoEscape::None && left.kind() == right.kind() {
        markup::check_added(&left, std::slice::from_ref(&right))?;
        markup::check_added(&right, std::slice::from_ref(&left))?;
    }
    // If an operand is marked as safe for HTML, the sum must be too. So return an extra copy of
    // that operand, from which the filter `LIKE` takes the mark after the addition.
    let markup = [&left, &right].into_iter().find(|operand| operand.is_safe()).cloned();
    if left.as_object().is_some() {
        check_count(left.len().unwrap_or(0) + right.len().unwrap_or(0))?;
    }
    // A lazy sum refers to its operands, so sums of empty sums could grow without having any items.
    let plain = |operand: Value| {
        let is_empty_sum = operand.kind() == ValueKind::Iterable && operand.len() == Some(0);
        if is_empty_sum { Vec::<Value>::new().into() } else { operand }
    };
    Ok(vec![plain(right), plain(left), markup.into()])
}

/// Checks a template's `left * right` at run time. Like Python, it refuses to multiply a string or
/// list by a float. Unlike Python, it refuses to repeat numeric text, as in `"4" * 3600`.
///
/// Returns the operands in reverse order, so that MiniJinja can push them back onto its stack.
fn check_product(left: &Value, right: &Value) -> Result<Vec<Value>, Error> {
    let both = vec![setting::operand(right), setting::operand(left)];
    let is_numeric =
        |text: &str| text.contains(char::is_numeric) && setting::spelled_number(text).is_some();
    if both.iter().filter_map(Value::as_str).any(is_numeric) {
        return Err(invalid("numeric text is not repeated; use the filter int, or .zfill()"));
    }
    if both.iter().any(|operand| python::as_float(operand).is_some())
        && both.iter().any(|operand| operand.len().is_some())
    {
        return Err(invalid("a string or a list is repeated only by an integer; divide with //"));
    }
    let times = both.iter().find_map(Value::as_usize).unwrap_or(0);
    for operand in &both {
        match operand.as_str() {
            Some(text) => check_length(text.len().saturating_mul(times))?,
            None => check_count(operand.len().unwrap_or(0).saturating_mul(times))?,
        }
    }
    Ok(both)
}

pub(super) fn check_index(state: &State<'_, '_>, all: &Value, index: &Value) -> Result<(), Error> {
    python::check_size(state, index)?;
    if python::as_float(index).is_some()
        && !python::is_map(all)
        && !all.get_item(index)?.is_undefined()
    {
        return Err(invalid("an index must be an integer; divide with //"));
    }
    let is_method = index.as_str().is_some_and(methods::is_map_method) && python::is_dict(all);
    if is_method && all.get_item(index)?.is_undefined() {
        return Err(invalid(format!(
            "the map has no field {index}, only such a method; use .get()"
        )));
    }
    Ok(())
}

fn check_power(power: Value) -> Result<Value, Error> {
    if python::as_float(&power).is_some_and(|float| !float.is_finite()) {
        return Err(invalid("the power is out of range"));
    }
    Ok(power)
}

/// Builds the map `{a: b, c: d}` from the list `[a, b, c, d]`.
fn build_map(state: &mut State<'_, '_>, parts: &Value) -> Result<Value, Error> {
    let parts = python::items(parts)?;
    for name in parts.iter().step_by(2) {
        if name.as_object().is_some() && !name.is_tuple() {
            return Err(invalid("a list or a map can't be the name of a field"));
        }
        python::check_size(state, name)?;
    }
    let pairs = parts.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone()));
    nesting::check(state, Value::from_pairs(pairs))
}

fn order(state: &State<'_, '_>, left: &Value, right: &Value) -> Result<Ordering, Error> {
    let [left, right] = setting::operands([defined(state, left)?, defined(state, right)?]);
    python::order(&left, &right)
}

fn is_in(state: &State<'_, '_>, item: &Value, all: &Value) -> Result<bool, Error> {
    let is_text = item.as_str().is_some() && all.as_str().is_some();
    let is_name = python::is_map(all) && (item.as_object().is_none() || item.is_tuple());
    if !(is_text || is_name || python::is_list(all) || all.is_undefined()) {
        return Err(invalid(format!("a {} can't be looked for in a {}", item.kind(), all.kind())));
    }
    if let Some(is_found) = range::contains(all, item).or_else(|| prefix_map::contains(all, item)) {
        return Ok(is_found);
    }
    if item.as_object().is_some() && python::is_list(all) {
        for candidate in all.try_iter()? {
            state.consume_fuel(1)?;
            if is_equal(state, item, &candidate)? {
                return Ok(true);
            }
        }
        return Ok(false);
    }
    python::check_size(state, item)?;
    let is_equivalent = |candidate| setting::are_equivalent(item, &candidate);
    Ok(minijinja::tests::is_in(state, item, all)?
        || python::is_list(all) && all.try_iter()?.any(is_equivalent))
}

fn concat(state: &mut State<'_, '_>, left: &Value, right: &Value) -> Result<Value, Error> {
    let is_markup =
        *state.auto_escape() != minijinja::AutoEscape::None && (left.is_safe() || right.is_safe());
    if is_markup {
        return Ok(Value::from_safe_string(
            state.format(left.clone())? + &state.format(right.clone())?,
        ));
    }
    let whole = text(&defined(state, left)?)? + &text(&defined(state, right)?)?;
    check_length(whole.len()).map(|()| whole.into())
}

/// The operator `%`. With a string on its left, it formats the values on its right, as in Python.
fn remainder(state: &mut State<'_, '_>, left: &Value, right: &Value) -> Result<Value, Error> {
    let left = defined(state, left)?;
    let right = defined(state, right)?;
    if left.as_str().is_some() && setting::number(&left).is_none() {
        let values = if right.is_tuple() { python::items(&right)? } else { vec![right] };
        return state.apply_filter("format", &[vec![left], values].concat());
    }
    modulo(&left, &right)
}

/// Computes `left % right` as Python does: the result has the sign of the divisor.
pub(super) fn modulo(left: &Value, right: &Value) -> Result<Value, Error> {
    let number = |value| python::number(&setting::operand(value));
    let (Some(left), Some(right)) = (number(left), number(right)) else {
        return Err(invalid("only numbers can be divided; to convert a value, use the filter int"));
    };
    if !right.is_true() {
        return Err(invalid("division by zero"));
    }
    if left.is_integer() && right.is_integer() {
        let left = i128::try_from(left)?;
        let right = i128::try_from(right)?;
        let rest = left.wrapping_rem(right);
        return Ok(Value::from(if rest.signum() == -right.signum() { rest + right } else { rest }));
    }
    let left = f64::try_from(left)?;
    let right = f64::try_from(right)?;
    let rest = left % right;
    Ok(Value::from(if rest * right.signum() < 0.0 { rest + right } else { rest.copysign(right) }))
}
