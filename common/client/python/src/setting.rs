//! Parses the values of settings. Each function returns `None` for a value of another kind.

use distdb_client::raw::setting::{self, SpelledNumber};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use serde_json::value::RawValue;

#[pyfunction]
pub(crate) fn parse_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok()
}

#[pyfunction]
pub(crate) fn parse_flag(value: &[u8]) -> Option<bool> {
    setting::flag(parse_text(value)?)
}

#[pyfunction]
pub(crate) fn parse_number<'py>(py: Python<'py>, value: &[u8]) -> PyResult<Bound<'py, PyAny>> {
    match parse_text(value).and_then(setting::number) {
        Some(SpelledNumber::Integer(integer)) => integer.into_bound_py_any(py),
        Some(SpelledNumber::Float(float)) => float.into_bound_py_any(py),
        None => Ok(py.None().into_bound(py)),
    }
}

/// Returns the text for `json.loads`, which alone would also accept `NaN`.
#[pyfunction]
pub(crate) fn parse_json(value: &[u8]) -> Option<String> {
    setting::json::<Box<RawValue>>(parse_text(value)?).map(|json| json.get().to_owned())
}
