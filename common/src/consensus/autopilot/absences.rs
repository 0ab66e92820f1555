//! How long each member has been absent, and whether it stopped on purpose.
//!
//! 1. A member has two absence *clocks*. The clock that can cost its vote runs until the member has
//!    caught up, and after a failure until its probation has ended. The clock that can get it
//!    removed runs until it connects.
//! 2. Only the leader advances the clocks. So time without a majority counts against no member, and
//!    neither does a link that only a follower lacks.
//! 3. The leader sends the clocks to the voters once per election timeout. Each voter passes its
//!    copy to the next leader, which may have restarted. That leader continues from the highest
//!    values.
//!
//! The clocks are never stored: after a restart of all voters, every member gets its full time to
//! return.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::consensus::autopilot::status::{Condition, Grace, Reliability};
use crate::consensus::message::MemberAbsence;

/// The leader tells the voters how long each absent member has been away, once per election
/// timeout. If it then leads for this many election timeouts without a new report, the last one is
/// obsolete. A voter does not pass an obsolete report on to the next leader.
const COPY_TIMEOUTS: u32 = 5;

/// While there is no leader, a voter keeps the last leader's report of absent members for this many
/// election timeouts. It can't keep the report for ever: the voter may be cut off, and those
/// members may have returned meanwhile.
const LEADERLESS_TIMEOUTS: u32 = 60;

/// How long each absent member has been away, which decides when it loses its vote or is removed.
/// The leader measures these times, and the other voters keep a copy for the next leader.
#[derive(Debug)]
pub(in crate::consensus) struct AbsenceClocks {
    /// The election timeout.
    timeout: Duration,
    clocks: BTreeMap<NodeId, MemberAbsence>,
    updated_at: Time,
    sent_at: Time,
    /// Whether the voters may still hold a non-empty list of absent members. If so, the leader must
    /// send its own list even when that is empty, so that they clear theirs.
    has_copies: bool,
}

/// A member that the leader finds absent at a heartbeat.
#[derive(Debug)]
pub(in crate::consensus) struct AbsentMember {
    pub(in crate::consensus) node: NodeId,
    pub(in crate::consensus) is_connected: bool,
    pub(in crate::consensus) is_stopping: bool,
    pub(in crate::consensus) last_working_at: Time,
}

/// The grace periods for which a voter may be absent before another member may replace it as a
/// voter.
#[derive(Debug, Clone, Copy)]
pub(in crate::consensus) struct SeatTimes {
    /// How long an absent voter normally keeps its vote: `--seat-after`, but at least one election
    /// timeout.
    pub(in crate::consensus) usual: Duration,
    /// The grace period for a voter that has shut down cleanly or keeps failing. Afterwards the
    /// voter is replaced, but only if a healthier non-voter is available. By default it is shorter
    /// than `usual`; if `--seat-after` is given, the two are equal.
    pub(in crate::consensus) short: Duration,
}

impl SeatTimes {
    pub(in crate::consensus) fn grace(
        self,
        absence: MemberAbsence,
        condition: Condition,
        reliability: Reliability,
    ) -> Grace {
        let is_down = condition == Condition::Down;
        let is_late = absence.idle >= self.usual && (is_down || condition == Condition::CatchingUp);
        let has_stopped = is_down && absence.has_stopped && absence.down >= self.short;
        match reliability {
            _ if is_down && absence.down >= self.usual => Grace::Over,
            Reliability::Unreliable { flaps: true, .. } if absence.idle >= self.short => {
                Grace::Overdue
            }
            Reliability::Steady | Reliability::New if is_late && is_down => Grace::Over,
            _ if is_late => Grace::Overdue,
            _ if has_stopped => Grace::Stopped,
            Reliability::Steady | Reliability::New | Reliability::Unreliable { .. } => {
                Grace::Running
            }
        }
    }
}

impl AbsenceClocks {
    pub(in crate::consensus) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            clocks: BTreeMap::new(),
            updated_at: Time::default(),
            sent_at: Time::default(),
            has_copies: false,
        }
    }

    pub(in crate::consensus) fn of(&self, member: NodeId) -> MemberAbsence {
        self.clocks.get(&member).copied().unwrap_or_default()
    }

    pub(in crate::consensus) fn on_link_up(&mut self, peer: NodeId) {
        if let Some(absence) = self.clocks.get_mut(&peer) {
            absence.down = Duration::ZERO;
            absence.has_stopped = false;
        }
    }

    /// Returns how long each absent member has been away, as last measured by the previous leader,
    /// so that the new leader can continue counting. Returns nothing if this node's copy of these
    /// times has expired.
    pub(in crate::consensus) fn on_new_leader(
        &mut self,
        now: Time,
        last_leader_heard_at: Time,
    ) -> Vec<(NodeId, MemberAbsence)> {
        if last_leader_heard_at.since(self.updated_at) > self.timeout * COPY_TIMEOUTS
            || now.since(self.updated_at) > self.timeout * LEADERLESS_TIMEOUTS
        {
            self.clocks.clear();
        }
        self.listed()
    }

    /// Continues to count the members' absence times from `now`. Call this when this node has
    /// become the leader.
    pub(in crate::consensus) fn resume(&mut self, now: Time) {
        self.updated_at = now;
        self.sent_at = now;
        self.has_copies = !self.listed().is_empty();
    }

    pub(in crate::consensus) fn copy(&mut self, now: Time, listed: Vec<(NodeId, MemberAbsence)>) {
        self.clocks = listed.into_iter().collect();
        self.updated_at = now;
    }

    /// On the leader, merges in the members' absence times that a voter has reported, keeping the
    /// higher value of each.
    pub(in crate::consensus) fn merge(&mut self, listed: Vec<(NodeId, MemberAbsence)>) {
        self.has_copies = true;
        for (node, theirs) in listed {
            let own = self.clocks.entry(node).or_default();
            own.idle = own.idle.max(theirs.idle);
            own.down = own.down.max(theirs.down);
            own.has_stopped |= theirs.has_stopped;
        }
    }

    /// On the leader, adds the elapsed time to the absence times of the `absent` members, and
    /// forgets the times of all other members. Returns the absence times if they should now be sent
    /// to the voters.
    pub(in crate::consensus) fn advance(
        &mut self,
        now: Time,
        absent: Vec<AbsentMember>,
    ) -> Option<Vec<(NodeId, MemberAbsence)>> {
        // Add at most one election timeout to the absence times, so that a pause of the leader does
        // not count against the members.
        let passed = now.since(self.updated_at).min(self.timeout);
        let before = std::mem::take(&mut self.clocks);
        for member in absent {
            let before = before.get(&member.node);
            let unnoticed = now.since(member.last_working_at).min(self.timeout);
            let idle = before.map_or(unnoticed, |previous| previous.idle + passed);
            let mut absence = MemberAbsence { idle, ..MemberAbsence::default() };
            if !member.is_connected {
                absence.down = before.map_or(Duration::ZERO, |previous| previous.down + passed);
                absence.has_stopped =
                    member.is_stopping || before.is_some_and(|previous| previous.has_stopped);
            }
            self.clocks.insert(member.node, absence);
        }
        self.updated_at = now;
        if now.since(self.sent_at) < self.timeout {
            return None;
        }
        self.sent_at = now;
        let listed = self.listed();
        let had_copies = std::mem::replace(&mut self.has_copies, !listed.is_empty());
        (had_copies || self.has_copies).then_some(listed)
    }

    /// Returns how long each absent member has been away, for sending to other nodes.
    ///
    /// A member also counts as absent while it is connected but has not caught up. Such a member is
    /// listed only after one election timeout. Otherwise every election would put healthy members
    /// on the list, until they answer the new leader.
    fn listed(&self) -> Vec<(NodeId, MemberAbsence)> {
        let all = self.clocks.iter().map(|(node, absence)| (*node, *absence));
        all.filter(|(_, absence)| !absence.down.is_zero() || absence.idle >= self.timeout).collect()
    }
}
