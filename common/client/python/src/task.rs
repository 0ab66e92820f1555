//! An operation in progress, and the two ways to wait for it: blocking, and in an event loop.

use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use std::{io, mem, panic, thread};

use distdb_client::Error;
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::unistd::{getpid, gettid};
use pyo3::prelude::*;
use tokio::task::JoinHandle;

use crate::failure::Failure;
use crate::results::ToPython;
use crate::runtime::{ProcessLocal, Runtime, lock};

/// How often the main thread runs Python's signal handlers while it waits. A signal does not wake a
/// parked thread.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Makes the Python object of a task's result, once the GIL is held.
type Conversion = Box<dyn FnOnce(Python<'_>) -> PyResult<Bound<'_, PyAny>>>;
type TaskFuture = Pin<Box<dyn Future<Output = Result<Conversion, Failure>> + Send>>;

/// An operation in progress.
///
/// Python's own thread polls the future. So a result leaves its source, such as the buffer of a
/// watch, only when the caller is there to receive it, and a cancellation can't lose it.
#[pyclass(frozen, generic, module = "distdb._native")]
pub(crate) struct Task {
    runtime: &'static Runtime,
    /// `None` once the task has finished or was cancelled.
    future: Mutex<Option<ProcessLocal<TaskFuture>>>,
}

impl Task {
    /// Runs `work` on the runtime's thread. Cancelling the task drops `work`, or its result.
    pub(crate) fn spawn<T: ToPython + Send, E: Into<Failure> + Send + 'static>(
        py: Python<'_>,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> PyResult<Self> {
        let runtime = Runtime::current(py)?;
        let spawned = AbortOnDrop(runtime.handle.spawn(async {
            runtime.unawaited_watches.closed().await;
            work.await
        }));
        Self::new(py, async { spawned.join().await.map_err(E::into) })
    }

    /// Like [`Self::spawn`], for the `work` that begins a watch.
    ///
    /// In asyncio, a program can call `watch`, write, and await the watch only then. The watch must
    /// see that write, so other work is held back until the watch has begun, or is awaited.
    pub(crate) fn spawn_watch<T: ToPython + Send>(
        py: Python<'_>,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> PyResult<Self> {
        let runtime = Runtime::current(py)?;
        let until_begun = Arc::new(Mutex::new(Some(runtime.unawaited_watches.subscribe())));
        let until_awaited = Arc::clone(&until_begun);
        let spawned = AbortOnDrop(runtime.handle.spawn(async move {
            let begun = work.await;
            *lock(&until_begun) = None;
            begun
        }));
        Self::new(py, async move {
            *lock(&until_awaited) = None;
            Ok(spawned.join().await?)
        })
    }

    /// Creates a task of a future that only waits for other tasks, and does no IO itself.
    pub(crate) fn new<T: ToPython>(
        py: Python<'_>,
        future: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> PyResult<Self> {
        let future: TaskFuture = Box::pin(async {
            let result = future.await?;
            let conversion: Conversion = Box::new(|py| result.to_python(py));
            Ok(conversion)
        });
        let future = Mutex::new(Some(ProcessLocal::new(future)));
        Ok(Self { runtime: Runtime::current(py)?, future })
    }

    fn poll_with<'py>(
        &self,
        py: Python<'py>,
        waker: &Waker,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        // Python code, such as a destructor, may run during the conversion: hold no mutex then.
        match self.poll_future(waker) {
            Poll::Ready(outcome) => outcome?(py).map(Some),
            Poll::Pending => Ok(None),
        }
    }

    fn poll_future(&self, waker: &Waker) -> Poll<Result<Conversion, Failure>> {
        let mut slot = lock(&self.future);
        let future = slot.as_mut().ok_or(Failure::Closed("the operation"))?.get_mut()?;
        let _timers = self.runtime.handle.enter();
        let polled = future.as_mut().poll(&mut Context::from_waker(waker));
        if polled.is_ready() {
            *slot = None;
        }
        polled
    }
}

#[pymethods]
impl Task {
    /// Blocks until the result is there, without the GIL. If a signal handler raises an exception,
    /// the task is cancelled.
    pub(crate) fn wait<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let waker = Waker::from(Arc::new(ThreadWaker(thread::current())));
        loop {
            if let Some(result) = self.poll_with(py, &waker)? {
                return Ok(result);
            }
            if gettid() == getpid() {
                py.detach(|| thread::park_timeout(SIGNAL_CHECK_INTERVAL));
            } else {
                py.detach(thread::park);
            }
            py.check_signals().inspect_err(|_| self.cancel())?;
        }
    }

    /// Returns a tuple with the result, or `None` if it is not there yet. In that case, `wakeups`
    /// reports `key` when the task should be polled again.
    fn poll<'py>(
        &self,
        py: Python<'py>,
        wakeups: &Wakeups,
        key: usize,
    ) -> PyResult<Option<(Bound<'py, PyAny>,)>> {
        let queue = Arc::clone(wakeups.0.get()?);
        let waker = Waker::from(Arc::new(EventLoopWaker { queue, key }));
        Ok(self.poll_with(py, &waker)?.map(|result| (result,)))
    }

    /// Stops the task. If it has already acquired something, such as a lock, that is released.
    fn cancel(&self) {
        *lock(&self.future) = None;
    }
}

/// Awaits `future`, or returns `None` after `timeout`.
pub(crate) async fn within<T>(
    timeout: Option<Duration>,
    future: impl Future<Output = T>,
) -> Option<T> {
    match timeout {
        Some(timeout) => tokio::time::timeout(timeout, future).await.ok(),
        None => Some(future.await),
    }
}

/// A tokio task that ends when this handle is dropped.
pub(crate) struct AbortOnDrop<T>(pub(crate) JoinHandle<T>);

impl<T> AbortOnDrop<T> {
    async fn join(mut self) -> T {
        (&mut self.0).await.unwrap_or_else(|error| panic::resume_unwind(error.into_panic()))
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct ThreadWaker(thread::Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// The tasks that one event loop, of asyncio or gevent, should poll again. Its descriptor is
/// readable while there are any.
#[pyclass(frozen, module = "distdb._native")]
pub(crate) struct Wakeups(ProcessLocal<Arc<WakeupQueue>>);

struct WakeupQueue {
    keys: Mutex<Vec<usize>>,
    descriptor: EventFd,
}

#[pymethods]
impl Wakeups {
    #[new]
    fn new() -> io::Result<Self> {
        let descriptor = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Self(ProcessLocal::new(Arc::new(WakeupQueue { keys: Mutex::default(), descriptor }))))
    }

    /// Returns the descriptor for the event loop to watch.
    fn fileno(&self) -> PyResult<RawFd> {
        Ok(self.0.get()?.descriptor.as_raw_fd())
    }

    /// Removes and returns the keys of the tasks that were woken.
    fn take(&self) -> Vec<usize> {
        let Ok(queue) = self.0.get() else { return Vec::new() };
        // Read first: a key that is added after the queue was emptied must leave it readable.
        let _ = queue.descriptor.read();
        mem::take(&mut lock(&queue.keys))
    }
}

struct EventLoopWaker {
    queue: Arc<WakeupQueue>,
    key: usize,
}

impl Wake for EventLoopWaker {
    fn wake(self: Arc<Self>) {
        let mut keys = lock(&self.queue.keys);
        let is_first = keys.is_empty();
        keys.push(self.key);
        drop(keys);
        if is_first {
            self.queue.descriptor.write(1).expect("an eventfd counts to 2^64");
        }
    }
}
