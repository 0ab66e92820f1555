//! The threads that talk to the cluster, so that the main thread never waits for it.

use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use common::client::watch::Event;
use common::key::Key;
use common::ops::keys::{Put, Selection};
use common::ops::locks::{LeaseGrant, Sharing};
use common::ops::reply::Lease;
use common::ops::request::Request;
use common::time::millis;
use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};
use serde::de::IgnoredAny;

use crate::cmd::jobs::exec::rollout::machine::LOCK_TTL;
use crate::cmd::jobs::exec::rollout::messages::{RolloutEvent, StoreReply, StoreRequest};
use crate::cmd::jobs::exec::updates::RETRY_PAUSE;
use crate::process::waiting;
use crate::support::change_watcher::KeyChangeWatcher;
use crate::support::locking::claim::{LockClaimOutcome, PendingLockClaim};
use crate::support::locking::held_lease::HeldLease;
use crate::support::locking::{self, LockSpec};
use crate::support::operands;
use crate::support::rollout::observer::RolloutObserver;
use crate::support::rollout::records::{CrashCount, HostCrashes, RolloutRecord};
use crate::support::rollout::store::RolloutStore;
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

/// A thread has at most two events on their way, and then waits.
const EVENTS_MAX: usize = 2;

/// Longer than a supervisor usually waits before a restart.
const CRASH_MEMORY: Duration = Duration::from_secs(600);

/// Wakes the main thread for the events of all others.
#[derive(Clone)]
pub(super) struct EventBell(Arc<EventFd>);

impl EventBell {
    pub(super) fn new() -> Result<Self, CliError> {
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        Ok(Self(Arc::new(bell.map_err(|errno| CliError::broken(errno, "the watch"))?)))
    }

    /// Call it before looking for events.
    pub(super) fn reset(&self) {
        let _ = self.0.read();
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// A function that sends an event and says whether anybody listens, and its other end.
    fn channel(&self) -> (impl Fn(RolloutEvent) -> bool + use<>, Receiver<RolloutEvent>) {
        let (sender, receiver) = mpsc::sync_channel(EVENTS_MAX);
        let bell = Arc::clone(&self.0);
        (move |event| sender.send(event).is_ok() && bell.write(1).is_ok(), receiver)
    }
}

/// Reports each change of the prefix or the records. Sets `has_reconnected` whenever the watches
/// begin again.
pub(super) fn watch(
    mut changes: KeyChangeWatcher,
    has_reconnected: Arc<AtomicBool>,
    bell: &EventBell,
) -> Receiver<RolloutEvent> {
    let (send, events) = bell.channel();
    thread::spawn(move || {
        let mut observe = |event: &Event| {
            if matches!(event, Event::Begun(..)) {
                has_reconnected.store(true, Ordering::SeqCst);
            }
        };
        loop {
            // The look that follows reports the error.
            if changes.wait_silently_until(None, &mut observe).is_err() {
                changes.rest(RETRY_PAUSE);
            }
            if !send(RolloutEvent::Changed) {
                break;
            }
        }
    });
    events
}

/// Carries out the requests of the state machine.
pub(super) struct RequestServer {
    pub(super) store: RolloutStore,
    pub(super) observer: RolloutObserver,
    /// The last state whose keys have got their warnings.
    pub(super) warned_of: RolloutRecord,
    pub(super) has_reconnected: Arc<AtomicBool>,
    pub(super) style: StderrMessageStyle,
}

impl RequestServer {
    /// Starts the thread, and returns the channels for its requests and its replies.
    pub(super) fn start(
        mut self,
        bell: &EventBell,
    ) -> (SyncSender<StoreRequest>, Receiver<RolloutEvent>) {
        let (send, events) = bell.channel();
        let (sender, requests) = mpsc::sync_channel(1);
        thread::spawn(move || {
            for request in requests {
                send(RolloutEvent::Replied(self.answer(request)));
            }
        });
        (sender, events)
    }

    fn answer(&mut self, request: StoreRequest) -> Result<StoreReply, CliError> {
        if self.has_reconnected.swap(false, Ordering::SeqCst) {
            self.observer.forget_states();
        }
        let reply = request.execute(&mut self.observer, &mut self.store, RolloutStore::replace)?;
        if let StoreReply::View(view) = &reply {
            if !view.current.is_unchanged_since(&self.warned_of) {
                let output = CliOutputStreams::with_style(self.style);
                let _ = self.store.variables(&view.current.values, &output);
            }
            self.warned_of = view.current.to_record();
        }
        Ok(reply)
    }
}

/// Stores or deletes the count, after the `previous` such thread. If that fails, a loop is found
/// one crash later.
pub(super) fn count_crashes(
    mut client: CliNodeClient,
    key: Key,
    count: Option<CrashCount>,
    previous: Option<JoinHandle<()>>,
) -> JoinHandle<()> {
    let store = move || {
        let Some(count) = count else {
            return client.call::<IgnoredAny>(&Request::delete(Selection::Key(key)));
        };
        let grant = Request::LeaseGrant(LeaseGrant::new(millis(CRASH_MEMORY)));
        let lease = Some(client.call::<Lease>(&grant)?.lease);
        let value = HostCrashes::of_this_process(count);
        let value = serde_json::to_vec(&value).expect("a count serializes");
        let put = Put::new(key, operands::checked_value(value)?);
        client.call::<IgnoredAny>(&Request::Put(Put { lease, ..put }))
    };
    thread::spawn(move || {
        drop(previous.map(JoinHandle::join));
        drop(store());
    })
}

/// One claim to the lock, which a thread makes and keeps alive.
pub(super) struct LockThread {
    pub(super) events: Receiver<RolloutEvent>,
    /// The thread releases the lock when this is closed.
    wanted: PipeWriter,
    thread: JoinHandle<()>,
}

impl LockThread {
    pub(super) fn start(
        client: CliNodeClient,
        name: Key,
        bell: &EventBell,
        style: StderrMessageStyle,
    ) -> Result<Self, CliError> {
        let (unwanted, wanted) =
            io::pipe().map_err(|_| CliError::broken(Errno::last(), "a pipe"))?;
        let (send, events) = bell.channel();
        let thread = thread::spawn(move || {
            let output = CliOutputStreams::with_style(style);
            match HeldLease::begin(client, LOCK_TTL) {
                Ok(mut lease) => {
                    let outcome = hold(&mut lease, name, &unwanted, &send, &output);
                    send(RolloutEvent::LockLost(outcome.err()));
                    locking::release_lease(lease, None, &output);
                }
                Err(error) => drop(send(RolloutEvent::LockLost(Some(error)))),
            }
        });
        Ok(Self { events, wanted, thread })
    }

    /// Returns the thread, which ends once the lock is released.
    pub(super) fn release(self) -> JoinHandle<()> {
        drop(self.wanted);
        self.thread
    }
}

/// Returns when the lease has ended, or the lock is no longer wanted.
fn hold(
    lease: &mut HeldLease,
    name: Key,
    unwanted: &PipeReader,
    send: &impl Fn(RolloutEvent) -> bool,
    output: &CliOutputStreams,
) -> Result<(), CliError> {
    let value = locking::host_and_pid();
    let spec = LockSpec { name, sharing: Sharing::Exclusive, value, is_election: false };
    let is_unwanted = || waiting::has_ended(unwanted.as_fd());
    let request = spec.claim(lease.id, false);
    let claim = PendingLockClaim::new(request, false, None, lease, unwanted.as_fd());
    let LockClaimOutcome::Held(token) = claim.wait(is_unwanted, output)? else { return Ok(()) };
    send(RolloutEvent::Granted(token));
    while lease.turn().is_ok() && !is_unwanted() {
        let wake_at = Instant::now() + lease.wake_at().remaining();
        let fds = lease.as_fd().into_iter().chain([unwanted.as_fd()]);
        waiting::until_readable_by(fds, Some(wake_at));
    }
    Ok(())
}
