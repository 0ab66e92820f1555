//! The tokio runtime of this process, and the values that belong to it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, mem, process, thread};

use nix::sys::signal::{SigSet, SigmaskHow};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

use crate::failure::Failure;

/// How long an exit waits for guards that are still being completed or released. It is the default
/// timeout of a request.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(5);

/// The runtime that was started last. After a fork, it is the parent's.
static CURRENT: Mutex<Option<ProcessLocal<Started>>> = Mutex::new(None);

struct Started {
    runtime: &'static Runtime,
    thread: thread::JoinHandle<()>,
}

/// A tokio runtime with one thread, which does the IO of all clients of a process.
pub(crate) struct Runtime {
    pub(crate) handle: Handle,
    /// Becomes true when Python has exited. The runtime then stops once no receiver is left.
    pub(crate) is_exiting: watch::Sender<bool>,
    /// Has a receiver for each watch that is beginning while nobody waits for it.
    pub(crate) unawaited_watches: watch::Sender<()>,
}

impl Runtime {
    /// Returns the runtime of this process, and starts it at the first call.
    pub(crate) fn current(_gil: Python<'_>) -> PyResult<&'static Self> {
        let mut current = lock(&CURRENT);
        if let Some(Ok(started)) = current.as_ref().map(ProcessLocal::get) {
            return Ok(started.runtime);
        }
        let tokio = Builder::new_current_thread().enable_all().build()?;
        let handle = tokio.handle().clone();
        let is_exiting = watch::Sender::new(false);
        let unawaited_watches = watch::Sender::new(());
        let runtime = &*Box::leak(Box::new(Self { handle, is_exiting, unawaited_watches }));
        // The thread ends by dropping `tokio`, which revokes the leases that are left.
        let run = move || tokio.block_on(runtime.run_until_exit());
        let thread = spawn_without_signals(run)?;
        *current = Some(ProcessLocal::new(Started { runtime, thread }));
        Ok(runtime)
    }

    async fn run_until_exit(&self) {
        let _ = self.is_exiting.subscribe().wait_for(|is_exiting| *is_exiting).await;
        let _ = tokio::time::timeout(EXIT_WAIT_MAX, self.is_exiting.closed()).await;
    }
}

/// Starts a thread that receives no signals, nor do the threads that it starts. Otherwise a signal
/// that the program has blocked, as for `sigwait`, would be delivered there and kill the process.
fn spawn_without_signals(
    run: impl FnOnce() + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    let thread = thread::Builder::new().name("distdb".into()).spawn(run);
    mask.thread_set_mask()?;
    thread
}

/// Arranges that the locks and registrations which are still held end when Python exits.
pub(crate) fn stop_at_exit() -> PyResult<()> {
    extern "C" fn stop() {
        let current = lock(&CURRENT).take();
        if let Some(Ok(Started { runtime, thread })) = current.map(ProcessLocal::into_inner) {
            runtime.is_exiting.send_replace(true);
            let _ = thread.join();
        }
    }

    // The module `atexit` would be too early: daemon threads and other exit handlers could still
    // work under a lock that has been released.
    #[expect(unsafe_code, reason = "PyO3 has no safe form of Py_AtExit")]
    // SAFETY: Python calls `stop` after its finalization, and `stop` uses nothing of Python.
    let status = unsafe { pyo3::ffi::Py_AtExit(Some(stop)) };
    if status != 0 {
        return Err(PyRuntimeError::new_err("Python has no room for another exit function"));
    }
    Ok(())
}

/// A value that only the process which has created it may use or drop.
///
/// A forked child lacks the runtime's thread, shares its parent's sockets, and may have copied a
/// locked mutex. So the child leaks the value.
pub(crate) struct ProcessLocal<T> {
    process_id: u32,
    /// `None` only while `self` is consumed.
    value: Option<T>,
}

impl<T> ProcessLocal<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { process_id: process::id(), value: Some(value) }
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.process_id != process::id()
    }

    pub(crate) fn get(&self) -> Result<&T, Failure> {
        self.value.as_ref().filter(|_| !self.is_inherited()).ok_or(Failure::Inherited)
    }

    /// Returns the value even in a forked child, which may read only what `fork` protects.
    pub(crate) fn get_even_if_inherited(&self) -> &T {
        self.value.as_ref().expect("it is not being consumed")
    }

    pub(crate) fn get_mut(&mut self) -> Result<&mut T, Failure> {
        self.get()?;
        self.value.as_mut().ok_or(Failure::Inherited)
    }

    pub(crate) fn into_inner(mut self) -> Result<T, Failure> {
        self.get()?;
        self.value.take().ok_or(Failure::Inherited)
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.value.is_some() && self.is_inherited() {
            mem::forget(self.value.take());
        }
    }
}

/// Locks `mutex`, ignoring poisoning: no update under this crate's mutexes can be left half done.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
