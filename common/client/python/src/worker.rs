//! The steps of `Queue.work`. Python runs the loop, because this module must not call a handler.

use std::sync::{Arc, Mutex};

use distdb_client::tokio::WorkSteps;
use pyo3::prelude::*;

use crate::failure::Failure;
use crate::item::ItemOrigin;
use crate::runtime::{ProcessLocal, Runtime, lock};
use crate::task::Task;

/// One call of `Queue.work`.
#[pyclass(frozen, module = "distdb._native")]
pub(crate) struct Worker {
    /// A running step owns the steps, and returns them only if it ends with an item in Python's
    /// hands. So a worker that must leave the line is dropped by the runtime, never by Python.
    steps: ProcessLocal<SharedSteps>,
    origin: ItemOrigin,
}

type SharedSteps = Arc<Mutex<Option<WorkSteps>>>;

const ENDED: Failure = Failure::Closed("the worker");

impl Worker {
    pub(crate) fn new(steps: WorkSteps, origin: ItemOrigin) -> Self {
        Self { steps: ProcessLocal::new(Arc::new(Mutex::new(Some(steps)))), origin }
    }

    fn slot(&self) -> Result<SharedSteps, Failure> {
        self.steps.get().cloned()
    }
}

#[pymethods]
impl Worker {
    /// Waits for the next item. Returns None once the queue is stopped.
    fn next(&self, py: Python<'_>) -> PyResult<Task> {
        let slot = self.slot()?;
        let origin = self.origin.clone();
        let runtime = Runtime::current(py)?;
        Task::spawn(py, async move {
            let mut steps = lock(&slot).take().ok_or(ENDED)?;
            let Some(item) = steps.next().await? else { return Ok(None) };
            *lock(&slot) = Some(steps);
            Ok::<_, Failure>(Some(origin.hand_over(runtime, item)))
        })
    }

    /// Pauses, if that is needed, before the current item fails.
    fn hold_failed_item(&self, py: Python<'_>) -> PyResult<Task> {
        let slot = self.slot()?;
        Task::spawn(py, async move {
            let mut steps = lock(&slot).take().ok_or(ENDED)?;
            steps.hold_failed_item().await;
            *lock(&slot) = Some(steps);
            Ok::<_, Failure>(())
        })
    }

    /// Records that the current item is done. Otherwise `next` counts it as a failure.
    fn on_success(&self) -> Result<(), Failure> {
        lock(self.steps.get()?).as_mut().ok_or(ENDED)?.on_success();
        Ok(())
    }
}
