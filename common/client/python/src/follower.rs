//! A local copy of the keys with a prefix.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use distdb_client::{Follow, tokio as library};
use pyo3::prelude::*;
use tokio::sync::watch;

use crate::arguments::Seconds;
use crate::client::Client;
use crate::failure::Failure;
use crate::results::{Entries, ToPython};
use crate::runtime::{ProcessLocal, Runtime, lock};
use crate::task::{Task, within};

/// How long the first reads of a forked child wait for its own keys, before they use the inherited
/// ones. It is enough for a healthy node, and short enough for a web request.
const RELOAD_WAIT_MAX: Duration = Duration::from_millis(200);

/// A copy of keys that stays current. A forked child begins to load its own copy at the first use,
/// because nothing would update the inherited one.
#[pyclass(frozen, module = "distdb._native")]
pub(crate) struct Follower {
    client: Client,
    prefix: String,
    options: Follow,
    /// The generation of the keys when they were handed to Python.
    #[pyo3(get)]
    first_generation: u64,
    /// `None` once the follower is closed.
    copy: Mutex<Option<ProcessLocal<Arc<Copy>>>>,
}

struct Copy {
    reader: library::Follower,
    /// In a forked child, reads wait until this time for the copy to become current.
    reload_deadline: Option<Instant>,
    is_closed: watch::Sender<bool>,
}

impl Copy {
    fn new(reader: library::Follower, reload_deadline: Option<Instant>) -> ProcessLocal<Arc<Self>> {
        let is_closed = watch::Sender::new(false);
        ProcessLocal::new(Arc::new(Self { reader, reload_deadline, is_closed }))
    }
}

const CLOSED: Failure = Failure::Closed("following");

impl Follower {
    /// Returns a task whose result is a follower that has started.
    pub(crate) fn start(
        py: Python<'_>,
        client: Client,
        prefix: String,
        options: Follow,
    ) -> PyResult<Task> {
        let library = client.rust_client();
        Task::spawn(py, async move {
            let reader = library.follow(options.clone()).await?;
            let first_generation = reader.generation();
            let copy = Some(Copy::new(reader, None)).into();
            Ok::<_, Failure>(Self { client, prefix, options, first_generation, copy })
        })
    }

    /// Returns the copy of this process, which a forked child first makes from the inherited one.
    fn own_copy(&self, py: Python<'_>) -> PyResult<Arc<Copy>> {
        let copy = lock(&self.copy).as_ref().map(|copy| copy.get().cloned());
        if let Ok(copy) = copy.ok_or(CLOSED)? {
            return Ok(copy);
        }
        let _runtime = Runtime::current(py)?.handle.enter();
        Ok(self.replace_inherited()?)
    }

    fn replace_inherited(&self) -> Result<Arc<Copy>, Failure> {
        let mut slot = lock(&self.copy);
        let inherited = &slot.as_ref().ok_or(CLOSED)?.get_even_if_inherited().reader;
        let reader = self.client.rust_client().follow_again(self.options.clone(), inherited)?;
        slot.insert(Copy::new(reader, Some(Instant::now() + RELOAD_WAIT_MAX))).get().cloned()
    }

    /// Returns the copy to read, after a forked child has given it time to load.
    fn copy(&self, py: Python<'_>) -> PyResult<Arc<Copy>> {
        let copy = self.own_copy(py)?;
        let time_left =
            copy.reload_deadline.and_then(|at| at.checked_duration_since(Instant::now()));
        if time_left.is_some() && !copy.reader.is_current() {
            let mut reader = copy.reader.clone();
            let reloaded = async move {
                while !reader.is_current() {
                    reader.changed().await;
                }
            };
            Task::new(py, async move { Ok(within(time_left, reloaded).await) })?.wait(py)?;
        }
        Ok(copy)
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

    /// Waits until the copy is past the generation `seen`, and returns its generation. Returns
    /// `None` after `timeout`.
    fn wait_changed(&self, py: Python<'_>, seen: u64, timeout: Option<Seconds>) -> PyResult<Task> {
        let copy = self.own_copy(py)?;
        let mut reader = copy.reader.clone();
        let changed = async move {
            while reader.generation() <= seen {
                reader.changed().await;
            }
            reader.generation()
        };
        let changed_or_closed = async move {
            let mut is_closed = copy.is_closed.subscribe();
            tokio::select! {
                generation = changed => Ok(generation),
                _ = is_closed.wait_for(|is_closed| *is_closed) => Err(CLOSED),
            }
        };
        let timeout = timeout.map(|timeout| timeout.0);
        Task::new(py, async move { within(timeout, changed_or_closed).await.transpose() })
    }

    /// Describes the follower, without beginning a reload.
    fn __str__(&self) -> String {
        let state = match lock(&self.copy).as_ref().map(ProcessLocal::get) {
            Some(Ok(copy)) if copy.reader.is_current() => "current",
            Some(_) => "not current",
            None => "closed",
        };
        format!("{:?} {state}", self.prefix)
    }

    fn close(&self) {
        if let Some(Ok(copy)) = lock(&self.copy).take().map(ProcessLocal::into_inner) {
            copy.is_closed.send_replace(true);
        }
    }
}
