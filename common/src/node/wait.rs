//! Serves `wait` requests, in which a client waits for a condition.
//!
//! Waiting is cheap even with many clients. Clients with the same condition are checked together,
//! and a key is checked only when it changes. Of several numeric thresholds, only the lowest is
//! checked, because it is reached first.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::time::Duration;

use distdb_protocol::access::GUARDED_GATEWAY_ID;
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::{Header, Reply, Waited};
use distdb_protocol::ops::status::PeerState;
use distdb_protocol::time::Time;
use distdb_store::kv::state::State;

use crate::modes::causal::Causal;
use crate::modes::raft::RaftMode;
use crate::node::Node;
use crate::step::waiting_requests::WaitingRequests;
use crate::step::{Answer, Effects, RequestId};
use crate::watch::is_jump;

/// The waiting clients and their conditions.
#[derive(Debug, Default)]
pub(super) struct ClientWaitConditions {
    all: WaitingRequests<ConditionWaiter>,
    /// The open `wait` requests, grouped by the condition that they wait for.
    waiting: BTreeMap<Condition, BTreeSet<RequestId>>,
    /// The keys to check again: each has changed since its last check, and a client's `wait`
    /// request is waiting for it to exist.
    changed: BTreeSet<Key>,
    /// The table of replication modes and the readiness of broadcast mode, as last seen. A change
    /// to either can make a key appear without a write. All keys that clients `wait` for are then
    /// checked again.
    checked_under: Option<KeyVisibilityInputs>,
}

#[derive(Debug)]
struct ConditionWaiter {
    id: Option<Id>,
    condition: Condition,
}

/// The node state, other than writes, that decides whether a client can see a key. For example,
/// keys in broadcast mode become visible only when that mode is ready to serve. When this state
/// changes, the keys that clients `wait` for must be checked again.
#[derive(Debug, PartialEq, Eq)]
struct KeyVisibilityInputs {
    /// A hash of the table that assigns replication modes to prefixes; `None` while this node does
    /// not know the table.
    modes: Option<u64>,
    serves_broadcast: bool,
}

impl ClientWaitConditions {
    fn add(&mut self, request: RequestId, wait: ConditionWaiter, deadline: Option<Time>) {
        self.waiting.entry(wait.condition.clone()).or_default().insert(request);
        self.all.add(request, wait, deadline);
    }

    /// Removes a waiting request. Returns its condition, or `None` if the request was not waiting.
    pub(super) fn forget(&mut self, request: RequestId) -> Option<Condition> {
        let ConditionWaiter { condition, .. } = self.all.take(request)?;
        if let Some(requests) = self.waiting.get_mut(&condition) {
            requests.remove(&request);
            if requests.is_empty() {
                self.waiting.remove(&condition);
            }
        }
        Some(condition)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.all.deadline()
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = RequestId> + use<> {
        std::mem::take(self).all.take_all().map(|(request, _)| request)
    }

    /// Removes the wait with the client-chosen `id` on `connection`, and returns its request.
    pub(super) fn cancel(&mut self, connection: u64, id: &Id) -> Option<RequestId> {
        let (request, _) = self.all.find(connection, |wait| wait.id.as_ref() == Some(id))?;
        self.forget(request);
        Some(request)
    }

    /// Returns whether the open `wait` requests need no checks and no timer. That is so if there
    /// are none, or if all just wait for this node's shutdown, without a timeout. A gateway always
    /// keeps such a request open, and must not keep the node busy.
    fn is_idle(&self) -> bool {
        self.all.is_empty()
            || self.deadline().is_none() && self.waiting.keys().eq([&Condition::Stopping])
    }

    /// Whether a gateway is connected that would close its port at cluster version 6.
    pub(super) fn has_guarded_gateway(&mut self) -> bool {
        let is_gateway = |wait: &ConditionWaiter| wait.id == Some(Id::Unsigned(GUARDED_GATEWAY_ID));
        let mut stop_waiters = self.waiting.get(&Condition::Stopping).into_iter().flatten();
        stop_waiters.any(|request| self.all.find(request.connection, is_gateway).is_some())
    }

    pub(super) fn has_keys(&self) -> bool {
        self.keys().next().is_some()
    }

    /// Iterates over the keys that clients `wait` for. This relies on the variant `Key` sorting
    /// directly before `Stopping` in [`Condition`].
    fn keys(&self) -> impl Iterator<Item = &Key> {
        self.waiting.range(..Condition::Stopping).rev().map_while(
            |(condition, _)| match condition {
                Condition::Key(key) => Some(key),
                Condition::Leader
                | Condition::Members(_)
                | Condition::Synced
                | Condition::Stopping
                | Condition::Revision(_) => None,
            },
        )
    }

    /// Notes that `key` has changed, so that any `wait` requests for it are checked again.
    pub(super) fn on_change(&mut self, key: &Key) {
        if self.waiting.contains_key(&Condition::Key(key.clone())) {
            self.changed.insert(key.clone());
        }
    }

    /// Finds the raft-mode keys that were written after the revision `position`, and marks the
    /// `wait` requests for those keys to be checked again.
    pub(super) fn on_advance(&mut self, position: u64, state: &State) {
        if position == state.revision || !self.has_keys() {
            return;
        }
        if is_jump(&state.history, position) {
            return self.on_jump();
        }
        for event in state.history.since(position + 1) {
            self.on_change(&event.key);
        }
    }

    /// Schedules a new check of all keys that clients `wait` for. Call this when it is unknown
    /// which keys have changed.
    pub(super) fn on_jump(&mut self) {
        self.changed = self.keys().cloned().collect();
    }

    /// Returns the conditions of open `wait` requests that are now true, according to `holds`. The
    /// caller must remove the requests that wait for them.
    ///
    /// The condition "this key exists" is tested only if the key has changed since the last call.
    fn take_satisfied(&mut self, holds: impl Fn(&Condition) -> bool) -> Vec<Condition> {
        let changed = std::mem::take(&mut self.changed).into_iter().map(Condition::Key);
        let mut all: Vec<_> = changed.filter(&holds).collect();
        let least =
            [Condition::Leader, Condition::Members(0), Condition::Synced, Condition::Revision(0)];
        for least in least {
            let is_alike = |other: &&Condition| discriminant(*other) == discriminant(&least);
            let alike = self.waiting.range(&least..).map(|(condition, _)| condition);
            all.extend(alike.take_while(is_alike).take_while(|one| holds(one)).cloned());
        }
        all
    }
}

impl Node {
    /// Handles a client's `wait` request. If `condition` already holds, answers at once through
    /// `effects`; otherwise keeps the request open. Both cases return `None`. A refused request
    /// returns `Some(Err(_))`.
    pub(super) fn wait(
        &mut self,
        now: Time,
        request: RequestId,
        id: Option<Id>,
        condition: Condition,
        timeout: Option<Duration>,
        effects: &mut Effects<Self>,
    ) -> Option<Result<Reply, Failure>> {
        if condition == Condition::Leader && self.raft_mode.is_none() && self.cluster().is_some() {
            let message = "broadcast mode has no leader to wait for";
            return Some(Err(Failure::new(ErrorCode::ModeMismatch, message)));
        }
        if self.condition_holds(&condition) {
            let (header, reply) = self.wait_reply(&condition);
            effects.answer(request, Answer::Reply(header, Ok(reply)));
            return None;
        }
        let deadline = timeout.map(|timeout| now + timeout);
        self.waits.add(request, ConditionWaiter { id, condition }, deadline);
        None
    }

    /// Returns the connections whose clients wait for the condition `stopping`.
    pub fn stop_waiters(&self) -> BTreeSet<u64> {
        let requests = self.waits.waiting.get(&Condition::Stopping).into_iter().flatten();
        requests.map(|request| request.connection).collect()
    }

    pub(super) fn on_announce_stop(&mut self, effects: &mut Effects<Self>) {
        self.with_raft_mode(effects, RaftMode::announce_stop);
        let requests = self.waits.waiting.get(&Condition::Stopping).cloned().unwrap_or_default();
        for request in requests {
            self.waits.forget(request);
            let (header, reply) = self.wait_reply(&Condition::Stopping);
            effects.answer(request, Answer::Reply(header, Ok(reply)));
        }
    }

    fn condition_holds(&self, condition: &Condition) -> bool {
        match condition {
            // `wait leader` also waits for this node to catch up with a newly found leader, because
            // scripts use the node right afterwards. `is_settling` is true for only a short time,
            // so a node that is far behind does not hold up the answer.
            Condition::Leader => {
                self.raft().is_some_and(|raft| raft.leader().is_some() && !raft.is_settling())
            }
            Condition::Stopping => false,
            Condition::Synced => {
                self.is_ready() && (self.is_working(self.config.node) || !self.uses_raft_mode())
            }
            Condition::Members(n) => self.is_ready() && self.members_up().0 >= *n,
            Condition::Key(key) => match (self.mode_of(key.as_str()), &self.raft_mode) {
                (Ok(Mode::Raft), Some(raft_mode)) => raft_mode.state().store.get(key).is_some(),
                (Ok(Mode::Broadcast), _) => {
                    self.broadcast.is_ready() && self.broadcast.store().live(key).is_some()
                }
                (Ok(Mode::Causal), _) => self.causal.as_ref().is_some_and(|causal| causal.has(key)),
                (Ok(Mode::Raft), None) | (Err(_), _) => false,
            },
            Condition::Revision(n) => match &self.raft_mode {
                Some(raft_mode) => raft_mode.state().revision >= *n,
                None => self.broadcast.is_ready() && self.broadcast.revision() >= *n,
            },
        }
    }

    /// Builds the answer to a `wait` request whose condition holds. After a wait for a key or a
    /// revision, the answer carries this node's revision or causal context, so that the client's
    /// session never reads an older state.
    fn wait_reply(&self, condition: &Condition) -> (Header, Reply) {
        let mode = match condition {
            Condition::Key(key) => self.mode_of(key.as_str()).ok(),
            Condition::Revision(_) => self.raft_mode.is_some().then_some(Mode::Raft),
            Condition::Leader | Condition::Members(_) | Condition::Synced | Condition::Stopping => {
                None
            }
        };
        let raft_mode = self.raft_mode.as_ref().filter(|_| mode == Some(Mode::Raft));
        let causal = self.causal.as_ref().filter(|_| mode == Some(Mode::Causal));
        let context = causal.map(|causal| causal.clock().to_string());
        let header = raft_mode.map_or_else(|| self.header(), |raft_mode| raft_mode.header(None));
        (header, Reply::Wait(Waited { became: condition.to_string(), context }))
    }

    pub(super) fn answer_waits(&mut self, now: Time, effects: &mut Effects<Self>) {
        if self.waits.is_idle() {
            return;
        }
        self.recheck_if_visibility_changed();
        let mut waits = std::mem::take(&mut self.waits);
        for condition in waits.take_satisfied(|condition| self.condition_holds(condition)) {
            for request in waits.waiting[&condition].clone() {
                waits.forget(request);
                let (header, reply) = self.wait_reply(&condition);
                effects.answer(request, Answer::Reply(header, Ok(reply)));
            }
        }
        while let Some(request) = waits.all.next_late(now) {
            let condition = waits.forget(request).expect("who has a deadline waits");
            let stall =
                self.raft_mode.as_ref().and_then(|raft_mode| raft_mode.check_applying().err());
            let cause = stall.map_or(String::new(), |failure| format!(": {}", failure.message));
            let message = format!("timed out waiting for {condition}{cause}");
            let failure = Failure::new(ErrorCode::Timeout, message);
            effects.answer(request, Answer::Reply(self.header(), Err(failure)));
        }
        self.waits = waits;
    }

    /// Schedules a new check of all keys that clients `wait` for, if the prefixes' modes or the
    /// readiness of broadcast mode have changed. Either change can make a key appear without a
    /// write.
    fn recheck_if_visibility_changed(&mut self) {
        let raft_mode = self.raft_mode.as_ref().filter(|raft_mode| raft_mode.knows_modes());
        let visibility = KeyVisibilityInputs {
            modes: raft_mode.map(|raft_mode| raft_mode.state().modes.digest()),
            serves_broadcast: self.broadcast.is_ready(),
        };
        if self.waits.checked_under.as_ref() != Some(&visibility) {
            self.waits.checked_under = Some(visibility);
            self.waits.on_jump();
        }
    }

    /// Returns whether this node serves all keys: every mode that may have keys must be ready.
    pub fn is_ready(&self) -> bool {
        let has_joined = self.raft_mode.is_some() || !self.config.mode.has_log();
        has_joined
            && self
                .raft_mode
                .as_ref()
                .is_none_or(|raft_mode| self.raft_readiness(raft_mode).is_ok())
            && (!self.has_broadcast_keys() || self.broadcast.is_ready())
            && (!self.has_causal_keys() || self.causal.as_ref().is_some_and(Causal::is_ready))
    }

    /// Returns whether any key may be in broadcast mode.
    pub(crate) fn has_broadcast_keys(&self) -> bool {
        let of_broadcast = |raft_mode: &RaftMode| raft_mode.state().modes.has(Mode::Broadcast);
        self.raft_mode.as_ref().is_none_or(of_broadcast)
    }

    /// Returns whether any key may be in raft mode.
    pub(crate) fn uses_raft_mode(&self) -> bool {
        self.raft_mode.as_ref().is_some_and(|raft_mode| raft_mode.state().modes.has(Mode::Raft))
    }

    /// Returns whether any key may be in causal mode.
    pub(crate) fn has_causal_keys(&self) -> bool {
        self.raft_mode.as_ref().is_some_and(|raft_mode| raft_mode.state().modes.has(Mode::Causal))
    }

    /// Returns the number of members that this node knows to be up, and the number of all members.
    /// In a cluster with a log, learners and members that are behind don't count as up.
    pub fn members_up(&self) -> (usize, usize) {
        let all = self.other_members().count() + 1;
        let Some(raft_mode) = &self.raft_mode else { return (self.broadcast.members_up(), all) };
        let is_up = |node| {
            raft_mode.raft().configuration().is_voter_or_observer(node)
                && self.is_working(node)
                && (node == self.config.node || self.peer_state(raft_mode, node) == PeerState::Up)
        };
        let nodes = self.other_members().map(|member| member.id).chain([self.config.node]);
        (nodes.filter(|node| is_up(*node)).count(), all)
    }
}

#[cfg(test)]
mod tests;
