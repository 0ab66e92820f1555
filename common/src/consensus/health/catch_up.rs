//! Measures this node's progress: the one definition of caught up, catching up and stalled.
//!
//! | progress | the node |
//! |---|---|
//! | stalled | has waited [`HANG_TIME`] for its running or its last sync; or lacks committed entries, and has a full disk or has received nothing for that time |
//! | caught up | has stored and applied what was committed [`LAG_MAX`] ago |
//! | catching up | all others, including one that has had no leader, or was paused, for that time |
//!
//! The lag is measured in rounds (thesis §4.2.1). A round lasts until the node has the entries that
//! were committed when the round began. So the lag depends neither on idle time nor on the size of
//! the load. The limits are extended by the duration of the node's syncs.

use std::time::Duration;

use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::term::{Index, Term};
use distdb_protocol::time::Time;

/// A disk counts as hung if a sync takes this long, which is a client's default timeout.
pub(crate) const HANG_TIME: Duration = Duration::from_secs(5);

/// A member that is this far behind the leader no longer counts as caught up. If commits had to
/// wait for such a member, client requests would time out.
const LAG_MAX: Duration = HANG_TIME;

/// A member counts as caught up again once it lags by at most this much. The gap to [`LAG_MAX`]
/// keeps its state from flapping.
const CAUGHT_UP_LAG_MAX: Duration = Duration::from_secs(2);

/// How long a disk problem is tolerated. It is used in two checks:
///
/// - A node with a full disk counts as stuck once committed entries have waited this long without
///   any being applied.
/// - A disk sync never counts as unusually slow before it has run for this long.
const BLOCKED_MIN: Duration = Duration::from_millis(500);

/// A healthy node stores and applies an entry within this time.
const HEALTHY_DELAY_MAX: Duration = Duration::from_millis(100);

/// The time that a process needs after a pause (such as a suspension) to read the messages queued
/// in its sockets. Heartbeats read within this time may be old.
const BACKLOG_READ_TIME: Duration = Duration::from_millis(400);

/// How far a node has stored and applied the Raft log, and the state of its disk. The health check
/// takes one sample after each batch of events.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ApplyProgressSample {
    /// The current term, if this node knows who leads in it. `None` while it knows of no leader.
    pub(super) led_in: Option<Term>,
    /// The commit index, according to the leader's last message.
    pub(super) committed: Index,
    pub(super) applied: Index,
    pub(super) applied_term: Term,
    pub(super) stored: Index,
    pub(super) is_disk_full: bool,
    pub(super) is_disk_busy: bool,
}

/// Whether a node is making progress in applying committed entries, or is held up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ApplyStatus {
    #[default]
    Advancing,
    /// The node can't apply committed entries because its disk is full or slow, so its data is out
    /// of date.
    Blocked,
    /// The node has been unable to apply committed entries for so long that waiting client requests
    /// should fail.
    Stuck,
}

/// How far a node has caught up with its leader, ordered from worst to best. Only a node in the
/// last two phases, `Lagging` and `CaughtUp`, is ready to serve clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum FollowerCatchUpPhase {
    #[default]
    Started,
    /// The node is catching up after an interruption: it could not apply entries, was suspended, or
    /// had no leader.
    Returning,
    Lagging,
    CaughtUp,
}

#[derive(Debug, Default)]
pub(super) struct FollowerLagGauge {
    phase: FollowerCatchUpPhase,
    applying: ApplyStatus,
    is_stalled: bool,
    /// The latest leader's term, and the highest commit index received from that leader. The
    /// maximum is kept because messages can arrive out of order: a heartbeat can overtake older
    /// entries.
    committed: (Term, Index),
    applied: Index,
    /// The lag measurement in progress: a target (the commit index at the start) and the start
    /// time. The lag is the time until the node has stored and applied the target entry.
    round: Option<(Index, Time)>,
    /// Since when the node has been waiting for committed entries without progress; `None` if it is
    /// not waiting. Applying an entry counts as progress. So does receiving part of a long message,
    /// unless the disk is full or slow.
    starved_since: Option<Time>,
    leaderless_since: Option<Time>,
    /// When the process resumed after a long pause, if that was recently.
    resumed: Option<Time>,
    syncing_since: Option<Time>,
    last_sync: Duration,
    synced_at: Time,
}

impl FollowerLagGauge {
    pub(super) fn progress(&self) -> MemberProgress {
        match self.phase {
            _ if self.is_stalled => MemberProgress::Stalled,
            FollowerCatchUpPhase::CaughtUp => MemberProgress::CaughtUp,
            FollowerCatchUpPhase::Started
            | FollowerCatchUpPhase::Returning
            | FollowerCatchUpPhase::Lagging => MemberProgress::CatchingUp,
        }
    }

    /// Whether the node has caught up with the leader since its start or its last long
    /// interruption. Stays true if the node later merely lags.
    pub(super) fn has_caught_up(&self) -> bool {
        self.phase >= FollowerCatchUpPhase::Lagging
    }

    pub(super) fn applying(&self) -> ApplyStatus {
        self.applying
    }

    /// How many entries the node knows to be committed, but has not applied yet.
    pub(super) fn lacking(&self) -> u64 {
        self.committed.1.0.saturating_sub(self.applied.0)
    }

    /// Whether the last disk sync took [`HANG_TIME`] or longer. The disk then counts as hung until
    /// a later sync is faster.
    pub(super) fn has_hung(&self) -> bool {
        self.last_sync >= HANG_TIME
    }

    /// The duration of the last sync, or of the running one if that is already longer.
    pub(super) fn sync_time(&self, now: Time) -> Duration {
        self.last_sync.max(elapsed(now, self.syncing_since))
    }

    pub(super) fn time_since_sync(&self, now: Time) -> Duration {
        now.since(self.synced_at)
    }

    /// Whether the node may be behind the leader by more than the normal replication delay. A slow
    /// disk sync or a missing leader is enough for that, even if no entry is known to be missing.
    pub(super) fn may_lag(&self, now: Time) -> bool {
        let waits = [self.round.map(|(_, since)| since), self.syncing_since, self.leaderless_since];
        self.progress() != MemberProgress::CaughtUp
            || waits.into_iter().any(|since| elapsed(now, since) >= HEALTHY_DELAY_MAX)
    }

    pub(super) fn was_leaderless(&self, now: Time) -> bool {
        elapsed(now, self.leaderless_since) >= HEALTHY_DELAY_MAX
    }

    /// Whether the node's health (caught up, catching up or stalled) can change without any event,
    /// so that a timer must check it again.
    pub(super) fn is_running(&self) -> bool {
        self.round.is_some()
            || self.is_stalled
            || self.starved_since.or(self.syncing_since).or(self.resumed).is_some()
            || self.leaderless_since.is_some() && self.has_caught_up()
    }

    /// Records that the process has not run for `pause`, during which the other members may have
    /// committed entries.
    pub(super) fn on_paused(&mut self, now: Time, pause: Duration) {
        if pause >= LAG_MAX && self.phase > FollowerCatchUpPhase::Started {
            self.resumed = Some(now);
        }
    }

    pub(super) fn on_synced(&mut self, now: Time) {
        let since = self.syncing_since.take().unwrap_or(now);
        self.last_sync = now.since(since).min(HANG_TIME);
        self.synced_at = now;
    }

    /// Records that a long message or a snapshot is arriving, so that the node does not count as
    /// stalled meanwhile. Has no effect if the disk is full or a sync is unusually slow.
    pub(super) fn on_receiving(&mut self, now: Time, is_disk_full: bool) {
        if !is_disk_full && !self.is_sync_late(now) {
            self.starved_since = None;
        }
    }

    pub(super) fn update(&mut self, now: Time, sample: &ApplyProgressSample) {
        if let Some(term) = sample.led_in {
            self.committed = self.committed.max((term, sample.committed));
        }
        self.syncing_since = sample.is_disk_busy.then(|| self.syncing_since.unwrap_or(now));
        self.time_applying(now, sample);
        self.is_stalled = self.applying == ApplyStatus::Stuck
            || self.applying == ApplyStatus::Blocked && sample.is_disk_full
            || elapsed(now, self.syncing_since) >= HANG_TIME
            || self.has_hung() && !sample.is_disk_full;
        self.resumed.take_if(|at| now.since(*at) >= LAG_MAX);
        // A process that has just resumed from a suspension may have missed commits. Treat it as
        // still cut off from the cluster (`was_away`) in two cases:
        //
        // - It is still reading the heartbeats queued in its sockets, whose commit index may be
        //   old.
        // - It has no leader. The leader was then probably lost during the suspension.
        let was_away = self
            .resumed
            .is_some_and(|at| now.since(at) < BACKLOG_READ_TIME || sample.led_in.is_none());
        let is_cut_off = was_away || elapsed(now, self.leaderless_since) >= LAG_MAX;
        if is_cut_off || self.applying == ApplyStatus::Stuck {
            self.phase = self.phase.min(FollowerCatchUpPhase::Returning);
            self.round = None;
        }
        match sample.led_in {
            Some(_) if was_away => {}
            Some(term) => self.time_round(now, term, sample),
            None => self.leaderless_since = self.leaderless_since.or(Some(now)),
        }
    }

    fn time_applying(&mut self, now: Time, sample: &ApplyProgressSample) {
        if std::mem::replace(&mut self.applied, sample.applied) < sample.applied {
            self.starved_since = None;
        }
        let is_sync_late = self.is_sync_late(now);
        // The node is starved if it lacks committed entries that it should be getting. Without a
        // leader nobody gets entries, so then only a full or slow disk makes the node count as
        // starved.
        let is_starved =
            self.lacking() > 0 && (sample.led_in.is_some() || sample.is_disk_full || is_sync_late);
        self.starved_since = is_starved.then(|| self.starved_since.unwrap_or(now));
        let starved = elapsed(now, self.starved_since);
        let is_behind_disk = is_sync_late && starved >= HEALTHY_DELAY_MAX;
        self.applying = if starved >= if sample.is_disk_full { BLOCKED_MIN } else { HANG_TIME } {
            ApplyStatus::Stuck
        } else if is_starved && sample.is_disk_full || is_behind_disk {
            ApplyStatus::Blocked
        } else {
            ApplyStatus::Advancing
        };
    }

    fn time_round(&mut self, now: Time, term: Term, sample: &ApplyProgressSample) {
        let position = sample.applied.min(sample.stored);
        let committed = self.committed.1;
        // Start a lag measurement if none is running: it times how long the node takes to reach the
        // current commit index. If a caught-up node has just been without a leader, backdate the
        // start to when it lost the leader. The others may have been committing ever since.
        let begun = self.leaderless_since.take().filter(|_| self.has_caught_up()).unwrap_or(now);
        let (target, since) = *self.round.get_or_insert((committed, begun));
        // Don't count the time of two disk syncs as lag: even on a healthy node, an entry waits for
        // the running sync and then for its own.
        let lag = now.since(since).saturating_sub(self.last_sync * 2);
        // A node that has just started counts as caught up only after it has applied an entry of
        // the leader's term. Until a new leader commits such an entry, the commit index that it
        // sends may be too low (Raft §8).
        let is_known = self.phase > FollowerCatchUpPhase::Started || sample.applied_term == term;
        if is_known && (position >= committed || position >= target && lag <= CAUGHT_UP_LAG_MAX) {
            self.phase = FollowerCatchUpPhase::CaughtUp;
        } else if self.phase == FollowerCatchUpPhase::Returning && sample.applied >= committed {
            // The node has applied all committed entries, but has not synced them all to disk. It
            // is not fully caught up, but may serve clients again, so move it up to `Lagging`.
            self.phase = FollowerCatchUpPhase::Lagging;
        } else if lag >= LAG_MAX {
            self.phase = self.phase.min(FollowerCatchUpPhase::Lagging);
        }
        if position >= target.min(committed) {
            self.round = (position < committed).then_some((committed, now));
        }
    }

    /// Whether the disk sync in progress has already taken much longer than the previous sync.
    fn is_sync_late(&self, now: Time) -> bool {
        elapsed(now, self.syncing_since) >= (self.last_sync * 3).clamp(BLOCKED_MIN, HANG_TIME)
    }
}

fn elapsed(now: Time, since: Option<Time>) -> Duration {
    since.map_or(Duration::ZERO, |since| now.since(since))
}

#[cfg(test)]
mod tests;
