//! Repair: a ready node merges the states of its peers again.

use std::collections::BTreeSet;

use crate::broadcast::{BroadcastReplica, Effects};
use crate::identity::{NodeId, NodeName};
use crate::observe::Event;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Reply, Synced};
use crate::protocol::{Answer, RequestId};
use crate::time::Time;

/// A repair that is under way; it merges the states of all ready peers one after another.
#[derive(Debug)]
pub(super) struct RepairProgress {
    /// The client's request; `None` if the node began it by itself.
    pub(super) request: Option<RequestId>,
    pub(super) left: BTreeSet<NodeId>,
    pub(super) from: Vec<NodeName>,
    pub(super) changed: u64,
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
        if self.sync.repair.is_some() {
            return Some(Err(Failure::new(ErrorCode::Busy, "a sync is already in progress")));
        }
        if self.links.ready().next().is_none() && !self.roster.others.is_empty() {
            let message = "no ready member is connected";
            return Some(Err(Failure::new(ErrorCode::NotReady, message)
                .with_hint("distdbctl nodes shows which are down")));
        }
        self.begin_repair(now, Some(request), self.links.ready().collect(), effects);
        None
    }

    pub(super) fn begin_repair(
        &mut self,
        now: Time,
        request: Option<RequestId>,
        left: BTreeSet<NodeId>,
        effects: &mut Effects,
    ) {
        self.sync.repair = Some(RepairProgress { request, left, from: Vec::new(), changed: 0 });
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
