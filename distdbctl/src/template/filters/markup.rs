//! Markup: text that `escape`, `safe` or `tojson` has marked as safe for HTML. Jinja2 does not
//! escape markup again, but escapes plain text that is added to it.

use minijinja::{AutoEscape, Error, State, Value};

use crate::template::arguments::invalid;
use crate::template::python;

/// Marks the `result` of the filter `name` as safe for HTML (`Markup` in Python) if Jinja2 would do
/// so. `all` are the filter's arguments.
pub(crate) fn after_filter(
    state: &State<'_, '_>,
    name: &str,
    all: &[Value],
    result: Value,
) -> Result<Value, Error> {
    let is_escaping = *state.auto_escape() == AutoEscape::Html;
    match (name, all) {
        ("trim" | "center" | "indent", [text, ..]) => like(text, result),
        ("truncate" | "replace", [text, added @ ..]) if name == "truncate" || is_escaping => {
            if !text.is_safe() && added.iter().any(Value::is_safe) {
                return Err(invalid(format!("use the filter escape before {name}")));
            }
            check_added(text, added)?;
            like(text, result)
        }
        _ => Ok(result),
    }
}

/// If `origin` is marked as safe for HTML, marks `result`, which was derived from it, as safe too.
/// If `result` is a list, marks each of its items.
pub(crate) fn like(origin: &Value, result: Value) -> Result<Value, Error> {
    if !origin.is_safe() {
        return Ok(result);
    }
    if python::is_list(&result) {
        let parts =
            result.try_iter()?.map(|item| like(origin, item)).collect::<Result<Vec<_>, _>>()?;
        return Ok(if result.is_tuple() {
            minijinja::value::Tuple::from(parts).into()
        } else {
            parts.into()
        });
    }
    Ok(result.as_str().map(|text| Value::from_safe_string(text.to_owned())).unwrap_or(result))
}

/// Refuses to combine text that is marked as safe for HTML (`origin`) with plain text that contains
/// characters such as `<` (`added`). Jinja2 would silently escape those characters, which the
/// template's author is unlikely to want.
pub(crate) fn check_added(origin: &Value, added: &[Value]) -> Result<(), Error> {
    if origin.is_safe() && added.iter().any(needs_escaping) {
        return Err(invalid(
            "text that is added to the result of tojson, escape or safe would be escaped for HTML; \
             use ~, or to_json",
        ));
    }
    Ok(())
}

fn needs_escaping(value: &Value) -> bool {
    if let Some(text) = value.as_str() {
        return !value.is_safe() && text.contains(['<', '>', '&', '"', '\'']);
    }
    match python::pairs(value) {
        Ok(pairs) => pairs.iter().any(|(_, field)| needs_escaping(field)),
        Err(_) => value.try_iter().is_ok_and(|mut items| items.any(|item| needs_escaping(&item))),
    }
}
