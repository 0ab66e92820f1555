//! The registrations of this process. Each lasts without a reference in Python, until it is ended,
//! or the process registers the same instance again.

use std::sync::Mutex;

use distdb_client::Service;
use distdb_client::tokio::Registration;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::guard::{Guard, Held, NewGuard};
use crate::results::ToPython;
use crate::runtime::{Runtime, lock};

/// It is locked only under the GIL.
static REGISTRATIONS: Mutex<Vec<Py<Guard>>> = Mutex::new(Vec::new());

/// Lets `service` take over at once if this process has already registered its instance.
pub(crate) fn superseding_own(_gil: Python<'_>, service: Service) -> Service {
    let all = lock(&REGISTRATIONS);
    let leases = all.iter().filter_map(|guard| guard.get().read_registration(Registration::lease));
    service.superseding(leases.flatten().collect())
}

/// A registration on its way to Python, which gets its guard and its key.
pub(crate) struct NewRegistration {
    guard: NewGuard,
    key: String,
}

impl NewRegistration {
    pub(crate) fn new(runtime: &Runtime, registration: Registration) -> Self {
        let key = registration.key().to_owned();
        Self { guard: NewGuard::new(runtime, Held::Registration(registration)), key }
    }
}

impl ToPython for NewRegistration {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let guard = self.guard.to_python(py)?.cast_into::<Guard>()?;
        let instance_of = |guard: &Guard| {
            guard.read_registration(|registration| {
                (registration.lease().map(|(cluster, _)| cluster), registration.key().to_owned())
            })
        };
        let instance = instance_of(guard.get());
        let mut all = lock(&REGISTRATIONS);
        for older in all.iter().map(Py::get).filter(|older| instance_of(older) == instance) {
            older.discard();
        }
        all.retain(|older| older.get().is_open());
        all.push(guard.clone().unbind());
        drop(all);
        (guard, self.key).into_bound_py_any(py)
    }
}
