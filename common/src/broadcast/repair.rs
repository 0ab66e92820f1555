//! Repair: a ready node merges the states of its peers again.
//!
//! At a client's request, it merges those of all ready peers. By itself, it merges the state of one
//! peer at a time: one whose writes it has missed, or whose copy differs (`comparison`). The first
//! attempt begins at once. The pause after each doubles until the copies have proved equal.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::broadcast::peer_links::{BroadcastPeer, CopyAgreement};
use crate::broadcast::{BroadcastReplica, Effects};
use crate::identity::{NodeId, NodeName};
use crate::observe::Event;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Reply, Synced};
use crate::protocol::{Answer, RequestId};
use crate::time::Time;

/// The pause between two merges of a peer's state doubles this often, from one heartbeat interval.
const DOUBLINGS_MAX: u32 = 6;

/// When the state of a peer may be merged again.
#[derive(Debug, Clone, Default)]
pub(super) struct RepairBackoff {
    not_before: Time,
    attempts: u32,
}

impl RepairBackoff {
    pub(super) fn on_attempt_ended(&mut self, now: Time, heartbeat_interval: Duration) {
        self.not_before = now + heartbeat_interval * (1 << self.attempts);
        self.attempts = DOUBLINGS_MAX.min(self.attempts + 1);
    }
}

/// A repair that is under way; it merges the states of some ready peers one after another.
#[derive(Debug)]
pub(super) struct RepairProgress {
    /// The client's request; `None` if the node began it by itself.
    pub(super) request: Option<RequestId>,
    pub(super) left: BTreeSet<NodeId>,
    pub(super) from: Vec<NodeName>,
    pub(super) changed: u64,
}

impl RepairProgress {
    fn of(request: Option<RequestId>, left: BTreeSet<NodeId>) -> Self {
        Self { request, left, from: Vec::new(), changed: 0 }
    }
}

impl BroadcastReplica {
    /// Begins to merge the states of all ready peers. Returns the outcome only if there is nothing
    /// to do; if not, it comes later.
    pub(super) fn repair(
        &mut self,
        now: Time,
        request: RequestId,
        effects: &mut Effects,
    ) -> Option<Result<Reply, Failure>> {
        if let Err(failure) = self.check_ready() {
            return Some(Err(failure));
        }
        if self.sync.repair.as_ref().is_some_and(|repair| repair.request.is_some()) {
            return Some(Err(Failure::new(ErrorCode::Busy, "a sync is already in progress")));
        }
        if self.links.ready().next().is_none() && !self.roster.others.is_empty() {
            let message = "no ready member is connected";
            return Some(Err(Failure::new(ErrorCode::NotReady, message)
                .with_hint("distdbctl nodes shows which are down")));
        }
        let left = self.links.ready().collect();
        match &mut self.sync.repair {
            // The current merge began before the request, so its donor is asked again.
            Some(repair) => *repair = RepairProgress::of(Some(request), left),
            None => self.begin_repair(now, Some(request), left, effects),
        }
        None
    }

    /// The ready peers that may have writes which this node lacks.
    pub(super) fn lacked_peers(&self) -> impl Iterator<Item = (NodeId, &BroadcastPeer)> {
        self.links.iter().filter(|(peer, link)| {
            let differs = link.agreement == CopyAgreement::Differs;
            self.ready && link.ready && (differs || self.links.missed(*peer) > 0)
        })
    }

    /// Begins a merge or a round of comparison, if one is due. Spec: Repair.
    pub(super) fn consider_repair(&mut self, now: Time, effects: &mut Effects) {
        self.consider_doubt(now, effects);
        if self.clock == 0 || self.sync.is_under_way() {
            return;
        }
        let next = self.lacked_peers().map(|(peer, link)| (link.backoff.not_before, peer)).min();
        match next {
            Some((due, peer)) if due <= now => self.begin_repair(now, None, [peer].into(), effects),
            Some(_) => {}
            None => self.consider_round(now, effects),
        }
    }

    pub(super) fn begin_repair(
        &mut self,
        now: Time,
        request: Option<RequestId>,
        left: BTreeSet<NodeId>,
        effects: &mut Effects,
    ) {
        self.sync.repair = Some(RepairProgress::of(request, left));
        self.continue_repair(now, effects);
    }

    pub(super) fn continue_repair(&mut self, now: Time, effects: &mut Effects) {
        let Some(repair) = &mut self.sync.repair else { return };
        while let Some(donor) = repair.left.pop_first() {
            if self.links.get(donor).is_some_and(|link| link.ready) {
                self.begin_session(now, donor, effects);
                return;
            }
        }
        let Some(RepairProgress { request, from, changed, .. }) = self.sync.repair.take() else {
            return;
        };
        effects.observe(Event::Repair { changed });
        if let Some(request) = request {
            let reply = Reply::Sync(Synced { from, changed, differing: None });
            effects.answer(request, Answer::Reply(self.header(), Ok(reply)));
        }
    }
}
