//! The function `range`. As in Python, its result can be iterated, indexed and sliced, but is not a
//! list: it is never equal to a list, and can't be added to one.

use std::sync::Arc;

use minijinja::value::{Enumerator, Object, ObjectRepr, Rest};
use minijinja::{Error, Value};

use crate::template::arguments::invalid;
use crate::template::setting;

/// The value that the template function `range` returns.
///
/// Invariant: the fields are normalized, so two ranges that yield the same numbers have identical
/// fields. Such ranges must be equal, and MiniJinja compares them by their printed form.
#[derive(Debug)]
struct PythonRange {
    start: isize,
    step: isize,
    count: usize,
}

pub(super) fn range(arguments: Rest<Value>) -> Result<Value, Error> {
    let integer = |argument: &Value| {
        let argument = setting::operand(argument);
        if argument.is_number() && !argument.is_integer() {
            return Err(invalid("range takes integers; divide with //, or use the filter int"));
        }
        isize::try_from(argument)
    };
    let (start, end, step) = match *arguments.iter().map(integer).collect::<Result<Vec<_>, _>>()? {
        [end] => (0, end, None),
        [start, end] => (start, end, None),
        [start, end, step] => (start, end, Some(step)),
        _ => return Err(invalid("range takes one to three arguments")),
    };
    of(&minijinja::functions::range(start, Some(end), step)?)
}

/// Converts a sequence of evenly spaced integers into a template value that behaves like Python's
/// `range` object.
pub(super) fn of(numbers: &Value) -> Result<Value, Error> {
    let all = numbers.try_iter()?;
    let count = numbers.len().unwrap_or_else(|| all.count());
    let mut numbers = numbers.try_iter()?.map(isize::try_from);
    let start = numbers.next().transpose()?.unwrap_or(0);
    let step = numbers.next().transpose()?.map_or(1, |second| second.wrapping_sub(start));
    Ok(Value::from_object(PythonRange { start, step, count }))
}

pub(super) fn is_range(value: &Value) -> bool {
    value.downcast_object_ref::<PythonRange>().is_some()
}

/// Converts a template's `range(...)` value into a list, and leaves other values unchanged. Some
/// operations that Python allows on a range, such as slicing, need a list in MiniJinja.
pub(super) fn listed(value: &Value) -> Result<Value, Error> {
    Ok(if is_range(value) { value.try_iter()?.collect() } else { value.clone() })
}

pub(super) fn contains(range: &Value, item: &Value) -> Option<bool> {
    let range = range.downcast_object_ref::<PythonRange>()?;
    let start = range.start as i128;
    let step = range.step as i128;
    let number = setting::operand(item).as_i64();
    Some(number.map(|number| i128::from(number) - start).is_some_and(|distance| {
        distance % step == 0 && (0..range.count as i128).contains(&(distance / step))
    }))
}

impl Object for PythonRange {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let at = isize::try_from(key.as_i64()?).ok()?;
        let count = isize::try_from(self.count).ok()?;
        let at = (-count..count).contains(&at).then(|| at.rem_euclid(count))?;
        Some(self.start.wrapping_add(self.step.wrapping_mul(at)).into())
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(self.count)
    }
}
