//! The reads that wait for this node's state.
//!
//! A linearizable read waits for the entry that the leader has named.
//!
//! A session's read needs less: the state must have reached the revision that the session has seen.
//! It waits for that until its deadline (X6). If the client says that a node gave it the revision,
//! the leader is asked as well, as for a linearizable read. If the cluster has not committed that
//! revision, the client has seen it in another cluster, or in this one before an older copy was
//! restored.

use std::collections::BTreeSet;

use crate::key::Key;
use crate::kv::state::State;
use crate::protocol::RequestId;
use crate::raft_mode::clients::pending::PendingRequest;
use crate::raft_mode::query::StateQuery;
use crate::raft_mode::replica::Replica;
use crate::raft_mode::request_action::RequestDispatch;
use crate::term::Index;

/// The waiting reads, by what they wait for. Each is also a pending request.
#[derive(Debug, Default)]
pub(super) struct WaitingReads {
    at_index: BTreeSet<(Index, RequestId)>,
    at_revision: BTreeSet<(u64, RequestId)>,
    /// For the decision on a change of modes.
    at_change: BTreeSet<RequestId>,
    /// For a new holder of a lock.
    at_holder: BTreeSet<(Key, RequestId)>,
}

impl WaitingReads {
    pub(super) fn await_index(&mut self, id: RequestId, index: Index) {
        self.at_index.insert((index, id));
    }

    pub(super) fn await_revision(&mut self, id: RequestId, revision: u64) {
        self.at_revision.insert((revision, id));
    }

    /// Lets a read wait if the state is fresh enough, but lacks what the query waits for. Returns
    /// whether it waits.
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

    /// Removes the next read whose entry or revision the state has.
    pub(super) fn next_reached(&mut self, replica: &Replica) -> Option<RequestId> {
        let applied = Index(replica.raft().applied_index());
        if self.at_index.first().is_some_and(|(index, _)| *index <= applied) {
            return self.at_index.pop_first().map(|(_, id)| id);
        }
        self.at_revision.first().filter(|(revision, _)| replica.has_reached(*revision))?;
        self.at_revision.pop_first().map(|(_, id)| id)
    }

    /// Removes the reads that wait for a change of modes, once it is decided.
    pub(super) fn take_decided(&mut self, state: &State) -> BTreeSet<RequestId> {
        if state.modes.open_change().is_some() {
            return BTreeSet::new();
        }
        std::mem::take(&mut self.at_change)
    }

    /// Removes the reads that wait for a new holder of this lock.
    pub(super) fn take_observers(&mut self, name: Key) -> Vec<RequestId> {
        let id = |number| RequestId { connection: number, sequence: number };
        let its = (name.clone(), id(0))..=(name, id(u64::MAX));
        self.at_holder.extract_if(its, |_| true).map(|(_, id)| id).collect()
    }

    /// Removes the reads that wait for a new holder of any lock.
    pub(super) fn take_all_observers(&mut self) -> Vec<RequestId> {
        std::mem::take(&mut self.at_holder).into_iter().map(|(_, id)| id).collect()
    }

    /// A request was answered or abandoned.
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
