//! The filters `select`, `reject`, `selectattr` and `rejectattr`. MiniJinja's versions would take
//! the setting `false` as true, and fail for the attribute `a.b` of an item without `a`.

use minijinja::value::{Rest, ValueOrKwargs};
use minijinja::{Environment, Error, ErrorKind, State, Value};

use crate::template::arguments::invalid;
use crate::template::filters::lists;
use crate::template::{python, setting};

pub(super) fn add(to: &mut Environment<'_>) {
    for name in ["select", "reject", "selectattr", "rejectattr"] {
        to.add_filter(name, move |state: &mut State<'_, '_>, all: Rest<ValueOrKwargs>| {
            select(state, name, &all.into_values())
        });
    }
}

fn select(state: &mut State<'_, '_>, filter: &str, arguments: &[Value]) -> Result<Value, Error> {
    let (all, path, test) = match (filter.ends_with("attr"), arguments) {
        (true, [all, path, test @ ..]) => {
            (all, Some(python::text(&python::defined(state, path)?)?), test)
        }
        (false, [all, test @ ..]) => (all, None, test),
        _ => return Err(ErrorKind::MissingArgument.into()),
    };
    let mut kept = Vec::new();
    for item in minijinja::filters::list(state, all.clone())?.try_iter()? {
        state.consume_fuel(1)?;
        let tested = path.as_ref().map_or_else(|| item.clone(), |path| lists::at_path(&item, path));
        let passes = match test {
            [] => setting::is_true(&tested),
            [name, rest @ ..] => {
                let name = name.as_str().ok_or_else(|| invalid("expected the name of a test"))?;
                state.perform_test(name, &[&[tested], rest].concat())?
            }
        };
        if passes == filter.starts_with("select") {
            kept.push(item);
        }
    }
    Ok(kept.into())
}
