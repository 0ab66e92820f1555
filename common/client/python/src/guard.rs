//! Leases, locks, registrations, runs of `once` and queue items.
//!
//! A task on the runtime owns the library's guard, and Python has only a handle. So a destructor in
//! Python never waits, a cancellation can't interrupt a release, and an exit releases the guards
//! that Python has never dropped.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use distdb_client::Error;
use distdb_client::protocol::fences::Fences;
use distdb_client::tokio::{BlockFence, Lease, LockGuard, OnceGuard, QueueItem, Registration};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tokio::sync::{RwLock, oneshot, watch};

use crate::arguments::Seconds;
use crate::blocks::{Block, Caller, Claim, OpenBlock};
use crate::failure::Failure;
use crate::log::Log;
use crate::results::ToPython;
use crate::runtime::{ProcessLocal, Runtime, lock};
use crate::task::{Task, within};

/// A guard of the client library.
pub(crate) enum Held {
    Lease(Lease),
    Lock(LockGuard),
    Once(OnceGuard),
    Item(QueueItem),
    Registration(Registration),
}

/// What has become of the work under a guard. Only `once` and queue items tell these apart.
#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Complete,
    Fail,
    Release,
    Postpone,
    /// Python has collected the guard without ending it.
    Collected,
}

impl Held {
    fn name(&self) -> &'static str {
        match self {
            Self::Lease(_) => "the lease",
            Self::Lock(_) => "the lock",
            Self::Once(_) => "the run",
            Self::Item(_) => "the work on the item",
            Self::Registration(_) => "the registration",
        }
    }

    /// Returns the method that creates such a guard, as a program would write it.
    fn call(&self) -> &'static str {
        match self {
            Self::Lease(_) => "db.lease",
            Self::Lock(_) => "db.lock",
            Self::Once(_) => "db.once",
            Self::Item(_) => "queue.take",
            Self::Registration(_) => "db.register",
        }
    }

    /// A registration has none of its own: it replaces each lease that it loses.
    fn lease(&self) -> Option<&Lease> {
        match self {
            Self::Lease(lease) => Some(lease),
            Self::Lock(lock) => Some(lock.lease()),
            Self::Once(run) => Some(run.lease()),
            Self::Item(item) => Some(item.lease()),
            Self::Registration(_) => None,
        }
    }

    fn fence(&self) -> Option<BlockFence> {
        let (owner, fences) = match self {
            Self::Lock(lock) => (lock.client(), Fences::of_token(lock.token())),
            Self::Once(run) => (run.client(), Fences::of_token(run.token())),
            Self::Item(item) => (item.client(), Fences::of_lease(item.lease().id())),
            Self::Lease(_) | Self::Registration(_) => return None,
        };
        Some(BlockFence::new(owner, fences))
    }

    fn check(&self) -> Result<(), Error> {
        match self {
            Self::Lease(lease) => lease.remaining().map(drop),
            Self::Lock(lock) => lock.check(),
            Self::Once(run) => run.check(),
            Self::Item(item) => item.check(),
            Self::Registration(registration) => registration.check(),
        }
    }

    async fn lost(&self) -> Error {
        match self.lease() {
            Some(lease) => lease.lost().await,
            None => pending().await,
        }
    }

    async fn end(self, outcome: Outcome) -> Result<(), Error> {
        match (self, outcome) {
            (Self::Lease(lease), Outcome::Collected) => {
                lease.forget();
                Ok(())
            }
            // Dropping the library's guard ends it.
            (_, Outcome::Collected) => Ok(()),
            (Self::Lease(lease), _) => lease.revoke().await,
            (Self::Lock(lock), _) => lock.unlock().await,
            (Self::Once(run), Outcome::Complete) => run.complete().await,
            (Self::Once(run), Outcome::Fail | Outcome::Release | Outcome::Postpone) => {
                run.release().await
            }
            (Self::Item(item), Outcome::Complete) => item.complete().await,
            (Self::Item(item), Outcome::Fail) => item.fail().await,
            (Self::Item(item), Outcome::Release) => item.release().await,
            (Self::Item(item), Outcome::Postpone) => item.postpone().await,
            (Self::Registration(registration), _) => registration.close().await,
        }
    }
}

/// Python's handle of a guard. Dropping it drops the guard, in the background.
#[pyclass(frozen, module = "distdb._native")]
pub(crate) struct Guard {
    name: &'static str,
    call: &'static str,
    /// The lock that the guard holds, if it is a lock or a run.
    claim: Option<Claim>,
    /// The id of the guard's lease; empty for a registration.
    #[pyo3(get)]
    lease: String,
    owner: ProcessLocal<OwnerHandle>,
}

/// The connections to the task that owns the guard.
struct OwnerHandle {
    /// The owner locks this for writing only to take the guard out, at its end.
    held: Weak<RwLock<Option<Held>>>,
    /// Why the lease was lost. The owner closes the channel when the guard ends.
    loss: watch::Receiver<Option<Error>>,
    /// `None` once Python has ended the guard.
    end: Mutex<Option<oneshot::Sender<EndRequest>>>,
    /// Fences the writes in the guard's `with` block. `None` for a lease or a registration, and
    /// once Python has ended the guard.
    fence: Mutex<Option<Arc<BlockFence>>>,
    was_entered: AtomicBool,
    /// The `with` block of a lock or a run, from its start until Python ends the guard.
    block: Mutex<Option<OpenBlock>>,
}

struct EndRequest {
    outcome: Outcome,
    reply: oneshot::Sender<Result<(), Error>>,
}

/// A guard on its way to Python. If a cancellation drops it there, no work has begun, so it is
/// released: a queue item keeps its try.
pub(crate) struct NewGuard(Option<Guard>);

impl NewGuard {
    pub(crate) fn new(runtime: &Runtime, held: Held) -> Self {
        Self::of_claim(runtime, held, None)
    }

    pub(crate) fn of_claim(runtime: &Runtime, held: Held, claim: Option<Claim>) -> Self {
        let name = held.name();
        let call = held.call();
        let lease = held.lease().map(|lease| lease.id().to_string()).unwrap_or_default();
        let fence = held.fence().map(Arc::new).into();
        let held = Arc::new(RwLock::new(Some(held)));
        let (report_loss, loss) = watch::channel(None);
        let (end, end_request) = oneshot::channel();
        let owner = OwnerHandle {
            held: Arc::downgrade(&held),
            loss,
            end: Some(end).into(),
            fence,
            was_entered: AtomicBool::new(false),
            block: Mutex::default(),
        };
        let lock_name = claim.as_ref().map(|claim| claim.name.clone());
        let is_exiting = runtime.is_exiting.subscribe();
        runtime.handle.spawn(own(held, lock_name, report_loss, end_request, is_exiting));
        Self(Some(Guard { name, call, claim, lease, owner: ProcessLocal::new(owner) }))
    }
}

impl ToPython for NewGuard {
    fn to_python(mut self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        self.0.take().into_bound_py_any(py)
    }
}

impl Drop for NewGuard {
    fn drop(&mut self) {
        if let Some(guard) = &self.0 {
            let _ = guard.request_end(Outcome::Release);
        }
    }
}

/// Owns a guard until Python ends it, drops its handle, or exits.
async fn own(
    slot: Arc<RwLock<Option<Held>>>,
    lock_name: Option<String>,
    loss: watch::Sender<Option<Error>>,
    end_request: oneshot::Receiver<EndRequest>,
    mut is_exiting: watch::Receiver<bool>,
) {
    let report_loss = async {
        if let Some(held) = &*slot.read().await {
            if let Held::Item(item) = held {
                // The request must outlive the item, or each short item would begin another.
                let client = item.client().clone();
                tokio::spawn(async move { client.remember_cluster().await });
            }
            let error = held.lost().await;
            let name = lock_name.map(|name| format!(" {name:?}")).unwrap_or_default();
            Log::lock().warn(format!("{}{name} is lost: {error}", held.name()));
            loss.send_replace(Some(error));
        }
        pending::<()>().await;
    };
    let is_item = matches!(*slot.read().await, Some(Held::Item(_)));
    let request = tokio::select! {
        biased;
        request = end_request => request.ok(),
        // The exit has interrupted a daemon thread. Dropping its item would use a try.
        _ = async { is_exiting.wait_for(|is_exiting| *is_exiting).await.is_ok() } => {
            is_item.then(|| EndRequest { outcome: Outcome::Release, reply: oneshot::channel().0 })
        }
        () = report_loss => None,
    };
    drop(loss);
    let held = slot.write().await.take().expect("only the owner takes the guard");
    if let Some(EndRequest { outcome, reply }) = request {
        let _ = reply.send(held.end(outcome).await);
    }
}

impl Guard {
    /// Returns the fence of the guard's block. A forked child has none.
    pub(crate) fn fence(&self) -> Option<Arc<BlockFence>> {
        lock(&self.owner.get().ok()?.fence).clone()
    }

    /// Returns `None` unless the guard is an open registration.
    pub(crate) fn read_registration<T>(&self, read: impl FnOnce(&Registration) -> T) -> Option<T> {
        let read = |held: &Held| {
            Ok(if let Held::Registration(entry) = held { Some(read(entry)) } else { None })
        };
        self.inspect(read).ok().flatten()
    }

    fn request_end(
        &self,
        outcome: Outcome,
    ) -> Result<oneshot::Receiver<Result<(), Error>>, Failure> {
        let owner = self.owner.get()?;
        let end = lock(&owner.end).take().ok_or(Failure::Closed(self.name))?;
        if let Some(fence) = lock(&owner.fence).take() {
            fence.lift();
        }
        *lock(&owner.block) = None;
        let (reply, replied) = oneshot::channel();
        end.send(EndRequest { outcome, reply }).map_err(|_| Failure::Closed(self.name))?;
        Ok(replied)
    }

    fn end(&self, py: Python<'_>, outcome: Outcome) -> PyResult<Task> {
        if matches!(outcome, Outcome::Release | Outcome::Postpone) && !self.is_open() {
            return Task::new(py, async { Ok(()) });
        }
        let reply = self.request_end(outcome)?;
        let closed = Failure::Closed(self.name);
        Task::new(py, async { Ok(reply.await.map_err(|_| closed)??) })
    }

    fn inspect<T>(&self, read: impl FnOnce(&Held) -> Result<T, Error>) -> Result<T, Failure> {
        let slot = self.owner.get()?.held.upgrade().filter(|_| self.is_open());
        let held = slot.as_ref().and_then(|slot| slot.try_read().ok());
        let held = held.as_deref().and_then(Option::as_ref);
        Ok(read(held.ok_or(Failure::Closed(self.name))?)?)
    }
}

#[pymethods]
impl Guard {
    /// Returns whether this process has yet to end the guard, even if its lease is lost.
    pub(crate) fn is_open(&self) -> bool {
        self.owner.get().is_ok_and(|owner| lock(&owner.end).is_some())
    }

    /// Begins the guard's only `with` block, in the greenlet and the task with these ids.
    fn enter(&self, py: Python<'_>, greenlet: Option<usize>, task: Option<usize>) -> PyResult<()> {
        let owner = self.owner.get()?;
        if lock(&owner.end).is_none() {
            return Err(Failure::EnteredAfterEnd(self.name, self.call).into());
        }
        if owner.was_entered.swap(true, Ordering::Relaxed) {
            return Err(Failure::EnteredTwice(self.name, self.call).into());
        }
        // This passes for a registration during an outage, because its entry is restored.
        self.remaining().inspect_err(|_| drop(self.request_end(Outcome::Release)))?;
        if let (Some(claim), Some(fence)) = (&self.claim, self.fence()) {
            let caller = Caller::new(greenlet, task);
            let loss = owner.loss.clone();
            let block = Block { caller, is_exclusive: claim.is_exclusive, fence, loss };
            *lock(&owner.block) = Some(OpenBlock::new(py, claim.name.clone(), block));
        }
        Ok(())
    }

    /// Gives the guard up in the background, because nobody wants it any more. A lease is left to
    /// expire.
    pub(crate) fn discard(&self) {
        let _ = self.request_end(Outcome::Collected);
    }

    /// The name of the lock, if the guard is a lock or a run.
    #[getter]
    fn lock_name(&self) -> Option<&str> {
        self.claim.as_ref().map(|claim| claim.name.as_str())
    }

    fn is_held(&self) -> bool {
        self.inspect(Held::check).is_ok()
    }

    fn check(&self) -> PyResult<()> {
        Ok(self.inspect(Held::check)?)
    }

    fn remaining(&self) -> PyResult<f64> {
        let remaining = self.inspect(|held| held.lease().map(Lease::remaining).transpose())?;
        Ok(remaining.unwrap_or_default().as_secs_f64())
    }

    /// Waits until this is no longer held, and returns the reason as an Error.
    ///
    /// Returns None if it is still held after `timeout` seconds.
    #[pyo3(signature = (timeout=None))]
    fn wait_lost(&self, py: Python<'_>, timeout: Option<Seconds>) -> PyResult<Task> {
        let loss = self.owner.get().map(|owner| owner.loss.clone());
        let closed = Failure::Closed(self.name);
        let reason = async move {
            let mut loss = match loss {
                Ok(loss) => loss,
                Err(inherited) => return inherited,
            };
            let error = loss.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
            error.map_or(closed, Failure::Client)
        };
        Task::new(py, async { Ok(within(timeout.map(|timeout| timeout.0), reason).await) })
    }

    /// Records the work as done, as leaving the `with` block without an exception does.
    ///
    /// Raises LeaseLost if another client may have taken the work over.
    fn complete(&self, py: Python<'_>) -> PyResult<Task> {
        self.end(py, Outcome::Complete)
    }

    /// Ends the guard after its work has failed. A queue item uses one of its tries.
    fn fail(&self, py: Python<'_>) -> PyResult<Task> {
        self.end(py, Outcome::Fail)
    }

    /// Like `release`, but a queue item is also delayed.
    fn postpone(&self, py: Python<'_>) -> PyResult<Task> {
        self.end(py, Outcome::Postpone)
    }

    /// Gives this up, and waits until the cluster knows. A second call does nothing.
    ///
    /// A lock raises LeaseLost if it was lost before. A run of `once` does not count as done, and a
    /// queue item keeps its try.
    fn release(&self, py: Python<'_>) -> PyResult<Task> {
        self.end(py, Outcome::Release)
    }
}
