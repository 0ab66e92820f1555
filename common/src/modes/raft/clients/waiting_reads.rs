//! The reads that wait until this node's state is fresh enough.
//!
//! A linearizable read waits until this node has applied the read index that the leader gave it.
//!
//! A session read needs less: the state must reach the revision that the session has seen. It waits
//! for that until its deadline (X6). If the client says that a node gave it the revision, the
//! leader is asked as well, as for a linearizable read. If the cluster has not committed that
//! revision, the client saw it in another cluster, or before an older backup was restored.

use std::collections::BTreeSet;

use distdb_protocol::key::Key;
use distdb_protocol::term::Index;
use distdb_store::kv::state::State;

use crate::modes::raft::clients::pending::PendingRequest;
use crate::modes::raft::query::StateQuery;
use crate::modes::raft::replica::Replica;
use crate::modes::raft::request_action::RequestDispatch;
use crate::step::RequestId;

/// The reads that this node can't answer yet, indexed by what they wait for, such as a log index or
/// a revision. Only their ids are here; the requests are in `PendingRequests`.
#[derive(Debug, Default)]
pub(super) struct WaitingReads {
    at_index: BTreeSet<(Index, RequestId)>,
    at_revision: BTreeSet<(u64, RequestId)>,
    /// The reads that wait until a pending change of a prefix's replication mode succeeds or fails.
    at_change: BTreeSet<RequestId>,
    /// The reads that wait until the named lock has a new holder.
    at_holder: BTreeSet<(Key, RequestId)>,
}

impl WaitingReads {
    pub(super) fn await_index(&mut self, id: RequestId, index: Index) {
        self.at_index.insert((index, id));
    }

    pub(super) fn await_revision(&mut self, id: RequestId, revision: u64) {
        self.at_revision.insert((revision, id));
    }

    /// Parks a read whose query waits for an event that has not happened yet: a new holder of a
    /// lock, or the decision of a mode change. Returns whether the read was parked.
    pub(super) fn await_event(&mut self, id: RequestId, query: &StateQuery, state: &State) -> bool {
        if let Some(name) = query.holder_awaited(state) {
            self.at_holder.insert((name.clone(), id));
        } else if query.awaits_change(state) {
            self.at_change.insert(id);
        } else {
            return false;
        }
        true
    }

    pub(super) fn awaits_holder(&self, id: RequestId, action: &RequestDispatch) -> bool {
        action.observed_lock().is_some_and(|name| self.at_holder.contains(&(name.clone(), id)))
    }

    /// Removes and returns one waiting read for which this node has now applied enough of the log.
    pub(super) fn next_reached(&mut self, replica: &Replica) -> Option<RequestId> {
        let applied = Index(replica.raft().applied_index());
        if self.at_index.first().is_some_and(|(index, _)| *index <= applied) {
            return self.at_index.pop_first().map(|(_, id)| id);
        }
        self.at_revision.first().filter(|(revision, _)| replica.has_reached(*revision))?;
        self.at_revision.pop_first().map(|(_, id)| id)
    }

    /// Removes and returns the reads that wait for the result of a change of replication mode.
    /// Returns none while such a change is still undecided.
    pub(super) fn take_decided(&mut self, state: &State) -> BTreeSet<RequestId> {
        if state.modes.open_change().is_some() {
            return BTreeSet::new();
        }
        std::mem::take(&mut self.at_change)
    }

    /// Removes and returns the reads that wait for a new holder of the lock `name`.
    pub(super) fn take_observers(&mut self, name: Key) -> Vec<RequestId> {
        let id = |number| RequestId { connection: number, sequence: number };
        let of_lock = (name.clone(), id(0))..=(name, id(u64::MAX));
        self.at_holder.extract_if(of_lock, |_| true).map(|(_, id)| id).collect()
    }

    /// Removes and returns the reads that wait for a new holder of any lock.
    pub(super) fn take_all_observers(&mut self) -> Vec<RequestId> {
        std::mem::take(&mut self.at_holder).into_iter().map(|(_, id)| id).collect()
    }

    /// Removes an answered or abandoned read from every set in which it may be waiting.
    pub(super) fn forget(&mut self, id: RequestId, pending: &PendingRequest) {
        if let Some(revision) = pending.session {
            self.at_revision.remove(&(revision, id));
        }
        if let Some(index) = pending.index {
            self.at_index.remove(&(index, id));
        }
        if let Some(name) = pending.action.observed_lock() {
            self.at_holder.remove(&(name.clone(), id));
        }
        self.at_change.remove(&id);
    }

    #[cfg(test)]
    pub(super) fn sessions(&self) -> usize {
        self.at_revision.len()
    }
}
