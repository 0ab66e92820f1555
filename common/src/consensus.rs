//! Raft's consensus (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm",
//! extended version, cited as "Raft"; Ongaro's dissertation, cited as "thesis").
//!
//! The members agree on one log. A majority is enough: the others may be slow, cut off or dead.
//! Nothing committed is lost while a majority of the disks is intact.
//!
//! Consensus does not interpret the commands in its entries, and knows nothing of clients or keys.
//! Those belong to [`crate::modes::raft`], which drives consensus through these methods:
//!
//! - [`Raft::propose`] appends a command at the leader.
//! - [`Raft::next_committed`] returns the entries to apply, in the order of the log.
//! - [`Raft::begin_read`] and [`Raft::confirmed_round`] determine when a read may be answered.
//! - [`Raft::leader`] is the leader, if one is known.
//!
//! # The rules
//!
//! 1. **Terms.** Time is divided into terms, with at most one leader each. A node that hears of a
//!    later term adopts it, and becomes a follower (§5.1). Term and vote are durable before they
//!    are sent.
//! 2. **Election** (`election`). If a follower does not hear from a leader for a random election
//!    timeout, it first asks whether it could win (thesis §9.6: pre-vote), then begins a new term
//!    and asks for votes. A node has one vote in each term, and gives it only to a log that is at
//!    least as up to date as its own (§5.4.1). While it hears from a leader, it ignores candidates
//!    (thesis §4.2.3). A leader that does not hear from a majority for an election timeout steps
//!    down. Bytes of a long message count as contact (`slow_link_liveness`). The time that a vote
//!    takes to sync does not count against an election.
//! 3. **Replication** (`replication`, `append`). A leader begins its term with an entry of its own
//!    (§8). It appends proposals, and sends them while it syncs its own disk (thesis §10.2.1),
//!    several messages ahead. A follower accepts entries only after one that both have (§5.3), and
//!    removes only entries that conflict. A busy leader serves its fastest majority first
//!    (`fastest_majority`).
//! 4. **Commit.** An entry of the leader's own term is committed once a majority has it on disk,
//!    and all earlier ones with it (§5.4.2). The leader need not be part of that majority
//!    (`disk_latency`). Committed entries are applied in order, even before they are durable here.
//! 5. **Reads** (`read_index`). A leader records its commit index. What is read from a state with
//!    that index is up to date once a majority has acknowledged a round that began later (thesis
//!    §6.4).
//! 6. **Membership** (`membership`). Voters are added or removed one at a time (thesis §4.1), and
//!    only after the leader has committed an entry of its term (erratum of 2015). New nodes are
//!    learners first (§4.2.1). A configuration is in use as soon as it is in the log.
//! 7. **Snapshots** (`compaction`). A snapshot of the state replaces the beginning of the log (§7).
//!    A member that needs dropped entries gets a snapshot, on a separate connection. The entries
//!    after it are kept while the member makes progress (`log_retention`).
//! 8. **Transfer** (`leader_transfer`). A leader brings another member up to date, and asks it to
//!    begin an election at once (thesis §3.10).
//! 9. **Feeding** (`append`; not in Raft). Any member may pass committed entries on to a non-voter,
//!    since those are in the log of every later leader (§5.4.3). The receiver adopts the sender's
//!    term if that is later, appends the entries as in rule 3, and commits them. A voter ignores
//!    such entries. Spec: TraceHandleFed in `TraceRaft.tla`.
//!
//! Safety depends on these rules alone. The rest of this module is policy:
//!
//! - `health`: a member counts as working if it stores and applies entries. Only working members
//!   are promoted, feed observers, or count when the voters are changed.
//! - `observers`: the number of voters is limited. A tree of followers and observers determines
//!   who feeds each of the other members under rule 9.
//! - `autopilot`: decides who votes, who leads and who is removed. `placement` connects it to this
//!   type.
//!
//! ```text
//!          leader                       follower
//!  command ─▶│ append to the log            │
//!            │── Append (early) ───────────▶│ append to the log
//!            │ sync                         │ sync
//!            │◀──────────────── Appended ───│
//!            │ commit ─▶ to apply           │
//!            │── Append (commit index) ────▶│ commit ─▶ to apply
//! ```
//!
//! # Invariants
//!
//! - Term, commit index and applied index only grow; a node votes once in a term.
//! - A committed entry is never removed: `append` refuses a message that would remove one.
//! - [`Effects::send_early`] sends before the sync, so it is used only for messages that promise
//!   nothing unsynced: entries of a durable term, pre-votes, what a majority has stored, and the
//!   durable position.
//! - `durable` is the last entry in a synced frame (`persistence`): a follower acknowledges, and a
//!   leader counts itself, only up to there.
//! - Each change of the term, the vote or the log is durable, being synced, or marked as unsaved.
//!
//! `invariants` asserts what a node can check by itself; debug builds run the checks that need no
//! pass over the log after each flush.
//!
//! # Not done
//!
//! - Leader leases: each read costs a round. (Thesis §6.4.1; they would depend on clocks.)
//! - Joint consensus (§6): one voter at a time is enough for a handful of machines.

mod accessors;
mod append;
mod autopilot;
mod compaction;
pub mod configuration;
mod disk_latency;
mod election;
mod fastest_majority;
mod free_space;
mod health;
mod invariants;
mod leader_transfer;
pub mod log;
mod log_retention;
mod membership;
pub mod message;
mod observers;
mod persistence;
mod placement;
mod progress;
mod read_index;
mod receive_rate;
pub mod record;
mod recovery;
mod replication;
mod slow_link_liveness;
mod state_comparison;
#[cfg(test)]
pub(crate) mod tests;
mod trace;

pub(crate) use health::{ApplyStatus, HANG_TIME};
pub use membership::NotNow;
pub use observers::tree::FED_MAX;
pub use read_index::Round;
pub(crate) use recovery::RaftLogReplay;
pub use recovery::RecoverError;
pub use state_comparison::Machine;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{Index, Term};
use distdb_protocol::time::{Time, Timers};
use rand_chacha::ChaCha8Rng;

use crate::cluster::hello::Hello;
use crate::config::{Config, Profile};
use crate::consensus::append::PendingAppendAck;
use crate::consensus::compaction::SnapshotTracker;
use crate::consensus::configuration::Configurations;
use crate::consensus::disk_latency::LeaderDiskLatency;
use crate::consensus::health::HealthMonitor;
use crate::consensus::leader_transfer::LeaderTransfer;
use crate::consensus::log::Log;
use crate::consensus::message::{Impairments, Message};
use crate::consensus::observers::feeder_assignment::ObserverFeederAssignment;
use crate::consensus::observers::feeding::ObserverReplicationState;
use crate::consensus::observers::heartbeat_relay::HeartbeatRelay;
use crate::consensus::persistence::{HardState, RunningSync, UnsavedRaftChanges};
use crate::consensus::placement::{Placement, Steering};
use crate::consensus::progress::FollowerProgress;
use crate::consensus::read_index::HeartbeatRounds;
use crate::consensus::record::Record;
use crate::consensus::state_comparison::{StateHashCheckpoints, StateHashComparison};
use crate::step::held_effects::FlushSaveMode;
use crate::step::{Input, Protocol};
use crate::storage::FreeSpace;
use crate::storage::snapshot::Kind;

type Effects = crate::step::Effects<Raft>;

/// The Raft state machine of one member of the cluster.
#[derive(Debug)]
pub struct Raft {
    config: Config,
    rng: ChaCha8Rng,
    // Persistent state (Raft Figure 2).
    term: Term,
    voted_for: Option<NodeId>,
    log: Log,
    // Volatile state.
    commit_index: Index,
    last_applied: Index,
    /// The hash and size of the replicated state after the last applied entry.
    machine: Machine,
    checkpoints: StateHashCheckpoints,
    configurations: Configurations,
    role: RaftRole,
    unsaved: UnsavedRaftChanges,
    /// Whether the write-ahead log is synced in the background, so that the node keeps handling
    /// inputs during an fsync.
    has_writer: bool,
    syncing: Option<RunningSync>,
    /// The term, vote and commit index in the last synced frame of the write-ahead log.
    saved: HardState,
    /// The index of the last entry that is synced to this node's disk.
    durable: Index,
    /// The highest committed index that every member is known to have stored. No member needs the
    /// entries up to here, so they may be dropped from memory. Non-voters that have been down for
    /// long are not counted.
    stored_by_all: Index,
    /// The connected peers. Each maps to the election timeout to use while that peer is the leader,
    /// which is longer than the configured one if the peer's heartbeat interval is long.
    peers: BTreeMap<NodeId, Duration>,
    /// The response to AppendEntries that this follower has yet to send to the leader, if any.
    acknowledgement: Option<PendingAppendAck>,
    /// The highest heartbeat round number that this node has received from the leader in the
    /// current term. Acknowledging it confirms the leadership, which the leader needs for reads.
    round: u64,
    timers: Timers<RaftTimer>,
    snapshots: SnapshotTracker,
    standing: Standing,
    /// The free space on this node's disk.
    free_space: FreeSpace,
    /// The term, first index and total size in bytes of the entries that this node last rejected
    /// because its disk had no space for them.
    rejected_entries: (Term, Index, u64),
    /// Whether the cluster has disk space for writes, according to the leader's last message.
    leader_has_space: bool,
    /// The commit index that the leader has last reported.
    leader_commit: Index,
    /// Whether this node is in the last phase of a graceful shutdown, in which it starts no
    /// elections. The phase begins once the node no longer waits for a replacement voter, or for
    /// peers to confirm its shutdown.
    is_retiring: bool,
    leader_heard_at: Time,
    /// The most recently removed member, as of the last call of [`Self::take_removed`]. That method
    /// compares against it to detect new removals.
    last_removed_reported: Option<NodeId>,
    feeding: ObserverReplicationState,
    relay: HeartbeatRelay,
    health: HealthMonitor,
    placement: Placement,
    /// The members whose logs have lost acknowledged entries. The value is the time at which this
    /// node, as leader, noticed the loss.
    fell_back: BTreeMap<NodeId, Time>,
}

/// The role of a node in its term (Raft Figure 4, with pre-vote).
#[derive(Debug)]
enum RaftRole {
    Follower {
        leader: Option<NodeId>,
    },
    /// A node that asks for pre-votes. If it comes from an election that timed out, `real_votes`
    /// holds the votes from that election. It keeps counting those, because a voter with a slow
    /// disk may answer late.
    PreCandidate {
        votes: BTreeSet<NodeId>,
        real_votes: Option<BTreeSet<NodeId>>,
        /// Whether this pre-candidate has given way to another one, to avoid a split vote. It then
        /// ignores the pre-votes that it receives.
        is_withdrawn: bool,
    },
    Candidate {
        votes: BTreeSet<NodeId>,
        refusals: BTreeSet<NodeId>,
    },
    Leader(Box<LeaderState>),
}

/// The additional state of a leader.
#[derive(Debug)]
struct LeaderState {
    /// The first entry of this leader's term; reads wait until it is committed.
    first: Index,
    /// The replication state of each other member.
    progress: BTreeMap<NodeId, FollowerProgress>,
    rounds: HeartbeatRounds,
    transfer: Option<LeaderTransfer>,
    /// Whether the next `flush` must send the followers all delayed updates. To save messages, the
    /// leader briefly delays a new commit index, and the entries for its slower followers.
    must_send_held_back: bool,
    /// The result of the last comparison of each member's state hash with the leader's.
    state_comparisons: BTreeMap<NodeId, StateHashComparison>,
    since: Time,
    /// The last time that the cluster had disk space for writes, which needs space on the leader
    /// and on a majority of the voters.
    had_space_at: Time,
    disk: LeaderDiskLatency,
    feeders: ObserverFeederAssignment,
    steering: Steering,
    /// Whether this leader has begun a leadership transfer because it is about to stop.
    has_handed_over: bool,
    /// The earliest time for this leader's next attempt at a leadership transfer that is not
    /// urgent, such as one to the preferred zone, or one before its own demotion. This spaces out
    /// the retries.
    next_transfer_at: Time,
}

/// Whether a node may still serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Good,
    /// The node's state differs from that of the other members, so it serves no requests.
    Diverged,
    Removed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RaftTimer {
    /// No leader was heard for an election timeout.
    Election,
    Heartbeat,
    /// The leader must now send its delayed updates. To save messages, it briefly delays a new
    /// commit index, and the entries for its slower followers.
    HeldBack,
    /// This node may send the next batch of committed entries to the non-voters that it replicates
    /// to. The timer enforces a minimum interval between batches.
    Feed,
}

impl Protocol for Raft {
    type Message = Message;
    type Record = Record;
    type Snapshot = Infallible;

    fn step(&mut self, now: Time, input: Input<Message, Infallible>, effects: &mut Effects) {
        match input {
            Input::Start => self.on_start(now, effects),
            Input::Tick => self.on_tick(now, effects),
            Input::PeerUp(hello) => self.on_peer_up(now, &hello, effects),
            Input::PeerDown(peer) => self.on_peer_down(now, peer, effects),
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Receiving(from) => self.on_receiving(now, from, effects),
            Input::Durable(_) => self.on_durable(now, effects),
            Input::Disk(free_space) => self.on_disk(free_space, effects),
            Input::SnapshotWritten(index) => self.on_snapshot_written(Index(index), effects),
            Input::CausalWritten(_) => self.on_causal_written(),
            Input::SnapshotLacking(Kind::Raft) => self.on_snapshot_lacking(),
            Input::SnapshotSent { to, index } => self.on_snapshot_sent(now, to, index.map(Index)),
            Input::Removed => self.on_removed(effects),
            Input::SnapshotProgress { to, bytes } => self.on_snapshot_progress(now, to, bytes),
            Input::AnnounceStop => self.announce_stop(effects),
            Input::Retire => self.on_retire(now, effects),
            Input::SnapshotReceived(none) => match none {},
            // These inputs concern clients or other protocols.
            Input::Request { .. }
            | Input::Abandoned(_)
            | Input::SnapshotLacking(Kind::Causal)
            | Input::Writable { .. }
            | Input::Wall(_)
            | Input::Newcomer(..)
            | Input::Knocked(_)
            | Input::OwnAddress(_)
            | Input::Enrol(_)
            | Input::AgentLink { .. }
            | Input::PortClosed(_)
            | Input::KeepChangesAfter(_)
            | Input::LastBackup(_)
            | Input::KeyMade(_)
            | Input::Forming(_)
            | Input::Verified { .. }
            | Input::Reception(_)
            | Input::Stop => {}
        }
    }

    fn flush(&mut self, now: Time, effects: &mut Effects) {
        self.run_autopilot(now, effects);
        self.retire_when_ready(now, effects);
        self.trim_log();
        if effects.saving != FlushSaveMode::Postponed {
            self.release_old_segments(effects);
        }
        self.begin_due_round();
        self.replicate(now, effects);
        self.confirm_stops(now, effects);
        self.feed(now, effects);
        self.save(now, effects);
        let when = SendTiming::after_save(effects.saving);
        self.acknowledge(when, effects);
        self.advance_commit(now, effects, when);
        self.track_feeder_wait(now);
        self.plan_heartbeat(now);
        self.update_links(now, effects);
        self.report_zone(now, effects);
        self.review_health(now, effects);
        if cfg!(debug_assertions) {
            self.check_cheap_invariants();
        }
    }

    fn deadline(&self) -> Option<Time> {
        [self.timers.next(), self.feeder_deadline(), self.health.deadline()]
            .into_iter()
            .flatten()
            .min()
    }
}

/// When Raft sends a message or an answer: at once, or after the pending writes to its log are
/// synced to the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendTiming {
    Now,
    AfterSync,
}

impl SendTiming {
    /// Chooses the timing for a message that reports how much of the Raft log is durable.
    ///
    /// A `Blocking` save raises the durable index early, before its fsync runs. So the message must
    /// wait for that fsync. The other save modes raise the index after the fsync, so the message
    /// can go at once.
    pub(crate) fn after_save(saving: FlushSaveMode) -> Self {
        if saving == FlushSaveMode::Blocking { Self::AfterSync } else { Self::Now }
    }
}

/// The cap on the leader's heartbeat interval while a voter delays its shutdown until another
/// member has replaced it. The replacement takes a few heartbeats, so faster heartbeats shorten the
/// shutdown.
const HURRIED_HEARTBEAT: Duration = Duration::from_millis(40);

impl Raft {
    fn on_start(&mut self, now: Time, effects: &mut Effects) {
        self.timers.set(RaftTimer::Heartbeat, now.next_beat(self.config.heartbeat_interval));
        self.leader_heard_at = now;
        self.placement.started_at = now;
        self.trace_restart(effects);
        if self.is_sole_voter() {
            self.campaign(now, effects);
        } else {
            self.restart_election_timer(now);
        }
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects) {
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                RaftTimer::Election => self.on_election_timeout(now, effects),
                RaftTimer::Heartbeat => self.on_heartbeat_due(now, effects),
                RaftTimer::HeldBack => self.send_held_back(),
                RaftTimer::Feed => {} // The flush after this tick feeds the observers.
            }
        }
        if self.feeder_deadline().is_some_and(|deadline| deadline <= now) {
            self.report_feeder_failure(now, self.feeder(), effects);
        }
    }

    /// Sets the heartbeat timer if this node needs it. The leader always does. Other members use
    /// the timer only to save their commit index to the disk, so they set it only while that is
    /// unsaved.
    fn plan_heartbeat(&mut self, now: Time) {
        if self.leads() || self.unsaved.commit_index < self.commit_index {
            let is_hurried =
                matches!(&self.role, RaftRole::Leader(leader) if leader.steering.is_hurried);
            let interval = if is_hurried {
                self.config.heartbeat_interval.min(HURRIED_HEARTBEAT)
            } else {
                self.config.heartbeat_interval
            };
            // Use `set_by`, so that a shortened interval also makes a pending heartbeat fire
            // earlier. The interval is shortened while a voter waits to be replaced before it shuts
            // down. To pick the replacement, the leader needs a heartbeat, which shows how much of
            // the log each member has stored.
            self.timers.set_by(RaftTimer::Heartbeat, now.next_beat(interval));
        }
    }

    fn on_heartbeat_due(&mut self, now: Time, effects: &mut Effects) {
        self.on_leader_heartbeat(now, effects);
        self.advance_absences(now, effects);
        self.review_placement();
        self.run_autopilot(now, effects);
        self.assign_feeders(now, effects);
        self.announce_stored_by_all(effects);
        // Save the commit index even if nothing else has changed, so that a restart finds it.
        if self.unsaved.commit_index < self.commit_index {
            self.save_commit();
        }
    }

    fn on_peer_up(&mut self, now: Time, hello: &Hello, effects: &mut Effects) {
        let node = hello.node;
        self.peers.insert(node, hello.patience(self.config.election_timeout));
        self.snapshots.forget(node);
        self.health.on_peer_up(now, hello);
        self.record_link_up(now, hello, effects);
        self.feeding.on_new_link();
        if let RaftRole::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&node)
        {
            progress.reconnect();
        }
        if self.feeder() == Some(node) {
            self.request_entries(effects);
        }
        self.notify_if_removed(node, effects);
    }

    fn on_peer_down(&mut self, now: Time, peer: NodeId, effects: &mut Effects) {
        if self.peers.remove(&peer).is_none() {
            return;
        }
        self.feeding.forget(peer);
        self.health.on_peer_down(peer);
        self.record_link_down(now, peer);
        if self.feeder() == Some(peer) {
            self.report_feeder_failure(now, Some(peer), effects);
        }
        if matches!(self.role, RaftRole::Follower { leader: Some(leader) } if leader == peer) {
            self.role = RaftRole::Follower { leader: None };
            // The connection to the leader has closed, so its process has probably ended. Start an
            // election soon, without waiting for the full timeout. If the leader is alive after
            // all, the nodes that still hear from it refuse the pre-vote.
            let soon = self.random_duration(self.config.heartbeat_interval);
            self.timers.set(RaftTimer::Election, now + soon);
        }
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, effects: &mut Effects) {
        if self.standing == Standing::Removed || self.notify_if_removed(from, effects) {
            return;
        }
        match message {
            Message::RequestVote { term, last, ballot } => {
                self.on_request_vote(now, from, term, last, ballot, effects);
            }
            Message::Vote { term, ballot, granted } => {
                self.on_vote(now, from, term, ballot, granted, effects);
            }
            Message::Append(append) => self.on_append(now, from, append, effects),
            Message::Appended(appended) => self.on_appended(now, from, appended, effects),
            Message::TimeoutNow { term } => self.on_timeout_now(now, from, term, effects),
            Message::Everywhere(index) => self.stored_by_all = index,
            Message::FeedFrom(feeder) => self.on_feed_from(now, from, feeder, effects),
            Message::Hungry(after) => self.on_hungry(now, from, after, effects),
            Message::Relayed(relayed) => self.on_relayed(now, from, relayed, effects),
            Message::Sated => self.feeding.forget(from),
            Message::Unfed(feeder) => self.on_unfed(now, from, feeder, effects),
            Message::Fed(committed) => self.on_fed(now, from, committed, effects),
            Message::Health(report) => {
                self.on_health(now, from, report, Impairments::default(), effects);
            }
            Message::ImpairedHealth(report, impairments) => {
                self.on_health(now, from, report, impairments, effects);
            }
            Message::Volunteer => self.on_volunteer(now, from, effects),
            Message::Reaches(members) => self.on_reaches(from, members),
            Message::Stopping => self.on_stopping(now, from),
            Message::StopConfirmed => self.on_stop_confirmed(from),
            Message::Failures(_) => {}
            Message::AgedFailures { uptime, counts } => {
                self.on_aged_failures(now, from, uptime, counts, effects);
            }
            Message::Absent(members) => self.on_absent(now, from, members),
            Message::Profile(profile) => self.on_profile(now, from, profile, effects),
            Message::VotingProfile(profile, voting) => {
                self.on_profile(now, from, Profile { voting, ..profile }, effects);
            }
            Message::Removed => self.on_removed(effects),
            Message::Diverged { index } => self.on_diverged(now, index, effects),
        }
    }
}
