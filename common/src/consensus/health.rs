//! Determines which members work. A connection does not prove that: a member can answer heartbeats
//! forever without storing an entry.
//!
//! 1. Each node measures its own progress (`catch_up`), and reports it to its peers
//!    (`report_exchange`). Readiness probes, safety checks of membership changes, promotion and the
//!    choice of feeders all use [`Raft::progress_of`].
//! 2. A leader also reports what keeps it from committing writes.
//! 3. If the leader reaches no majority that can store writes, a voter that does reach one
//!    volunteers, and gets the leadership. The leader does not simply step down, because it still
//!    serves reads, and a hung disk can't store a vote for a successor.
//! 4. The disk of an idle member may hang unnoticed. So before a majority comes to depend on a
//!    member, the leader appends an empty entry, and waits until the member has stored it.
//! 5. A node also reports its `impairments`: a slow disk, and missing links.
//!
//! Reports concern only one link, and are never stored. None of this affects safety.

mod catch_up;
mod impairments;
mod report_exchange;

pub(crate) use catch_up::{ApplyStatus, HANG_TIME};

use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::term::{EntryId, Index};
use distdb_protocol::time::Time;

use crate::cluster::hello::Hello;
use crate::consensus::free_space::cost;
use crate::consensus::health::catch_up::{ApplyProgressSample, FollowerLagGauge};
use crate::consensus::health::report_exchange::HealthReportExchange;
use crate::consensus::log::{Entry, Payload};
use crate::consensus::message::{HealthReport, Impairments, Message, WriteStallCause};
use crate::consensus::{Effects, Raft, RaftRole, SendTiming};
use crate::observe::Event;
use crate::step::Recipients;
use crate::step::held_effects::FlushSaveMode;
use crate::storage::FreeSpace;

/// The interval at which a timer rechecks this node's health while time alone can change it. For
/// example, a running disk sync counts as hung once it has taken too long.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// The time that a healthy member may take to catch up with the leader after an election or its own
/// start.
const SETTLING_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct HealthMonitor {
    gauge: FollowerLagGauge,
    exchange: HealthReportExchange,
    reviewed: Time,
    /// Since when this node has known a leader.
    led_since: Option<Time>,
    /// Since when this node has been leading without a majority that has caught up.
    no_majority_since: Option<Time>,
    is_over_quota: bool,
    /// Whether the state machine is still busy applying committed entries. Meanwhile the node does
    /// not count as stalled, however long that takes.
    is_applying: bool,
    blocker: Option<WriteStallCause>,
    impairments: Impairments,
    /// Tells whether `impairments.unreached`, the cached list of members that this node is not
    /// connected to, is still valid. Holds the id of the configuration for which the list was
    /// built, and whether this node was the leader then. `None` forces a rebuild after a connection
    /// has changed.
    links_listed_for: Option<(EntryId, bool)>,
}

impl HealthMonitor {
    pub(super) fn on_peer_up(&mut self, now: Time, hello: &Hello) {
        self.on_peer_down(hello.node);
        self.exchange.on_peer_up(now, hello.node);
    }

    pub(super) fn on_peer_down(&mut self, peer: NodeId) {
        self.exchange.on_peer_down(peer);
        self.on_links_changed();
    }

    /// Forces a rebuild of the cached list of members that this node is not connected to. Call it
    /// when this node's connections change, or when it learns which members the leader can't reach.
    pub(super) fn on_links_changed(&mut self) {
        self.links_listed_for = None;
    }

    pub(super) fn on_synced(&mut self, now: Time) {
        self.gauge.on_synced(now);
    }

    pub(super) fn on_receiving(&mut self, now: Time, free_space: FreeSpace) {
        self.gauge.on_receiving(now, free_space.is_full());
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let is_running = self.gauge.is_running() || self.exchange.is_running();
        is_running.then(|| self.reviewed + REVIEW_INTERVAL)
    }
}

impl Raft {
    /// Whether `member` is caught up, catching up, stalled or down, as far as this node knows.
    /// `member` may be this node.
    pub fn progress_of(&self, member: NodeId) -> MemberProgress {
        self.report_of(member).progress
    }

    /// Whether this node has caught up with the leader since it started. Becomes false again after
    /// the node was suspended, leaderless or unable to apply entries for long, until it catches up
    /// again.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.health.gauge.has_caught_up()
    }

    /// Whether it is too early to expect this node to have caught up with the log: it knows no
    /// leader, or has only just found one. False once it has caught up.
    pub(crate) fn is_settling(&self) -> bool {
        let is_recent = |since| self.health.reviewed.since(since) < SETTLING_TIME;
        !self.has_caught_up() && self.health.led_since.is_none_or(is_recent)
    }

    /// Whether this node's state may be behind the leader's by more than the normal replication
    /// delay (100 ms).
    pub(crate) fn may_lag(&self, now: Time) -> bool {
        self.health.gauge.may_lag(now) || self.free_space.is_full()
    }

    /// Whether this node may have missed committed entries without knowing, because it has had no
    /// leader for 100 ms or more. Stays true after a leader is found, until the next health check.
    pub(crate) fn was_leaderless(&self, now: Time) -> bool {
        self.health.gauge.was_leaderless(now)
    }

    pub(crate) fn applying(&self) -> ApplyStatus {
        self.health.gauge.applying()
    }

    /// How many entries this node knows to be committed, but has not applied yet.
    pub(crate) fn lacking(&self) -> u64 {
        self.health.gauge.lacking()
    }

    /// The reason why the leader can't commit writes, according to the leader's own report.
    pub(crate) fn write_blocker(&self) -> Option<WriteStallCause> {
        self.report_of(self.leader()?).obstacle
    }

    /// Sends `message` without waiting for the disk, if `to` is connected.
    pub(super) fn send_now(&self, to: NodeId, message: Message, effects: &mut Effects) {
        self.send_if_connected(to, message, SendTiming::Now, effects);
    }

    /// Records whether this node's storage quota for keys and history is used up. If this node is
    /// the leader, its health report then says that writes are refused.
    pub(crate) fn note_quota(&mut self, is_used_up: bool) {
        self.health.is_over_quota = is_used_up;
    }

    /// At the leader: whether a member answers, and is not stalled.
    pub(crate) fn is_working(&self, now: Time, member: NodeId) -> bool {
        self.is_heard(now, member) && self.progress_of(member) != MemberProgress::Stalled
    }

    /// Whether a member is connected, is not stalled, and has disk space for new writes.
    pub(crate) fn can_store(&self, member: NodeId) -> bool {
        let report = self.report_of(member);
        report.progress < MemberProgress::Stalled && !report.is_disk_full
    }

    fn report_of(&self, member: NodeId) -> HealthReport {
        if member == self.config.node {
            // A node that runs with `--observer` must not be promoted, but the leader may not know
            // of the flag yet. The leader promotes only members that have caught up. So to avoid
            // promotion, report "catching up" instead of "caught up".
            let least = if self.avoids_promotion() {
                MemberProgress::CatchingUp
            } else {
                MemberProgress::CaughtUp
            };
            let progress = self.health.gauge.progress().max(least);
            let obstacle = self.health.blocker;
            HealthReport { progress, is_disk_full: self.free_space != FreeSpace::Free, obstacle }
        } else if self.is_connected(member) {
            self.health.exchange.of(member)
        } else {
            HealthReport { progress: MemberProgress::Down, ..HealthReport::SOUND }
        }
    }

    pub(crate) fn note_applying(&mut self, is_applying: bool) {
        self.health.is_applying = is_applying;
    }

    /// Updates this node's health (caught up, catching up or stalled), and sends it to the peers
    /// that need a new report. Called after each batch of events.
    pub(super) fn review_health(&mut self, now: Time, effects: &mut Effects) {
        let led_in = self.leader().map(|_| self.term);
        // Count committed entries as applied, because that normally happens right away. Use the
        // real applied index only if the state machine has reported a backlog.
        let committed = self.commit_index;
        let applied = if self.health.is_applying { self.last_applied } else { committed };
        if self.health.is_applying {
            self.health.gauge.on_receiving(now, self.free_space.is_full());
        }
        let sample = ApplyProgressSample {
            led_in,
            committed: if self.leads() { committed } else { committed.max(self.leader_commit) },
            applied,
            applied_term: self.term_of(applied),
            stored: self.durable,
            is_disk_full: self.free_space.is_full(),
            is_disk_busy: self.syncing.is_some() || effects.saving == FlushSaveMode::Postponed,
        };
        let pause = now.since(self.health.reviewed);
        let decides_alone = || self.configuration().is_majority(|voter| voter == self.config.node);
        if pause > self.config.heartbeat_interval * 3 && !decides_alone() {
            self.health.gauge.on_paused(now, pause);
        }
        self.health.gauge.update(now, &sample);
        let must_retest = self.health.gauge.has_hung() || self.is_slow_sync_old(now);
        if must_retest && !sample.is_disk_busy && !sample.is_disk_full {
            self.save_commit();
        }
        self.health.reviewed = now;
        self.health.led_since = led_in.and(self.health.led_since.or(Some(now)));
        self.health.blocker = self.find_write_blocker(now);
        let own = self.report_of(self.config.node);
        let members = self.configuration().len();
        let expired = self.health.exchange.expire(now, members);
        for member in expired.into_iter().chain([self.config.node]) {
            self.record_health(now, member);
        }
        self.review_impairments(now);
        let peers = self.health.exchange.due(now, own, &self.health.impairments, members);
        self.send_report(own, peers, effects);
    }

    fn send_report(&self, own: HealthReport, peers: Vec<NodeId>, effects: &mut Effects) {
        if peers.is_empty() {
            return;
        }
        let impairments = &self.health.impairments;
        let message = if *impairments == Impairments::default() {
            Message::Health(own)
        } else {
            Message::ImpairedHealth(own, impairments.clone())
        };
        effects.send_early(Recipients::Each(peers.into()), message);
    }

    fn find_write_blocker(&mut self, now: Time) -> Option<WriteStallCause> {
        let stores = |voter| self.is_heard(now, voter) && self.can_store(voter);
        let is_caught_up =
            |voter| stores(voter) && self.progress_of(voter) == MemberProgress::CaughtUp;
        let lacks_majority = self.leads() && !self.configuration().is_majority(is_caught_up);
        let since = lacks_majority.then(|| self.health.no_majority_since.unwrap_or(now));
        let blocker = match since.filter(|since| now.since(*since) >= SETTLING_TIME) {
            Some(_) if self.configuration().is_majority(stores) => Some(WriteStallCause::CatchUp),
            Some(_) => Some(WriteStallCause::NoMajority),
            None => (self.leads() && self.health.is_over_quota).then_some(WriteStallCause::Quota),
        };
        self.health.no_majority_since = since;
        blocker
    }

    pub(super) fn on_health(
        &mut self,
        now: Time,
        from: NodeId,
        report: HealthReport,
        impairments: Impairments,
        effects: &mut Effects,
    ) {
        self.health.exchange.on_report(now, from, report, impairments);
        self.record_health(now, from);
        self.review_placement();
        if self.leader() == Some(from)
            && report.obstacle == Some(WriteStallCause::NoMajority)
            && self.could_take_over()
        {
            self.send_if_connected(from, Message::Volunteer, SendTiming::Now, effects);
        }
    }

    /// Whether this node could commit writes as the leader.
    pub(super) fn could_take_over(&self) -> bool {
        self.may_lead()
            && self.can_store(self.config.node)
            && self.configuration().is_majority(|voter| self.can_store(voter))
    }

    pub(super) fn on_volunteer(&mut self, now: Time, from: NodeId, effects: &mut Effects) {
        if self.health.blocker == Some(WriteStallCause::NoMajority)
            && self.configuration().is_voter(from)
        {
            self.begin_transfer(now, Some(from), effects);
        } else {
            self.note_volunteer(now, from);
        }
    }

    /// Appends a no-op entry to test the members' disks: a member that acknowledges it can still
    /// write. The leader does this before it changes the voters. The caller has checked that this
    /// node leads.
    pub(crate) fn append_trial(&mut self, effects: &mut Effects) -> Index {
        let entry = Entry { term: self.term, payload: Payload::Noop };
        self.free_space.take(cost(entry.bytes()));
        let index = self.append(entry);
        effects.observe(Event::Propose { entry: self.log.last() });
        index
    }

    /// At the leader: whether a member has the log up to `index` on its disk.
    pub(crate) fn has_stored(&self, member: NodeId, index: Index) -> bool {
        let RaftRole::Leader(leader) = &self.role else { return false };
        let stored = leader.progress.get(&member).map(super::FollowerProgress::match_index);
        stored.or((member == self.config.node).then_some(self.durable)) >= Some(index)
    }
}
