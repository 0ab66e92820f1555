//! A local copy of the keys with a prefix.

use std::sync::{Arc, Mutex};

use distdb_client::{Follow, tokio as library};
use pyo3::prelude::*;
use tokio::sync::watch;

use crate::arguments::{Builder, Seconds};
use crate::client::Client;
use crate::failure::Failure;
use crate::results::{Entries, ToPython};
use crate::runtime::{ProcessLocal, lock};
use crate::task::{Task, within};

/// A copy of keys that stays current. A forked child loads its own copy at the first use, because
/// nothing would update the inherited one.
#[pyclass(frozen, module = "distdb._native")]
pub(crate) struct Follower {
    client: Client,
    #[pyo3(get)]
    prefix: String,
    /// `None` once the follower is closed.
    copy: Mutex<Option<ProcessLocal<Arc<Copy>>>>,
}

struct Copy {
    reader: library::Follower,
    /// The handle that remembers what `wait_changed` has reported.
    waiter: tokio::sync::Mutex<library::Follower>,
    is_closed: watch::Sender<bool>,
}

const CLOSED: Failure = Failure::Closed("following");

impl Follower {
    /// Returns a task whose result is a loaded follower.
    pub(crate) fn start(
        py: Python<'_>,
        client: Client,
        prefix: String,
        accepts_part: bool,
    ) -> PyResult<Task> {
        let library = client.rust_client();
        Task::spawn(py, async move {
            let keys = Follow::prefix(&prefix).with_flag(accepts_part, Follow::partial);
            let reader = library.follow(keys).await?;
            let waiter = reader.clone().into();
            let copy = Arc::new(Copy { reader, waiter, is_closed: watch::Sender::new(false) });
            Ok::<_, Failure>(Self { client, prefix, copy: Some(ProcessLocal::new(copy)).into() })
        })
    }

    fn copy(&self, py: Python<'_>) -> PyResult<Arc<Copy>> {
        loop {
            let copy = lock(&self.copy).as_ref().map(|copy| copy.get().cloned());
            if let Ok(copy) = copy.ok_or(CLOSED)? {
                return Ok(copy);
            }
            // The follower is already running, so it goes on with whatever the user may read.
            let accepts_part = true;
            let loading = Self::start(py, self.client.clone(), self.prefix.clone(), accepts_part)?;
            let loaded = loading.wait(py)?;
            let loaded = lock(&loaded.cast::<Self>()?.get().copy).take();
            // Another thread may have loaded or closed the follower meanwhile.
            let mut copy = lock(&self.copy);
            if copy.as_ref().is_some_and(ProcessLocal::is_inherited) {
                *copy = loaded;
            }
        }
    }
}

#[pymethods]
impl Follower {
    fn get<'py>(&self, py: Python<'py>, key: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let copy = self.copy(py)?;
        // As in a dict, what can't be a key is absent.
        key.extract::<String>().ok().and_then(|key| copy.reader.get(&key)).to_python(py)
    }

    fn len(&self, py: Python<'_>) -> PyResult<usize> {
        Ok(self.copy(py)?.reader.len())
    }

    fn snapshot<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let snapshot = self.copy(py)?.reader.snapshot();
        let entries = snapshot.entries.into_values().collect();
        Entries { entries, revision: snapshot.revision, more: false, omitted: snapshot.omitted }
            .to_python(py)
    }

    fn revision(&self, py: Python<'_>) -> PyResult<u64> {
        Ok(self.copy(py)?.reader.revision())
    }

    fn check(&self, py: Python<'_>) -> PyResult<()> {
        Ok(self.copy(py)?.reader.check().map_err(Failure::from)?)
    }

    /// Waits until the entries or `is_current()` have changed since the last call, and returns
    /// True. Returns False after `timeout` seconds without a change.
    #[pyo3(signature = (timeout=None))]
    fn wait_changed(&self, py: Python<'_>, timeout: Option<Seconds>) -> PyResult<Task> {
        let copy = self.copy(py)?;
        let changed = async move {
            let mut is_closed = copy.is_closed.subscribe();
            tokio::select! {
                () = async { copy.waiter.lock().await.changed().await } => Ok(true),
                _ = is_closed.wait_for(|is_closed| *is_closed) => Err(CLOSED),
            }
        };
        let timeout = timeout.map(|timeout| timeout.0);
        Task::new(py, async move { within(timeout, changed).await.unwrap_or(Ok(false)) })
    }

    fn close(&self) {
        if let Some(Ok(copy)) = lock(&self.copy).take().map(ProcessLocal::into_inner) {
            copy.is_closed.send_replace(true);
        }
    }
}
