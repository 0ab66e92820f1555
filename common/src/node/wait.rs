//! Clients that wait for a condition.
//!
//! Waiting costs nothing until the condition holds. Clients with the same condition are checked
//! together. A key is checked only when it changes, and of several numeric thresholds only the
//! lowest is checked, because it is reached first.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::time::Duration;

use crate::causal::Causal;
use crate::key::Key;
use crate::kv::state::State;
use crate::kv::watch::is_jump;
use crate::modes::Mode;
use crate::node::Node;
use crate::ops::Id;
use crate::ops::condition::Condition;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Header, Reply, Waited};
use crate::ops::status::PeerState;
use crate::protocol::waiting_requests::WaitingRequests;
use crate::protocol::{Answer, Effects, RequestId};
use crate::raft_mode::RaftMode;
use crate::time::Time;

/// The waiting clients and their conditions.
#[derive(Debug, Default)]
pub(super) struct ClientWaitConditions {
    all: WaitingRequests<ConditionWaiter>,
    /// The waiting clients, by condition.
    waiting: BTreeMap<Condition, BTreeSet<RequestId>>,
    /// Awaited keys that have changed since they were last checked.
    changed: BTreeSet<Key>,
    /// What the visibility of keys depended on when all were last checked.
    checked_under: Option<KeyVisibilityInputs>,
}

/// A waiting client.
#[derive(Debug)]
struct ConditionWaiter {
    id: Option<Id>,
    condition: Condition,
}

/// Whether a key is there depends on these, apart from its own changes.
#[derive(Debug, PartialEq, Eq)]
struct KeyVisibilityInputs {
    /// The digest of the mode table; `None` while it is not known.
    modes: Option<u64>,
    serves_broadcast: bool,
}

impl ClientWaitConditions {
    fn add(&mut self, request: RequestId, wait: ConditionWaiter, deadline: Option<Time>) {
        self.waiting.entry(wait.condition.clone()).or_default().insert(request);
        self.all.add(request, wait, deadline);
    }

    /// Removes a request. Returns its condition, if there was one.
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

    /// Ends the wait that the client of `connection` calls `id`.
    pub(super) fn cancel(&mut self, connection: u64, id: &Id) -> Option<RequestId> {
        let (request, _) = self.all.find(connection, |wait| wait.id.as_ref() == Some(id))?;
        self.forget(request);
        Some(request)
    }

    /// Whether there is nothing to check. A gateway waits for `stopping` all the time.
    fn is_idle(&self) -> bool {
        self.all.is_empty()
            || self.deadline().is_none() && self.waiting.keys().eq([&Condition::Stopping])
    }

    /// Whether any client waits for a key.
    pub(super) fn has_keys(&self) -> bool {
        self.keys().next().is_some()
    }

    /// The awaited keys. Only `stopping` follows them in the order of conditions.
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

    /// The value of `key` has changed.
    pub(super) fn on_change(&mut self, key: &Key) {
        if self.waiting.contains_key(&Condition::Key(key.clone())) {
            self.changed.insert(key.clone());
        }
    }

    /// The state of raft mode has advanced from `position`.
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

    /// Any key may have changed.
    pub(super) fn on_jump(&mut self) {
        self.changed = self.keys().cloned().collect();
    }

    /// Removes and returns the conditions for which `holds` is true.
    fn take_true(&mut self, holds: impl Fn(&Condition) -> bool) -> Vec<Condition> {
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
    /// Returns the outcome if it is known at once.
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
        if self.holds(&condition) {
            let (header, reply) = self.waited(&condition);
            effects.answer(request, Answer::Reply(header, Ok(reply)));
            return None;
        }
        let deadline = timeout.map(|timeout| now + timeout);
        self.waits.add(request, ConditionWaiter { id, condition }, deadline);
        None
    }

    /// The released form of `Input::AnnounceStop`. Returns the [`Self::stop_waiters`].
    #[doc(hidden)]
    pub fn announce_stop(&mut self, effects: &mut Effects<Self>) -> BTreeSet<u64> {
        let connections = self.stop_waiters();
        self.on_announce_stop(effects);
        connections
    }

    /// The connections that wait for `stopping`.
    #[doc(hidden)]
    pub fn stop_waiters(&self) -> BTreeSet<u64> {
        let requests = self.waits.waiting.get(&Condition::Stopping).into_iter().flatten();
        requests.map(|request| request.connection).collect()
    }

    pub(super) fn on_announce_stop(&mut self, effects: &mut Effects<Self>) {
        self.with_raft_mode(effects, RaftMode::announce_stop);
        let requests = self.waits.waiting.get(&Condition::Stopping).cloned().unwrap_or_default();
        for request in requests {
            self.waits.forget(request);
            let (header, reply) = self.waited(&Condition::Stopping);
            effects.answer(request, Answer::Reply(header, Ok(reply)));
        }
    }

    fn holds(&self, condition: &Condition) -> bool {
        match condition {
            // Scripts expect a node that lacks little to be ready afterwards.
            Condition::Leader => {
                self.raft().is_some_and(|it| it.leader().is_some() && !it.is_settling())
            }
            Condition::Stopping => false,
            Condition::Synced => {
                self.is_ready() && (self.works(self.config.node) || !self.uses_raft_mode())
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

    /// The answer to a wait. For a key or a revision, the client has now seen this node's state,
    /// and its session continues from there.
    fn waited(&self, condition: &Condition) -> (Header, Reply) {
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
        for condition in waits.take_true(|condition| self.holds(condition)) {
            for request in waits.waiting[&condition].clone() {
                waits.forget(request);
                let (header, reply) = self.waited(&condition);
                effects.answer(request, Answer::Reply(header, Ok(reply)));
            }
        }
        while let Some(request) = waits.all.next_late(now) {
            let condition = waits.forget(request).expect("who has a deadline waits");
            let stall = self.raft_mode.as_ref().and_then(|it| it.check_applying().err());
            let cause = stall.map_or(String::new(), |it| format!(": {}", it.message));
            let message = format!("timed out waiting for {condition}{cause}");
            let failure = Failure::new(ErrorCode::Timeout, message);
            effects.answer(request, Answer::Reply(self.header(), Err(failure)));
        }
        self.waits = waits;
    }

    /// Checks all awaited keys if more than a single key has changed.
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

    /// Whether the node serves all keys: if they belong to both modes, both must be ready.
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

    /// Whether any key may be in broadcast mode.
    pub(super) fn has_broadcast_keys(&self) -> bool {
        let of_broadcast = |raft_mode: &RaftMode| raft_mode.state().modes.has(Mode::Broadcast);
        self.raft_mode.as_ref().is_none_or(of_broadcast)
    }

    /// Whether any key may be in raft mode.
    pub(super) fn uses_raft_mode(&self) -> bool {
        self.raft_mode.as_ref().is_some_and(|raft_mode| raft_mode.state().modes.has(Mode::Raft))
    }

    /// Whether any key may be in causal mode.
    pub(super) fn has_causal_keys(&self) -> bool {
        self.raft_mode.as_ref().is_some_and(|raft_mode| raft_mode.state().modes.has(Mode::Causal))
    }

    /// The number of ready members, as far as this node knows, and the number of all members. Where
    /// Raft runs, only those count that have caught up and are no learners.
    pub fn members_up(&self) -> (usize, usize) {
        let all = self.other_members().count() + 1;
        let Some(raft_mode) = &self.raft_mode else { return (self.broadcast.members_up(), all) };
        let is_up = |node| {
            raft_mode.raft().configuration().is_voter_or_observer(node)
                && self.works(node)
                && (node == self.config.node || self.peer_state(raft_mode, node) == PeerState::Up)
        };
        let nodes = self.other_members().map(|member| member.id).chain([self.config.node]);
        (nodes.filter(|node| is_up(*node)).count(), all)
    }
}

#[cfg(test)]
mod tests;
