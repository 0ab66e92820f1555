//! The event loop that drives the core, in a single task.
//!
//! Each round collects the waiting inputs, and lets the core process them. Then it commits: it
//! sends the messages and answers that need not wait for the disk, and passes the new records to
//! the log writer. The end of their sync is another input. All records that arise during one sync
//! share the next one.

mod backpressure;
mod diagnostics;
mod effects;
pub(crate) mod housekeeping;
mod metrics;
pub(crate) mod requests;
mod self_fencing;
mod shutdown;
mod timer;
mod wakeup;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use common::cluster::hello::Hello;
use common::consensus::Raft;
use common::node::files::Storage;
use common::node::{Node, Snapshot};
use common::step::{Answer, Effects, Input, Protocol, RequestId};
use common::storage::snapshot::Kind;
use distdb_protocol::identity::NodeId;
use distdb_protocol::sizes::{ENTRY_BYTES_MAX, RAFT_RECORD_BYTES_MAX};
use distdb_protocol::time::{Time, millis};
use distdb_service::server::ShutdownSignals;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::agent::member_side::AgentRegistry;
use crate::control::ClientInput;
use crate::control::clients::ConnectedClients;
use crate::control::reactor::SocketPoller;
use crate::control::socket::ControlSocket;
use crate::disk::keyring::Keyring;
use crate::disk::log_writer::DiskSyncOutcome;
use crate::disk::snapshot_writer::{SnapshotWriteResult, SnapshotWriter};
use crate::disk::write_queue::BackgroundWriteDisk;
use crate::driver::requests::backup::BackupStreams;
use crate::driver::requests::explain::PendingExplainRequests;
use crate::driver::requests::{audit_log, invite, login_throttle};
use crate::driver::wakeup::{EventLoopWaitState, EventLoopWakeReason};
use crate::fault::FaultInjector;
use crate::join::discovery::PendingClusterInit;
use crate::observe::event_sink::DiagnosticEventSink;
use crate::peers::link::PeerLink;
use crate::peers::{
    JoinReplySender, LamportStampedMessages, PeerInput, PeerLinkClusterView, PeerLinks,
};
use crate::process::{SystemdNotifier, watchdog};

/// The most client inputs that one iteration of the event loop adds to the input that woke it. The
/// same limit applies separately to peer inputs.
///
/// A large batch shares the cost of one disk write, but makes its first clients wait longer.
const BATCH_INPUTS_MAX: usize = 1_024;

/// One iteration of the event loop stops taking inputs once their total size exceeds this limit.
/// The inputs, including the last one, then still fit into one log record.
const BATCH_BYTES_MAX: usize = ENTRY_BYTES_MAX;

const _: () = assert!(BATCH_BYTES_MAX + ENTRY_BYTES_MAX <= RAFT_RECORD_BYTES_MAX);

/// One iteration of the event loop stops taking further inputs after this time. A single input can
/// take milliseconds, for example a `list` request, or a message with a thousand log entries.
const BATCH_TIME_MAX: Duration = Duration::from_millis(10);

/// When no input is waiting, the event loop yields to the tasks that read sockets, so that more
/// inputs can share its next disk write. It does so at most this many times per iteration.
const YIELDS_MAX: u32 = 3;

/// A watch that has fallen behind catches up from the stored history. One iteration of the event
/// loop serves such watches on at most this many client connections. The limit is low, because each
/// connection may get a message of the maximum size.
const CATCH_UP_CONNECTIONS_MAX: usize = 4;

/// The state of the event loop: the node's state machine (`node`), and its connections to the disk,
/// clients and peers.
pub(crate) struct Driver {
    pub(crate) node: Node,
    pub(crate) storage: Storage<BackgroundWriteDisk>,
    pub(crate) synced: mpsc::Receiver<DiskSyncOutcome>,
    pub(crate) keyring: Keyring,
    /// When the disk was last checked and found full; `None` if it was not full.
    pub(crate) full_since: Option<Instant>,
    pub(crate) housekeeping: housekeeping::HousekeepingSchedule,
    /// Whether this node may have been dropped from the cluster by `distdbd recover`, which makes
    /// one surviving node the only member. Set when a peer reports this node's removal without
    /// ruling that out. The warning at exit then explains how to undo a recovery.
    pub(crate) may_be_left_behind: bool,
    pub(crate) fencing: self_fencing::SelfFencing,
    pub(crate) snapshot_writer: SnapshotWriter,
    pub(crate) written: mpsc::Receiver<SnapshotWriteResult>,
    /// Computations that are too long for the event loop. Each runs on a blocking thread.
    pub(crate) jobs: JoinSet<()>,
    /// The instant from which all `Time` values that are passed to `node` are measured.
    pub(crate) origin: Instant,
    pub(crate) clients: ConnectedClients,
    pub(crate) poller: SocketPoller,
    /// An empty vector that each iteration of the event loop reuses for its answers to clients.
    /// With thousands of watch events, growing a new vector each time would take a tenth of the
    /// processing time.
    pub(crate) spare_answers: Vec<(RequestId, Answer)>,
    pub(crate) backups: BackupStreams,
    pub(crate) pending_explains: PendingExplainRequests,
    pub(crate) audit_log: audit_log::AuditLog,
    pub(crate) login_throttle: login_throttle::LoginThrottle,
    /// The round-robin cursor for watches that have fallen behind: the id of the client connection
    /// that was last sent the changes that it had missed.
    pub(crate) fed: u64,
    /// Whether the event loop must yield before its next iteration, so that other tasks can read
    /// their sockets.
    ///
    /// Set when an iteration has hit its time or size limit. Also set after a request that counts
    /// against its user's budget of work per iteration, because more may be waiting for that
    /// budget.
    pub(crate) must_yield: bool,
    pub(crate) client_inputs: mpsc::Receiver<ClientInput>,
    pub(crate) held: backpressure::HeldClientInputs,
    /// Background tasks use this to send their answers to client requests back to the event loop.
    /// It is the sending end of `client_inputs`.
    pub(crate) answers: mpsc::Sender<ClientInput>,
    pub(crate) peers: PeerLinks,
    pub(crate) peer_inputs: mpsc::Receiver<PeerInput>,
    /// The nodes that have asked to join and await the core's answer, oldest first.
    pub(crate) newcomers: VecDeque<JoinReplySender>,
    /// The random secret of each pending request to invite a member or an agent. It is kept here
    /// until the reply, which gives it to the client as part of the join token.
    pub(crate) secrets: BTreeMap<RequestId, invite::TokenSecret>,
    /// Passes `init` requests to the discovery task, which finds or creates this node's cluster.
    /// `None` unless the node is set up to join with `--secret-file`, and has no join token.
    pub(crate) discovery: Option<mpsc::Sender<PendingClusterInit>>,
    /// Notified when the send queue of a peer link has shrunk. Client writes that backpressure has
    /// delayed may then be able to proceed.
    pub(crate) drained: Arc<Notify>,
    pub(crate) view: watch::Sender<PeerLinkClusterView>,
    /// Whether the handshake message in `view`, with which this node introduces itself to peers, is
    /// out of date. A change to that message is published only once it is durable on disk.
    pub(crate) is_view_behind: bool,
    pub(crate) registry: watch::Sender<AgentRegistry>,
    pub(crate) faults: FaultInjector,
    pub(crate) socket: ControlSocket,
    pub(crate) client_writers: TaskTracker,
    pub(crate) supervisor: SystemdNotifier,
    pub(crate) event_sink: DiagnosticEventSink,
    /// The daemon's command-line settings, for bug reports.
    pub(crate) settings: Vec<String>,
    /// `None` until the shutdown begins.
    pub(crate) shutdown: Option<shutdown::GracefulShutdown>,
}

impl Driver {
    /// Runs the node until it gets a signal, or is removed from its cluster.
    ///
    /// # Errors
    ///
    /// Fails if the disk or the trace file has failed. The node must then exit.
    pub(crate) async fn run(mut self, mut signals: ShutdownSignals) -> io::Result<()> {
        let mut effects = Effects::default();
        self.send_wall_clock(&mut effects);
        self.node.step(self.now(), Input::Start, &mut effects);
        if self.peers.shared().excluded.is_cancelled() {
            self.on_twin(&mut effects);
        }
        // Wait until this start of the node is recorded on disk. No peer may hear from this process
        // before then.
        self.commit_and_wait(effects)?;
        self.report();
        self.storage.disk_mut().wait();
        self.supervisor.ready();
        let mut waiting = EventLoopWaitState::new(watchdog::start());
        loop {
            watchdog::round();
            if std::mem::take(&mut self.must_yield) || self.clients.has_more() {
                // Yield, so that the tasks that read sockets can run before the next iteration.
                tokio::task::yield_now().await;
            }
            let wake = self.wait(&mut signals, &mut waiting).await;
            let bytes = wake.bytes();
            let mut effects = Effects::reusing(std::mem::take(&mut self.spare_answers));
            self.check_for_lost_files(&mut effects);
            let now = Instant::now();
            self.check_free_space(now, bytes, &mut effects)?;
            match wake {
                EventLoopWakeReason::Signal(name) if self.shutdown.is_some() => {
                    tracing::warn!(signal = name, "exiting immediately");
                    return Ok(());
                }
                EventLoopWakeReason::Signal(name) => self.on_signal(name),
                EventLoopWakeReason::Peer(input) => self.on_peer(input, &mut effects)?,
                EventLoopWakeReason::Synced(synced) => self.on_synced(synced, &mut effects)?,
                EventLoopWakeReason::Client(input) => {
                    if let Some(input) = self.admit(input) {
                        self.on_client(now, input, &mut effects);
                    }
                }
                EventLoopWakeReason::Written(outcome) => {
                    self.on_snapshot_written(outcome, &mut effects)?;
                }
                EventLoopWakeReason::JobEnded(Err(error)) => {
                    std::panic::resume_unwind(error.into_panic())
                }
                EventLoopWakeReason::JobEnded(Ok(()))
                | EventLoopWakeReason::Deadline
                | EventLoopWakeReason::Drained
                | EventLoopWakeReason::Writable => {}
            }
            self.drain(bytes, &mut effects).await?;
            if let Ok(synced) = self.synced.try_recv() {
                self.on_synced(synced, &mut effects)?;
            }
            self.await_drain(&mut effects);
            self.refuse_timed_out(&mut effects);
            self.catch_up_watches(&mut effects);
            // Under load, an input is always ready before the timer can fire. So check in every
            // iteration whether the node's next deadline has passed.
            let is_due = self.node.deadline().is_some_and(|deadline| deadline <= self.now());
            if is_due {
                self.send_wall_clock(&mut effects);
                self.node.step(self.now(), Input::Tick, &mut effects);
            }
            if self.commit(effects)? || self.housekeeping.is_report_due(Instant::now()) {
                self.report();
                self.socket.restore_if_deleted();
            } else if self.shutdown.is_some() || self.registry.borrow().is_behind(&self.node) {
                self.notify_agents();
            }
            if self.may_end() {
                return self.end(signals).await;
            }
        }
    }

    fn now(&self) -> Time {
        self.time_of(Instant::now())
    }

    fn time_of(&self, instant: Instant) -> Time {
        Time(instant - self.origin)
    }

    /// Gives the core the time of the operating system's clock. Between two readings, the core
    /// uses the monotonic clock.
    fn send_wall_clock(&mut self, effects: &mut Effects<Node>) {
        self.housekeeping.on_wall_read(Instant::now());
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let unix_ms = millis(since_epoch);
        let unix_ms = unix_ms.saturating_add_signed(self.faults.clock_offset_ms());
        self.node.step(self.now(), Input::Wall(unix_ms), effects);
    }

    /// Lets watches that have fallen behind catch up, by sending them changes that they have
    /// missed. Serves their connections round-robin, and skips clients that have too much unread
    /// output.
    fn catch_up_watches(&mut self, effects: &mut Effects<Node>) {
        let (before, behind): (Vec<u64>, Vec<u64>) =
            self.node.catching_up().partition(|connection| *connection <= self.fed);
        let in_turn = behind.into_iter().chain(before);
        let writable = in_turn.filter(|connection| self.clients.is_writable(*connection));
        for connection in writable.take(CATCH_UP_CONNECTIONS_MAX).collect::<Vec<_>>() {
            self.node.step(self.now(), Input::Writable { connection }, effects);
            self.fed = connection;
        }
    }

    /// Handles more of the waiting peer and client inputs, up to the `BATCH_*` limits, so that they
    /// share one disk write. `bytes` is the size of the input that this iteration of the event loop
    /// has already handled.
    async fn drain(&mut self, mut bytes: usize, effects: &mut Effects<Node>) -> io::Result<()> {
        let begun = Instant::now();
        let mut yields = 0;
        let mut has_new_inputs = false;
        for _ in 0..BATCH_INPUTS_MAX {
            let mut is_idle = true;
            if let Ok(input) = self.peer_inputs.try_recv() {
                bytes += input.bytes();
                self.check_free_space(Instant::now(), input.bytes(), effects)?;
                self.on_peer(input, effects)?;
                is_idle = false;
            }
            if let Some(input) = self.next_client_input() {
                bytes += input.bytes();
                let now = Instant::now();
                self.check_free_space(now, input.bytes(), effects)?;
                self.on_client(now, input, effects);
                is_idle = false;
            }
            let is_full = begun.elapsed() > BATCH_TIME_MAX || bytes > BATCH_BYTES_MAX;
            self.must_yield |= is_full;
            if is_full || is_idle && (!has_new_inputs || yields == YIELDS_MAX) {
                break;
            }
            has_new_inputs = !is_idle;
            if is_idle {
                yields += 1;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    fn on_snapshot_written(
        &mut self,
        outcome: SnapshotWriteResult,
        effects: &mut Effects<Node>,
    ) -> io::Result<()> {
        let (kind, file) = outcome?;
        if let Some((mark, length)) = file {
            self.storage.disk_mut().on_snapshot(kind.name(mark), length);
        }
        let mark = file.map(|(mark, _)| mark);
        self.node.step(self.now(), Input::written(kind, mark), effects);
        Ok(())
    }

    fn on_peer(&mut self, input: PeerInput, effects: &mut Effects<Node>) -> io::Result<()> {
        let now = self.now();
        match input {
            PeerInput::Up { hello, link } => self.on_link_up(now, hello, *link, effects)?,
            PeerInput::Messages { from, serial, messages, bytes: _ } => {
                if self.peers.is_current(from, serial) {
                    self.on_messages(now, from, messages, effects);
                }
            }
            PeerInput::Receiving { from, serial } if self.peers.is_current(from, serial) => {
                self.node.step(now, Input::Receiving(from), effects);
            }
            PeerInput::Knocked { from, process, answer } => {
                drop(answer.send(self.peers.judge(from, process)));
                self.node.step(now, Input::Knocked(from), effects);
            }
            PeerInput::Excluded => self.on_twin(effects),
            PeerInput::Down { from, serial } if self.peers.is_current(from, serial) => {
                self.peers.disconnect(from);
                self.node.step(now, Input::PeerDown(from), effects);
            }
            PeerInput::Receiving { .. } | PeerInput::Down { .. } => {} // From a closed link.
            PeerInput::Newcomer { hello, ticket, answer } => {
                self.newcomers.push_back(answer);
                self.node.step(now, Input::Newcomer(hello, ticket), effects);
            }
            PeerInput::Receptions(all) => {
                for reception in all {
                    self.node.step(now, Input::Reception(reception), effects);
                }
            }
            PeerInput::Inspected(purpose, answer) => drop(answer.send(self.own_report(purpose))),
            PeerInput::Queried(answer) => drop(answer.send(self.node.knowledge().into_report())),
            PeerInput::Surveyed(surveyed) => self.on_surveyed(*surveyed, effects),
            PeerInput::Forming(step) => self.node.step(now, Input::Forming(step), effects),
            PeerInput::Removed { address, may_be_recovery } => {
                self.on_refused_as_removed(&address, may_be_recovery, effects);
            }
            PeerInput::Enrol(request) => self.node.step(now, Input::Enrol(request), effects),
            PeerInput::AgentLink { index, is_up } => {
                self.node.step(now, Input::AgentLink { index, is_up }, effects);
            }
            PeerInput::PortClosed(member) => {
                self.node.step(now, Input::PortClosed(member), effects);
            }
            PeerInput::OwnAddress(address) => {
                self.node.step(now, Input::OwnAddress(address), effects);
            }
            PeerInput::KeyMade(key) => self.node.step(now, Input::KeyMade(key), effects),
            PeerInput::Verified { node, outcome } => {
                self.node.step(now, Input::Verified { node, outcome }, effects);
            }
            PeerInput::SnapshotBytes(to, bytes) => {
                self.node.step(now, Input::SnapshotProgress { to, bytes }, effects);
            }
            PeerInput::SnapshotSent { to, index } => {
                self.node.step(now, Input::SnapshotSent { to, index }, effects);
            }
            PeerInput::SnapshotReceived { snapshot, clock, length } => {
                self.storage.disk_mut().on_snapshot(Kind::Raft.name(snapshot.last.index.0), length);
                self.node.hear(clock);
                self.node.step(now, Input::SnapshotReceived(Snapshot::Raft(snapshot)), effects);
            }
        }
        Ok(())
    }

    fn on_link_up(
        &mut self,
        now: Time,
        hello: Box<Hello>,
        link: PeerLink,
        effects: &mut Effects<Node>,
    ) -> io::Result<()> {
        // Drop the new link if the peer is already connected: another process with a copy of the
        // peer's key may have opened it. If the old link is in fact dead, it times out within an
        // election timeout, and the peer dials again.
        //
        // Also drop the link if this node has fenced itself (stopped acting as a member).
        if self.node.is_connected(hello.node) || self.fencing.is_fenced() {
            self.node.step(now, Input::Knocked(hello.node), effects);
            return Ok(());
        }
        // Commit first, so that messages for the previous link are not sent on the new one.
        self.commit(std::mem::take(effects))?;
        self.peers.connect(&hello, link);
        self.node.step(now, Input::PeerUp(hello), effects);
        Ok(())
    }

    fn on_messages(
        &mut self,
        now: Time,
        from: NodeId,
        messages: LamportStampedMessages,
        effects: &mut Effects<Node>,
    ) {
        self.node.hear(messages.clock);
        if let Some(last) = messages.backup {
            self.node.step(now, Input::LastBackup(last), effects);
        }
        if let Some(pulse) = messages.pulse {
            self.peers.hear_pulse(from, pulse);
        }
        for message in messages.messages {
            self.node.step(now, Input::Message { from, message }, effects);
        }
    }

    fn on_client(&mut self, mut now: Instant, input: ClientInput, effects: &mut Effects<Node>) {
        match input {
            ClientInput::Opened { connection, client } => self.clients.open(connection, *client),
            ClientInput::Request { id, mut call, taken } => {
                self.housekeeping.on_work(now);
                if self.housekeeping.is_wall_due(now) {
                    self.send_wall_clock(effects);
                    now = Instant::now(); // The core's time must not run backwards.
                }
                self.must_yield |= taken.time_slice.is_some();
                let secret = invite::generate_secret(&mut call);
                if self.clients.expect(id, &call, taken) {
                    self.secrets.extend(secret.map(|secret| (id, secret)));
                    self.on_request(self.time_of(now), id, call, effects);
                }
            }
            ClientInput::Answered { id, outcome } => {
                effects.answer(id, Answer::Reply(self.node.header(), outcome));
            }
            ClientInput::Scraped(probe, answer) => drop(answer.send(self.answer_probe(probe))),
            ClientInput::Closed { connection } => {
                self.backups.on_closed(connection);
                let oldest = self.backups.oldest_revision();
                self.node.step(self.now(), Input::KeepChangesAfter(oldest), effects);
                for request in self.clients.on_closed(connection) {
                    self.secrets.remove(&request);
                    self.node.step(self.now(), Input::Abandoned(request), effects);
                }
            }
        }
    }

    fn notify_agents(&self) {
        let is_leaving = self.shutdown.is_some() || self.fencing.is_fenced();
        self.registry
            .send_if_modified(|registry| registry.update(&self.node, self.now(), is_leaving));
    }

    /// Publishes the node's current state to the tasks that connect to peers, to the connected
    /// agents, and to systemd.
    fn report(&mut self) {
        self.housekeeping.on_reported(Instant::now());
        self.notify_agents();
        self.is_view_behind = !self.node.is_identity_durable();
        if self.node.cluster().is_some()
            && !self.fencing.is_fenced()
            && !self.is_view_behind
            && let Some(rename) = self.keyring.settle(self.node.hello().keys.current)
        {
            self.storage.disk_mut().queue(|disk| rename().map(|()| disk.on_new_key()));
        }
        if let Some(leader) = self.node.raft().and_then(Raft::leader) {
            self.clients.meter.see_leader(leader);
        }
        let mut current = self.peers.view_of(&self.node, &self.keyring.used);
        self.log_progress(current.hello.node);
        self.save_member_limits();
        self.view.send_if_modified(|view| {
            if self.is_view_behind {
                if view.hello.cluster.is_none() {
                    return false;
                }
                current.hello = view.hello.clone();
            }
            let is_other = *view != current;
            *view = current;
            is_other
        });
        self.supervisor.status(self.fencing.summary().unwrap_or_else(|| self.node.summary()));
    }
}
