//! Compares the copies of the members, even while all of them write.
//!
//! Two copies are *verified* once their hashes have been equal since the links last changed. At
//! rest, the hashes in heartbeats show that. Under load they rarely match, because some writes are
//! always in flight. So members compare a consistent cut in a *round* (Chandy and Lamport 1985):
//!
//! 1. **Begin.** A node begins a round if a peer is not verified or has reported a different hash,
//!    or if there are tombstones to drop. It first waits until all its peers have ended the last
//!    round.
//! 2. **Mark.** A node that begins a round, or hears of one, clones its store; the clone is the
//!    *cut*. It then sends its *mark*: a heartbeat with the round's number. Each peer's writes are
//!    also merged into the cut until that peer's mark arrives.
//! 3. **Evaluate.** Once all marks have arrived, the cut holds exactly the writes that were made
//!    before them. The node reports the cut's hash as its *outcome*. If a peer reports a different
//!    hash, one of the two has missed a write, so each merges the other's keys (`repair`).
//! 4. **Abandon.** The cut becomes useless if a link or a peer's readiness changes, a write is
//!    missed, or a merge begins. The round then has no outcome on this node.
//! 5. **Agree.** If all members took part, and have the same hash and the same members, the lowest
//!    of their clocks at the marks is the *agreed clock*. No member has a value that a deletion up
//!    to that clock has replaced, and all later writes have higher clocks. An outcome follows its
//!    sender's earlier writes and chunks, so none of these is still in flight. The tombstones up to
//!    the agreed clock are dropped. Each member does that at a different moment, so comparisons
//!    leave out all tombstones.
//!
//! A round that takes too long indicates a backlog of writes, so the copies count as unverified.
//!
//! Every heartbeat repeats the sender's round and outcome, so a lost heartbeat only delays the
//! round.

use std::collections::BTreeSet;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;
use distdb_store::broadcast::{Store, Write};

use crate::modes::broadcast::invariants::require;
use crate::modes::broadcast::message::{ComparisonReport, RoundOutcome};
use crate::modes::broadcast::peer_links::{BroadcastPeer, CopyAgreement};
use crate::modes::broadcast::{BroadcastReplica, BroadcastTimer, Effects};
use crate::observe::BroadcastEvent;

/// How many election timeouts to wait before starting a comparison only for the sake of tombstones.
///
/// Tombstones can be dropped only after the members have compared hashes of their keys, and found
/// them equal. Any other comparison, or a change of connections, restarts the wait.
const TOMBSTONE_TIMEOUTS: u32 = 5;

/// After this many election timeouts, a round of comparing the members' keys is too old to prove
/// that their copies are equal. A round that slow indicates a backlog of writes.
const LATE_TIMEOUTS: u32 = 5;

/// The most tombstones that are dropped in one batch, before the node handles other work.
const DROPS_MAX: usize = 5_000;

/// This node's state for checking that all members have the same keys. The check runs in numbered
/// rounds, in which the members hash a consistent snapshot and compare the hashes.
#[derive(Debug, Default)]
pub(super) struct ComparisonRounds {
    /// The number of the latest comparison round that this node has begun or heard of.
    number: u64,
    open: Option<OpenRound>,
    /// This node's result of the last finished round of comparing keys; `None` if that round was
    /// abandoned.
    outcome: Option<RoundOutcome>,
    /// When this node began or joined the last round of comparing keys.
    begun_at: Option<Time>,
    /// When this node last joined a round of comparing the members' keys, or last called
    /// `restart_comparison`.
    ///
    /// Tombstones can be dropped only after such a round. So a node with tombstones starts one if
    /// this time is long enough ago.
    quiet_since: Time,
    /// The Lamport clock up to which tombstones may be dropped. A comparison of the members' keys
    /// has shown that no member still has a value that these tombstones deleted.
    agreed_clock: u64,
}

/// A round of comparing the members' keys, for which this node is still collecting its
/// Chandy-Lamport snapshot. The snapshot is complete once every peer's marker has arrived: a
/// heartbeat with the round's number.
#[derive(Debug)]
struct OpenRound {
    /// This node's part of a consistent snapshot (Chandy-Lamport), whose hash the members compare.
    ///
    /// It starts as a clone of the store. Writes that were still in flight are added: those that a
    /// peer sent before it announced its own snapshot.
    cut: Store,
    /// This node's Lamport clock when it took the snapshot `cut`. The lowest such clock of all
    /// members limits which tombstones may be dropped.
    clock: u64,
    /// The peers that have not yet announced in a heartbeat that they have joined this comparison
    /// round.
    awaited: BTreeSet<NodeId>,
}

impl ComparisonRounds {
    /// Checks the invariants of the rounds in which members compare their keys. `clock` is this
    /// node's Lamport clock.
    pub(super) fn check_invariants(&self, clock: u64) -> Result<(), &'static str> {
        // Tombstones up to `agreed_clock` may have been dropped, so every new write must get a
        // higher Lamport clock.
        require(self.agreed_clock <= clock, "new writes are above the agreed clock")?;
        if let Some(open) = &self.open {
            require(open.clock <= clock, "the clock has not gone back since the mark")?;
        }
        if let Some(outcome) = self.outcome {
            require(outcome.clock <= clock, "new writes are above the clock of the outcome")?;
            require(outcome.round <= self.number, "the outcome is of a round that has begun")?;
        }
        Ok(())
    }

    /// Whether this node takes part in the latest round of comparing keys, and still waits for a
    /// peer to join that round.
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Adds a peer's write to the snapshot that this node is taking to compare its keys with the
    /// other members'.
    ///
    /// As in Chandy-Lamport, the write belongs there only if the peer sent it before announcing its
    /// own snapshot.
    pub(super) fn add_to_cut(&mut self, from: NodeId, write: &Write) {
        if let Some(open) = self.open.as_mut().filter(|open| open.awaited.contains(&from)) {
            open.cut.merge(write.clone());
        }
    }

    pub(super) fn abandon(&mut self) {
        self.open = None;
        self.outcome = None;
        self.agreed_clock = 0;
    }

    /// Whether the peer `link` has reported that it is done with the latest round of comparing
    /// keys.
    fn is_ended_by(&self, link: &BroadcastPeer) -> bool {
        link.report.round == self.number && !link.report.is_open
    }

    /// Returns the result that the peer `link` has reported for a round of comparing keys, if this
    /// node's own last result is from the same round.
    fn outcome_of(&self, link: &BroadcastPeer) -> Option<RoundOutcome> {
        let own = self.outcome?;
        link.report.outcome.filter(|theirs| theirs.round == own.round)
    }
}

impl BroadcastReplica {
    /// A hash of this node's keys, for comparing it with other nodes. It leaves out tombstones,
    /// because each node drops them at a different moment.
    pub(crate) fn state_hash(&self) -> u64 {
        self.store.hashes().values
    }

    pub(super) fn comparison_report(&self) -> ComparisonReport {
        ComparisonReport {
            hashes: self.store.hashes(),
            is_repairing: self.peers_to_merge().next().is_some(),
            round: self.rounds.number,
            is_open: self.rounds.open.is_some(),
            outcome: self.rounds.outcome,
        }
    }

    /// Discards what this node has concluded from comparing its keys with its peers', and abandons
    /// the current comparison round. Only peers whose last reported hash matches this node's still
    /// count as equal.
    ///
    /// Call it after a change that the other nodes have not seen: a connection opens or closes, a
    /// node's readiness changes, or this node has merged a peer's keys.
    pub(super) fn restart_comparison(&mut self, now: Time) {
        self.rounds.abandon();
        self.rounds.quiet_since = now;
        let hashes = self.store.hashes();
        for link in self.links.iter_mut() {
            let is_equal = link.ready && link.report.hashes.values == hashes.values;
            link.agreement =
                if is_equal { CopyAgreement::Verified } else { CopyAgreement::Unknown };
        }
    }

    /// Compares a peer's keys with this node's, using the hashes in the peer's heartbeat. The peer
    /// must be serving clients.
    ///
    /// If the peer has started a new comparison of all members' snapshots, this node takes its
    /// snapshot too.
    pub(super) fn on_comparison_report(
        &mut self,
        now: Time,
        from: NodeId,
        report: ComparisonReport,
        effects: &mut Effects,
    ) {
        let is_equal = report.hashes.values == self.store.hashes().values;
        let link = self.links.get_mut(from).expect("only connected peers are heard");
        if report.round < link.report.round {
            return; // A later heartbeat has overtaken this report.
        }
        link.report = report;
        link.had_other_hash = !is_equal;
        if report.round > self.rounds.number {
            self.rounds.number = report.round;
            self.rounds.open = None;
            if report.is_open && self.ready {
                self.join_round(now, effects);
            }
        }
        if let Some(open) = self.rounds.open.as_mut().filter(|_| report.round == self.rounds.number)
        {
            open.awaited.remove(&from);
        }
        self.evaluate_round(now, effects);
        if !is_equal || !self.ready || self.sync.is_under_way() {
            return;
        }
        self.links.get_mut(from).expect("it was just heard").verify();
        // The live keys match. But reset the count of writes missed from this peer only if the
        // tombstones match too.
        //
        // Suppose this node missed the deletion of a key that it never had. It must still fetch the
        // tombstone, to pass it on to an absent member that has the key.
        if report.hashes == self.store.hashes() {
            self.links.clear_missed_writes(from);
        }
    }

    /// Begins a round of comparing the members' keys, if a peer's copy may differ or tombstones are
    /// due to be dropped. In a round, every member sends two messages to every other, so larger
    /// clusters pause longer between rounds.
    pub(super) fn consider_round(&mut self, now: Time, effects: &mut Effects) {
        if self.is_round_late(now) {
            let awaited = self.links.iter_mut().filter(|link| !self.rounds.is_ended_by(link));
            for link in awaited.filter(|link| link.is_verified()) {
                link.agreement = CopyAgreement::Unknown;
            }
        }
        let members = u32::try_from(self.links.all().len() + 1).expect("members are limited");
        let pause = self.config.heartbeat_interval * members;
        let is_early = self.rounds.begun_at.is_some_and(|at| now < at + pause);
        if self.clock == 0 || is_early || self.rounds.open.is_some() || !self.can_compare() {
            return;
        }
        let ready = || self.links.iter().map(|(_, link)| link).filter(|link| link.ready);
        let is_unsure = |link: &BroadcastPeer| link.had_other_hash || !link.is_verified();
        let has_reason = ready().any(is_unsure) || self.are_tombstones_due(now);
        if has_reason && ready().all(|link| self.rounds.is_ended_by(link)) {
            self.rounds.number += 1;
            self.join_round(now, effects);
            self.evaluate_round(now, effects);
        }
    }

    fn is_round_late(&self, now: Time) -> bool {
        let limit = self.config.election_timeout * LATE_TIMEOUTS;
        self.rounds.begun_at.is_some_and(|at| now >= at + limit)
    }

    fn are_tombstones_due(&self, now: Time) -> bool {
        let due = self.rounds.quiet_since + self.config.election_timeout * TOMBSTONE_TIMEOUTS;
        self.store.tombstones() > 0 && now >= due && self.are_all_present()
    }

    fn can_compare(&self) -> bool {
        self.ready && !self.sync.is_under_way() && self.peers_to_merge().next().is_none()
    }

    /// Whether all members are connected and ready, and no other node is connected.
    fn are_all_present(&self) -> bool {
        self.links.all().len() == self.roster.others.len()
            && self.roster.others.iter().all(|(member, _)| self.is_peer_ready(*member))
    }

    /// Whether all members are connected and ready, and each one's last reported hash of its keys
    /// matched this node's.
    pub(super) fn is_copy_equal_on_all(&self) -> bool {
        let is_equal = |link: &BroadcastPeer| link.is_verified() && !link.had_other_hash;
        self.are_all_present() && self.links.iter().all(|(_, link)| is_equal(link))
    }

    /// Takes a snapshot of the store, and announces that in a heartbeat. Every member does this
    /// once per round, and they then compare the hashes of their snapshots.
    ///
    /// If this node can't take part now, its heartbeat reports the round as finished, so that peers
    /// don't wait for it.
    fn join_round(&mut self, now: Time, effects: &mut Effects) {
        self.rounds.begun_at = Some(now);
        self.rounds.quiet_since = now;
        if self.can_compare() {
            let cut = self.store.clone();
            let awaited = self.links.ready().collect();
            self.rounds.open = Some(OpenRound { cut, clock: self.clock, awaited });
        }
        self.send_heartbeat(effects);
    }

    /// Compares the hash of this node's snapshot of the keys with the hashes that the peers report
    /// for theirs. The snapshot is complete, and is hashed, once every peer has announced its own.
    ///
    /// If all members have the same keys, none holds a value that an old tombstone must still
    /// delete. So this schedules the dropping of those tombstones.
    fn evaluate_round(&mut self, now: Time, effects: &mut Effects) {
        if let Some(open) = self.rounds.open.take_if(|open| open.awaited.is_empty()) {
            self.rounds.outcome = Some(RoundOutcome {
                round: self.rounds.number,
                hashes: open.cut.hashes(),
                clock: open.clock,
                members: self.are_all_present().then_some(self.roster.hash),
            });
            self.send_heartbeat(effects);
        }
        let Some(own) = self.rounds.outcome else { return };
        let is_late = self.is_round_late(now);
        for link in self.links.iter_mut().filter(|link| link.evaluated_round < own.round) {
            let Some(theirs) = self.rounds.outcome_of(link) else { continue };
            link.evaluated_round = own.round;
            if theirs.hashes.values != own.hashes.values {
                link.agreement = CopyAgreement::Differs;
            } else if !is_late {
                link.verify();
            }
        }
        if let Some(clock) = self.clock_agreed_with(own)
            && self.store.has_tombstones_through(clock)
        {
            self.rounds.agreed_clock = clock;
            self.timers.set(BroadcastTimer::DropTombstones, now);
        }
    }

    /// Returns the Lamport clock up to which tombstones may be dropped, or `None` if none may be.
    ///
    /// Each member has taken a snapshot of its keys, and reported its hash and the clock at that
    /// moment. `own` is this node's report. If all reports have the same live keys and member list,
    /// the result is their lowest clock.
    fn clock_agreed_with(&self, own: RoundOutcome) -> Option<u64> {
        if own.members != Some(self.roster.hash) {
            return None;
        }
        self.links.iter().try_fold(own.clock, |lowest, (_, link)| {
            let theirs = self.rounds.outcome_of(link)?;
            let agrees = theirs.hashes.values == own.hashes.values && theirs.members == own.members;
            agrees.then_some(lowest.min(theirs.clock))
        })
    }

    /// Drops the next batch of tombstones that no member needs any more. This is the action
    /// `DropTombstones` in `spec/Tombstones.tla`.
    pub(super) fn drop_tombstones(&mut self, now: Time, effects: &mut Effects) {
        let through = self.rounds.agreed_clock;
        let dropped = self.store.drop_tombstones(through, DROPS_MAX);
        if dropped > 0 && self.config.is_traced {
            effects.observe(BroadcastEvent::DropTombstones { through });
        }
        if dropped == DROPS_MAX {
            self.timers.set(BroadcastTimer::DropTombstones, now);
        }
    }

    /// Whether no more heartbeats to the ready peer `link` are needed for comparing its keys with
    /// this node's. That is so in two cases:
    ///
    /// - The two copies were found equal, and the peer has finished its comparison and repairs.
    /// - This node is merging a peer's keys. That rules out a comparison, and may take minutes on a
    ///   slow link.
    pub(super) fn is_comparison_settled(&self, link: &BroadcastPeer) -> bool {
        let has_ended = self.rounds.is_ended_by(link) && !link.report.is_repairing;
        self.sync.is_under_way() || has_ended && link.is_verified()
    }

    /// Explains to an operator why the members that serve clients may hold different broadcast
    /// keys. Returns `None` if this node knows no reason.
    pub(crate) fn divergence(&self) -> Option<String> {
        if let Some((_, link)) = self.peers_to_merge().next() {
            let name = &link.name;
            return Some(format!("this node has yet to merge the broadcast keys of {name}"));
        }
        let ready = || self.links.iter().map(|(_, link)| link).filter(|link| link.ready);
        if let Some(link) = ready().find(|link| link.report.is_repairing) {
            return Some(format!("{} has yet to merge the broadcast keys of a peer", link.name));
        }
        let unverified = ready().find(|link| !link.is_verified());
        let name = &unverified.filter(|_| self.ready)?.name;
        Some(format!("the broadcast keys have yet to be compared with those of {name}"))
    }
}
