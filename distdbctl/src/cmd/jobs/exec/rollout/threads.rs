//! The threads that talk to the cluster, so that the main thread never waits for it.

use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use distdb_client::raw::Clock;
use distdb_protocol::client::acquire::{self, Acquire};
use distdb_protocol::client::lock::LockSpec;
use distdb_protocol::client::watch::Event;
use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::{Put, Selection};
use distdb_protocol::ops::locks::{LeaseGrant, Sharing};
use distdb_protocol::ops::reply::Lease;
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::millis;
use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};
use serde::de::IgnoredAny;

use crate::cmd::jobs::exec::rollout::machine::LOCK_TTL;
use crate::cmd::jobs::exec::rollout::messages::{RolloutEvent, StoreReply, StoreRequest};
use crate::cmd::jobs::exec::updates::RETRY_PAUSE;
use crate::cmd::jobs::locking;
use crate::cmd::jobs::locking::claim::PendingLock;
use crate::connect::change_watcher::KeyChangeWatcher;
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::operands;
use crate::output::{CliOutputStreams, StderrMessageStyle};
use crate::process::waiting;
use crate::rollout::observer::RolloutObserver;
use crate::rollout::records::{CrashCount, HostCrashes};
use crate::rollout::store::RolloutStore;

/// The capacity of each thread's event channel. A thread blocks while its channel is full.
const EVENTS_MAX: usize = 2;

/// How long the cluster keeps a host's count of command crashes. The count must still exist when a
/// supervisor such as systemd restarts `exec`, so this exceeds the usual restart delay.
const CRASH_COUNT_TTL: Duration = Duration::from_secs(600);

/// An eventfd with which the background threads wake the main thread when they have sent an event.
#[derive(Clone)]
pub(super) struct EventBell(Arc<EventFd>);

impl EventBell {
    pub(super) fn new() -> Result<Self, CliError> {
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        Ok(Self(Arc::new(bell.map_err(|errno| CliError::broken(errno, "the watch"))?)))
    }

    /// Clears the wake-up. Call it before polling the channels, so that no event is missed.
    pub(super) fn reset(&self) {
        let _ = self.0.read();
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Creates an event channel whose send function also wakes the main thread. That function
    /// returns `false` if the receiver is gone.
    fn channel(&self) -> (impl Fn(RolloutEvent) -> bool + use<>, Receiver<RolloutEvent>) {
        let (sender, receiver) = mpsc::sync_channel(EVENTS_MAX);
        let bell = Arc::clone(&self.0);
        (move |event| sender.send(event).is_ok() && bell.write(1).is_ok(), receiver)
    }
}

/// Starts a thread that sends `Changed` whenever the settings or the rollout's progress change in
/// the cluster. It sets `has_reconnected` each time its watches are started or restarted.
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
            // Don't print a watch error here. The `Changed` event below makes the state machine
            // read the keys, and that read reports the error.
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

/// Reads and writes the rollout's keys for the rollout's state machine. It runs on its own thread,
/// so that the main thread never waits for the cluster.
pub(super) struct RequestServer {
    pub(super) store: RolloutStore,
    pub(super) observer: RolloutObserver,
    pub(super) has_reconnected: Arc<AtomicBool>,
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
        request.execute(&mut self.observer, &mut self.store, RolloutStore::replace)
    }
}

/// Starts a thread that stores or deletes this host's crash count, once the `previous` such thread
/// has ended. Errors are ignored: a crash loop is then detected one crash later.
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
        let grant = Request::LeaseGrant(LeaseGrant::new(millis(CRASH_COUNT_TTL)));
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

/// A thread that requests the rollout's lock once, and keeps the lock's lease alive.
pub(super) struct LockThread {
    pub(super) events: Receiver<RolloutEvent>,
    /// Closing this pipe makes the thread release the lock.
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
            hold(client, name, &unwanted, &send, &CliOutputStreams::with_style(style));
        });
        Ok(Self { events, wanted, thread })
    }

    /// Tells the thread to release the lock and end. Returns the thread, to wait for that.
    pub(super) fn release(self) -> JoinHandle<()> {
        drop(self.wanted);
        self.thread
    }
}

/// Acquires the rollout's lock `name`, and holds it until its lease ends, or until the main thread
/// asks for its release by closing the pipe `unwanted`.
fn hold(
    client: CliNodeClient,
    name: Key,
    unwanted: &PipeReader,
    send: &impl Fn(RolloutEvent) -> bool,
    output: &CliOutputStreams,
) {
    let described = output.has_spectator().then(|| name.clone());
    let value = locking::host_and_pid();
    let spec = LockSpec { name, sharing: Sharing::Exclusive, value, is_election: false };
    let acquire = Acquire::lock(Clock::Boot.now(), spec, LOCK_TTL, None, client.policy());
    let mut pending = PendingLock::new(client, acquire.failing_early(), described);
    let is_unwanted = || waiting::has_ended(unwanted.as_fd());
    let outcome = loop {
        match pending.wait(Some(unwanted.as_fd()), is_unwanted, output) {
            Ok(Some(acquire::Event::Leased(_))) => {}
            outcome => break outcome,
        }
    };
    let mut lease = pending.into_lease();
    if let (Ok(Some(acquire::Event::Held(Some(token)))), Some(lease)) = (&outcome, &mut lease) {
        send(RolloutEvent::Granted(*token));
        while lease.turn().is_ok() && !is_unwanted() {
            let wake_at = Instant::now() + lease.wake_at().remaining();
            let fds = lease.as_fd().into_iter().chain([unwanted.as_fd()]);
            waiting::until_readable_by(fds, Some(wake_at));
        }
    }
    send(RolloutEvent::LockLost(outcome.err()));
    if let Some(lease) = lease {
        locking::release_lease(lease, output);
    }
}
