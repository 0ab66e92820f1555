//! The properties that hold throughout a run, or at its end. They judge by what the machines really
//! do, not by what the autopilot believes.

use std::collections::BTreeMap;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;

use super::{OperatedFleet, PROBATION_MAX, RECOVERY_MAX, REPLACEMENT_MAX, SYNCS_MAX};

/// The votes must rest for longer than the shortest probation.
const REST: usize = 24;

/// A slow disk shows after one second, and one that hangs after five.
const HANG_DETECTION: usize = 40;

/// Five seconds, and a sync.
const RETEST: usize = 56;

/// A member that is repaired is connected again within this time.
const RETURN_MAX: usize = 20;

/// Since when things have been as they are, under one leader with a working majority.
#[derive(Debug, Default)]
pub(super) struct ReplacementWatch {
    term: u64,
    /// The voters that the leader can't reach.
    dead_since: BTreeMap<NodeId, usize>,
    /// The machines that could take a vote.
    ready_since: BTreeMap<usize, usize>,
    slowest_sync: usize,
}

impl OperatedFleet {
    pub(super) fn check_replacements(&mut self) {
        let before = std::mem::take(&mut self.replacements);
        let Some(leader) = self.fleet.leader().filter(|it| !self.is_hung(*it)) else { return };
        let raft = self.fleet.raft(leader).expect("it leads");
        let reaches = |machine| machine == leader || self.fleet.is_linked(leader, machine);
        let reached = |node| self.fleet.machine_of(node).filter(|it| reaches(*it));
        let members = raft.configuration();
        let works = |node| reached(node).is_some_and(|it| !self.is_hung(it));
        if !members.is_majority(works) || self.fleet.stopping.contains_key(&leader) {
            return;
        }
        let before = if before.term == raft.term() { before } else { ReplacementWatch::default() };
        let mut watch = ReplacementWatch { term: raft.term(), ..ReplacementWatch::default() };
        for voter in members.voters().filter(|voter| reached(*voter).is_none()) {
            watch.dead_since.insert(voter, *before.dead_since.get(&voter).unwrap_or(&self.beat));
            watch.slowest_sync = before.slowest_sync.max(self.slowest_sync());
        }
        for spare in self.spares().into_iter().filter(|it| reaches(*it) && self.is_ready(*it)) {
            watch.ready_since.insert(spare, *before.ready_since.get(&spare).unwrap_or(&self.beat));
        }
        if let Some(dead_since) = watch.dead_since.values().min()
            && let Some((spare, ready_since)) = watch.ready_since.iter().min_by_key(|it| it.1)
        {
            let due = (dead_since + self.seat_after).max(*ready_since);
            let mut latest = due + REPLACEMENT_MAX + watch.slowest_sync * SYNCS_MAX;
            // A disk that hangs seems only slow at first, and that is better than a recent failure.
            let has_failed =
                |spare| self.failed_at.get(spare).is_some_and(|at| at + PROBATION_MAX > self.beat);
            if watch.ready_since.keys().all(has_failed)
                && self.spares().iter().any(|it| self.is_hung(*it))
            {
                latest += HANG_DETECTION;
            }
            assert!(
                self.beat <= latest,
                "a dead voter is not replaced, although n{spare} is ready"
            );
        }
        self.replacements = watch;
    }

    fn is_ready(&self, machine: usize) -> bool {
        let own = self.fleet.hosts[machine].id();
        let progress = self.fleet.raft(machine).map(|raft| raft.progress_of(own));
        progress == Some(MemberProgress::CaughtUp)
            && !self.is_hung(machine)
            && !self.fleet.stopping.contains_key(&machine)
    }

    pub(super) fn check_blame(&self) {
        if !self.beat.is_multiple_of(4) {
            return;
        }
        let is_innocent = |machine: &usize| {
            let failed_at = self.failed_at.get(machine);
            failed_at.is_none_or(|at| at + PROBATION_MAX + RETURN_MAX < self.beat)
        };
        for asked in self.fleet.running().into_iter().filter(|it| !self.fleet.isolated.contains(it))
        {
            let pending = self.fleet.raft(asked).and_then(|it| it.pending_vote(self.fleet.now));
            let Some(reason) = pending.filter(|it| it.contains("fail")) else { continue };
            for machine in self.machines().filter(is_innocent) {
                let is_blamed = reason.starts_with(&format!("n{machine} "));
                assert!(!is_blamed, "an old fault still counts on n{asked}: {reason}");
            }
        }
    }

    /// Ends all faults, and waits until `health` succeeds everywhere.
    pub(super) fn await_rest(&mut self) {
        self.repair();
        // The repair of a silent cut ends its connection, which the members learn only now.
        self.pass(1);
        // An idle member finds out by itself that its disk is no longer slow.
        self.pass(self.disk_repaired_at.map_or(0, |at| (at + RETEST).saturating_sub(self.beat)));
        let deadline = self.beat + RECOVERY_MAX;
        while let Some(complaint) = self.first_complaint() {
            assert!(self.beat < deadline, "the fleet stays unhealthy: {complaint}");
            self.pass(1);
        }
        let voters = self.voters();
        for _ in 0..REST {
            self.pass(1);
            assert_eq!(self.voters(), voters, "the votes move although health has succeeded");
        }
        assert_eq!(self.first_complaint(), None, "health does not last");
        self.check_placement();
    }

    fn first_complaint(&self) -> Option<String> {
        self.machines().find_map(|machine| {
            let health = self.health(machine);
            (!health.ok).then(|| format!("n{machine}: {}", health.reason))
        })
    }

    fn check_placement(&self) {
        let voters = self.voters();
        let spares = self.spares();
        assert!(voters.len() <= self.seats, "there are too many voters: {voters:?}");
        let votes_in_zone_of = |machine: usize| {
            voters.iter().filter(|voter| self.zone_of(**voter) == self.zone_of(machine)).count()
        };
        for spare in spares {
            assert_eq!(voters.len(), self.seats, "a seat is free for n{spare}");
            for voter in &voters {
                assert!(self.may_vote(*voter), "n{voter} votes in spite of --observer");
                let is_even = votes_in_zone_of(*voter) <= votes_in_zone_of(spare) + 1;
                assert!(is_even, "the zones are uneven: n{spare} should vote, not n{voter}");
            }
        }
    }
}
