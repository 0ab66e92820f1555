//! The function `range`. Its result has a type of its own, since Python does not print it as a list.

use std::sync::Arc;

use minijinja::value::{Enumerator, Object, ObjectRepr};
use minijinja::{Error, Value};

#[derive(Debug)]
pub(super) struct Range {
    start: isize,
    step: isize,
    count: usize,
}

pub(super) fn range(first: isize, end: Option<isize>, step: Option<isize>) -> Result<Value, Error> {
    let count = minijinja::functions::range(first, end, step)?.len().unwrap_or(0);
    Ok(Value::from_object(Range {
        start: end.map_or(0, |_| first),
        step: step.unwrap_or(1),
        count,
    }))
}

impl Object for Range {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let at = isize::try_from(key.as_usize().filter(|at| *at < self.count)?).ok()?;
        Some(self.start.wrapping_add(self.step.wrapping_mul(at)).into())
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(self.count)
    }
}
