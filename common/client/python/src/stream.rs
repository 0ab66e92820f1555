//! Watches and observed elections. A task on the runtime reads ahead of Python, into a buffer.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use distdb_client::tokio::{Observer, Watcher};
use distdb_client::{Changes, Error, ErrorCode, ErrorKind, Event, Leader, Omitted};
use pyo3::prelude::*;
use tokio::sync::mpsc;

use crate::arguments::Seconds;
use crate::failure::Failure;
use crate::results::ToPython;
use crate::runtime::{ProcessLocal, lock};
use crate::task::{AbortOnDrop, Task, within};

/// How many revisions or leaders are read ahead. Further changes wait in the node's history.
const READ_AHEAD_MAX: usize = 64;

/// A watch, or the leaders of an election.
#[pyclass(frozen, generic, module = "distdb._native")]
pub(crate) struct Stream {
    /// What is watched or observed, for `repr`.
    subject: String,
    reader: ProcessLocal<Reader>,
}

struct Reader {
    buffer: Arc<tokio::sync::Mutex<Buffer>>,
    state: Arc<State>,
    /// The task that fills the buffer; `None` once the stream is closed.
    producer: Mutex<Option<AbortOnDrop<()>>>,
}

#[derive(Default)]
struct State {
    is_closed: AtomicBool,
    /// Whether the watch's node is down or cut off, or the watch has failed.
    is_delayed: AtomicBool,
    omitted: Mutex<Option<Omitted>>,
}

enum Item {
    Changes(Changes),
    Event(Event),
    Leader(Option<Leader>),
}

impl ToPython for Item {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        match self {
            Self::Changes(changes) => changes.to_python(py),
            Self::Event(event) => event.to_python(py),
            Self::Leader(leader) => leader.to_python(py),
        }
    }
}

type Sender = mpsc::Sender<Result<Item, Error>>;

impl Stream {
    /// Must be called on the runtime.
    pub(crate) fn of_watcher(mut watcher: Watcher, subject: String) -> Self {
        let state = State { omitted: watcher.omitted().into(), ..State::default() };
        Self::spawn(subject, state, |sender, state| async move {
            loop {
                let next = poll_fn(|context| {
                    // `next` is cancel safe, so each poll may use a new future.
                    let polled = pin!(watcher.next()).poll(context);
                    state.is_delayed.store(!watcher.is_current(), Ordering::Relaxed);
                    *lock(&state.omitted) = watcher.omitted();
                    polled
                });
                let Some(changes) = next.await else { break };
                let _ = sender.send(changes.map(Item::Changes)).await;
            }
            state.is_delayed.store(true, Ordering::Relaxed);
        })
    }

    /// Must be called on the runtime.
    pub(crate) fn of_observer(mut observer: Observer, subject: String) -> Self {
        Self::spawn(subject, State::default(), |sender, _| async move {
            while let Some(leader) = observer.next().await {
                let _ = sender.send(leader.map(Item::Leader)).await;
            }
        })
    }

    fn spawn<F>(
        subject: String,
        state: State,
        produce: impl FnOnce(Sender, Arc<State>) -> F,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, items) = mpsc::channel(READ_AHEAD_MAX);
        let state = Arc::new(state);
        let producer = AbortOnDrop(tokio::spawn(produce(sender, Arc::clone(&state))));
        let buffer = Buffer { items, events: VecDeque::new(), revision: 0, error: None };
        let buffer = Arc::new(buffer.into());
        let reader = ProcessLocal::new(Reader { buffer, state, producer: Some(producer).into() });
        Self { subject, reader }
    }

    fn read(&self, py: Python<'_>, unit: Unit, timeout: Option<Seconds>) -> PyResult<Task> {
        let reader = self.reader.get()?;
        let buffer = Arc::clone(&reader.buffer);
        let state = Arc::clone(&reader.state);
        let next = async move {
            if state.is_closed.load(Ordering::Relaxed) {
                return Err(CLOSED);
            }
            buffer.lock().await.next(unit).await
        };
        Task::new(py, async move {
            let late = || Error::new(ErrorKind::Node(ErrorCode::Timeout), "nothing has changed");
            within(timeout.map(|timeout| timeout.0), next).await.ok_or_else(late)?
        })
    }
}

const CLOSED: Failure = Failure::Closed("the watch or observation");

#[pymethods]
impl Stream {
    fn __str__(&self) -> &str {
        &self.subject
    }

    fn next(&self, py: Python<'_>, timeout: Option<Seconds>) -> PyResult<Task> {
        self.read(py, Unit::Event, timeout)
    }

    fn next_changes(&self, py: Python<'_>, timeout: Option<Seconds>) -> PyResult<Task> {
        self.read(py, Unit::Revision, timeout)
    }

    fn is_current(&self) -> bool {
        self.reader.get().is_ok_and(|Reader { state, .. }| {
            !state.is_closed.load(Ordering::Relaxed) && !state.is_delayed.load(Ordering::Relaxed)
        })
    }

    fn omitted<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let omitted = lock(&self.reader.get()?.state.omitted).clone();
        omitted.to_python(py)
    }

    fn close(&self) {
        if let Ok(reader) = self.reader.get() {
            reader.state.is_closed.store(true, Ordering::Relaxed);
            // That drops the channel's sender, and so wakes a waiting `next`.
            *lock(&reader.producer) = None;
        }
    }
}

/// How much of a watch one call returns.
#[derive(Clone, Copy)]
enum Unit {
    Event,
    Revision,
}

struct Buffer {
    items: mpsc::Receiver<Result<Item, Error>>,
    /// The events of `revision` that Python has not received yet.
    events: VecDeque<Event>,
    revision: u64,
    /// The error that has ended the stream. Every later call raises it again, so that a failed
    /// watch never looks like one that was closed.
    error: Option<Error>,
}

impl Buffer {
    /// This method is cancel safe.
    async fn next(&mut self, unit: Unit) -> Result<Item, Failure> {
        while self.events.is_empty() {
            match self.items.recv().await {
                Some(Ok(Item::Changes(changes))) => {
                    self.revision = changes.revision;
                    self.events = changes.events.into();
                }
                Some(Ok(item)) => return Ok(item),
                Some(Err(error)) => return Err(self.error.insert(error).clone().into()),
                None => return Err(self.error.clone().map_or(CLOSED, Failure::Client)),
            }
        }
        Ok(match unit {
            Unit::Event => Item::Event(self.events.pop_front().expect("there are events")),
            Unit::Revision => {
                Item::Changes(Changes::new(self.events.drain(..).collect(), self.revision))
            }
        })
    }
}
