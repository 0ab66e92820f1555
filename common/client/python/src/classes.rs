//! The package's modules that this one needs, and how to fill their classes without `__init__`.

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyString;

pub(crate) struct Classes(PyOnceLock<Py<PyModule>>);

pub(crate) static RESULTS: Classes = Classes(PyOnceLock::new());
pub(crate) static ERRORS: Classes = Classes(PyOnceLock::new());
pub(crate) static BLOCKS: Classes = Classes(PyOnceLock::new());

/// Imports the classes, so that no later call has to run an import.
pub(crate) fn import(py: Python<'_>) -> PyResult<()> {
    for (classes, module) in
        [(&RESULTS, "distdb._results"), (&ERRORS, "distdb._errors"), (&BLOCKS, "distdb._blocks")]
    {
        classes.0.get_or_try_init(py, || py.import(module).map(Bound::unbind))?;
    }
    Ok(())
}

impl Classes {
    pub(crate) fn get<'py>(&self, name: &Bound<'py, PyString>) -> PyResult<Bound<'py, PyAny>> {
        let py = name.py();
        self.0.get(py).expect("importing the module has set it").bind(py).getattr(name)
    }
}

/// Returns an instance of `class` that has no attributes yet.
pub(crate) fn blank<'py>(class: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    class.call_method1(intern!(class.py(), "__new__"), (class,))
}
