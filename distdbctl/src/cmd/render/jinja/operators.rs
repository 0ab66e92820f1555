//! The operators that the library evaluates differently from Python, as filters and tests.

use std::cmp::Ordering;

use minijinja::{Environment, Error, State, Value};

use crate::cmd::render::jinja::arguments::{check_length, invalid};
use crate::cmd::render::jinja::python::{self, defined, text};

// No template can write these as the name of a filter.
pub(super) const CHAIN: &str = "<<";
pub(super) const CONCAT: &str = "~";
pub(super) const IN: &str = "(in)";
pub(super) const ITERABLE: &str = "(for)";
pub(super) const REMAINDER: &str = "%";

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
    // It returns the operands, to be unpacked onto the stack again.
    to.add_filter(CHAIN, |state: &State<'_, '_>, left: &Value, right: &Value| {
        order(state, left, right).map(|_| vec![right.clone(), left.clone()])
    });
    to.add_filter(IN, |state: &State<'_, '_>, item: &Value, all: &Value| {
        is_in(state, &defined(state, item)?, all)
    });
    to.add_test("in", is_in);
    to.add_test("contains", |state: &State<'_, '_>, all: &Value, item: &Value| {
        is_in(state, item, all)
    });
    to.add_filter(CONCAT, concat);
    to.add_filter(ITERABLE, python::iterable);
    to.add_filter(REMAINDER, remainder);
}

fn order(state: &State<'_, '_>, left: &Value, right: &Value) -> Result<Ordering, Error> {
    python::order(&defined(state, left)?, &defined(state, right)?)
}

fn is_in(state: &State<'_, '_>, item: &Value, all: &Value) -> Result<bool, Error> {
    let is_text = item.as_str().is_some() && all.as_str().is_some();
    if !(is_text || python::is_list(all) || python::is_map(all) || all.is_undefined()) {
        return Err(invalid(format!("a {} can't be looked for in a {}", item.kind(), all.kind())));
    }
    minijinja::tests::is_in(state, item, all)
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

/// With a string on its left, it formats.
fn remainder(state: &mut State<'_, '_>, left: &Value, right: &Value) -> Result<Value, Error> {
    let (left, right) = (defined(state, left)?, defined(state, right)?);
    if left.as_str().is_some() {
        let values = if right.is_tuple() { python::items(&right)? } else { vec![right] };
        return state.apply_filter("format", &[vec![left], values].concat());
    }
    modulo(&left, &right)
}

/// The result has the sign of the divisor.
pub(super) fn modulo(left: &Value, right: &Value) -> Result<Value, Error> {
    let (Some(left), Some(right)) = (python::number(left), python::number(right)) else {
        return Err(invalid("only numbers can be divided; to convert a value, use the filter int"));
    };
    if !right.is_true() {
        return Err(invalid("division by zero"));
    }
    if left.is_integer() && right.is_integer() {
        let (left, right) = (i128::try_from(left)?, i128::try_from(right)?);
        let rest = left.wrapping_rem(right);
        return Ok(Value::from(if rest.signum() == -right.signum() { rest + right } else { rest }));
    }
    let (left, right) = (f64::try_from(left)?, f64::try_from(right)?);
    let rest = left % right;
    Ok(Value::from(if rest * right.signum() < 0.0 { rest + right } else { rest.copysign(right) }))
}
