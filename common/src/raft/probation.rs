//! How long a member must be fit before a vote or the leadership moves to it.
//!
//! 1. A member is *fit* while it has caught up, has free space, and is not stopping.
//! 2. Each time it becomes fit, it is on *probation* for five election timeouts. After that it is
//!    *steady*.
//! 3. A *failure* is a crash, a lost link to a voter, or a stall; a clean restart is none. Each failure after
//!    the first doubles the probation. Until that has ended, the member is *unreliable*.
//! 4. Every node keeps its own count, because the member that fails may be the leader, and because
//!    `health` runs anywhere. When a link comes up, both ends exchange their counts, so a restart
//!    does not lose them. Voters also report a lost link to the non-voters, which count none.
//!
//! Nothing is stored, and none of this affects safety.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::NodeId;
use crate::ops::status::MemberProgress;
use crate::raft::configuration::Configuration;
use crate::raft::message::Message;
use crate::raft::{Effects, Raft};
use crate::time::Time;

/// The shortest and the longest probation, in election timeouts.
pub(super) const PROBATION_TIMEOUTS_MIN: u32 = 5;
const PROBATION_TIMEOUTS_MAX: u32 = 60;

/// So many failures give the longest probation.
const FAILURES_MAX: u32 = 5;

/// A member flaps once it has failed this often.
const FLAPPING_FAILURES: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct ProbationTracker {
    members: BTreeMap<NodeId, Probation>,
}

#[derive(Debug, Default)]
struct Probation {
    /// The failures that this probation is for.
    failures: u32,
    /// `None` while the member is not fit.
    ends_at: Option<Time>,
    started_at: Time,
    /// The failures of an earlier probation, and until when a new one adds to them.
    earlier: (u32, Time),
}

impl Probation {
    fn on_fit(&mut self, now: Time, timeout: Duration) {
        let timeouts = PROBATION_TIMEOUTS_MIN << self.failures.saturating_sub(1);
        if self.ends_at.is_none() {
            self.started_at = now;
            self.ends_at = Some(now + timeout * timeouts.min(PROBATION_TIMEOUTS_MAX));
        }
    }

    fn on_unfit(&mut self, now: Time, timeout: Duration) {
        if let Some(end) = self.ends_at.take().filter(|end| *end <= now && self.failures > 0) {
            let remembered_until = end + timeout * PROBATION_TIMEOUTS_MAX;
            self.earlier = (std::mem::take(&mut self.failures), remembered_until);
        }
    }

    fn remembered_failures(&self, now: Time) -> u32 {
        let (earlier, until) = self.earlier;
        self.failures.max(if now < until { earlier } else { 0 })
    }

    fn has_ended(&self, now: Time) -> bool {
        self.ends_at.is_some_and(|end| end <= now)
    }
}

impl ProbationTracker {
    pub(super) fn forget_all_but(&mut self, members: &Configuration) {
        self.members.retain(|node, _| members.get(*node).is_some());
    }

    /// The failures for which a member is on probation.
    fn failures_of(&self, now: Time, member: NodeId) -> u32 {
        self.members.get(&member).filter(|it| !it.has_ended(now)).map_or(0, |it| it.failures)
    }
}

impl Raft {
    pub(super) fn is_fit(&self, member: NodeId) -> bool {
        self.progress_of(member) == MemberProgress::CaughtUp
            && self.can_store(member)
            && !self.is_stopping(member)
    }

    pub(super) fn is_steady(&self, now: Time, member: NodeId) -> bool {
        self.probation.members.get(&member).is_some_and(|it| it.has_ended(now))
    }

    pub(super) fn is_unreliable(&self, now: Time, member: NodeId) -> bool {
        self.probation.failures_of(now, member) > 0
    }

    /// How long a fit member has run since its last failure, divided by its failures. An election
    /// timeout is added, so that the failures decide among members that have just returned.
    pub(super) fn uptime_per_failure(&self, now: Time, member: NodeId) -> Duration {
        let started_at = self.probation.members.get(&member).map_or(now, |it| it.started_at);
        let uptime = now.since(started_at) + self.config.election_timeout;
        uptime.checked_div(self.probation.failures_of(now, member)).unwrap_or(Duration::MAX)
    }

    pub(super) fn is_flapping(&self, now: Time, member: NodeId) -> bool {
        self.probation.failures_of(now, member) >= FLAPPING_FAILURES
    }

    /// A voter that flaps, in words. Whether or not it can be replaced, a majority must not rely on it.
    pub(super) fn flapping_voter(&self, now: Time) -> Option<String> {
        let members = self.configuration();
        let voter = members.voters().find(|it| self.is_flapping(now, *it))?;
        Some(format!("{} keeps failing, and is on probation", members.get(voter)?.name))
    }

    /// Starts or interrupts a member's probation. Called whenever its fitness may have changed.
    pub(super) fn review_probation(&mut self, now: Time, member: NodeId) {
        let is_fit = self.is_fit(member);
        let progress = self.progress_of(member);
        let probation = self.probation.members.entry(member).or_default();
        if is_fit {
            probation.on_fit(now, self.config.election_timeout);
        } else if probation.ends_at.is_some() && progress == MemberProgress::Stalled {
            self.count_failure(now, member);
        } else {
            probation.on_unfit(now, self.config.election_timeout);
        }
    }

    pub(super) fn count_failure(&mut self, now: Time, member: NodeId) {
        let probation = self.probation.members.entry(member).or_default();
        probation.on_unfit(now, self.config.election_timeout);
        probation.failures = FAILURES_MAX.min(probation.remembered_failures(now) + 1);
    }

    pub(super) fn send_failures(&self, now: Time, to: NodeId, effects: &mut Effects) {
        let members = self.configuration().members();
        let counts = members.map(|(node, _)| (node, self.probation.failures_of(now, node)));
        let counts: Vec<_> = counts.filter(|(_, failures)| *failures > 0).collect();
        if !counts.is_empty() {
            self.send_on_link_of_version_4(to, Message::Failures(counts), effects);
        }
    }

    /// The counts go to all non-voters only if a voter has failed: `health` needs no others.
    pub(super) fn report_failures_to_non_voters(
        &self,
        now: Time,
        failed: NodeId,
        effects: &mut Effects,
    ) {
        let members = self.configuration();
        if members.is_voter(failed) {
            let non_voters = self.peers().filter(|peer| !members.is_voter(*peer));
            for peer in non_voters {
                self.send_failures(now, peer, effects);
            }
        }
    }

    pub(super) fn on_failures(&mut self, now: Time, counts: Vec<(NodeId, u32)>) {
        for (member, failures) in counts {
            if self.configuration().get(member).is_none() {
                continue;
            }
            let failures = failures.min(FAILURES_MAX);
            if failures > self.probation.failures_of(now, member) {
                let probation = self.probation.members.entry(member).or_default();
                // The sender may have restarted, and forgotten earlier failures.
                let failures = failures.max(probation.remembered_failures(now));
                probation.failures = failures;
                probation.ends_at = None;
                self.review_probation(now, member);
            }
        }
    }
}
