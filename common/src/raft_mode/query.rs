//! Reads of the state.

use std::sync::Arc;

use crate::modes::ModeRow;
use crate::ops::cluster::Modes;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::{Reply, Served};
use crate::ops::request::Request;
use crate::protocol::{Answer, RequestId};
use crate::raft::Way;
use crate::raft_mode::outcome::refused;
use crate::raft_mode::request::Pending;
use crate::raft_mode::work::Work;
use crate::raft_mode::{Effects, RaftMode};

/// A query of the state.
#[expect(clippy::large_enum_variant, reason = "nearly all are requests")]
#[derive(Debug)]
pub(super) enum Query {
    /// A client's request.
    Asked(Request),
    /// The mode table after a row was set, or after this change was decided.
    ModesSet(Option<u64>),
    /// The access rules after a change.
    RulesSet,
}

impl RaftMode {
    /// Answers a read that may be answered now.
    pub(super) fn read_now(&mut self, id: RequestId, way: Way, effects: &mut Effects) {
        let Some(Pending { work: Work::Read(query), .. }) = self.requests.pending.get(id) else {
            return;
        };
        if let Some(name) = self.holder_awaited(query) {
            self.requests.at_holder.insert((name.clone(), id));
            return;
        }
        if self.awaits_change(query) {
            self.requests.at_change.insert(id);
            return;
        }
        let Some(pending) = self.requests.take(id) else { return };
        let Work::Read(query) = &pending.work else { return };
        let seen = pending.session.unwrap_or(0);
        let outcome = self.check_standing().and_then(|()| self.check_reached(seen));
        let outcome = outcome.and_then(|()| self.query(query));
        let served = if pending.session.is_some() { Served::Session } else { Served::Linearizable };
        let answer = Answer::Reply(self.header(Some(served)), outcome);
        Self::answer(way, id, answer, effects);
    }

    /// Answers from this node's state. That is committed, so the answer may be sent at once.
    pub(super) fn read_local(
        &mut self,
        id: RequestId,
        work: &Work,
        served: Served,
        effects: &mut Effects,
    ) {
        let Work::Read(query) = work else { return };
        let outcome = if self.knows_modes() { self.query(query) } else { Err(self.no_state()) };
        let answer = Answer::Reply(self.header(Some(served)), outcome);
        effects.answer_early(id, answer);
    }

    /// Checks that the cluster has reached a revision that a client has seen.
    fn check_reached(&self, seen: u64) -> Result<(), Failure> {
        let latest = self.state.revision;
        if seen <= latest {
            return Ok(());
        }
        let message = format!(
            "the client has seen revision {seen}, but the cluster is at {latest}: it is a \
             different cluster, or was restored from an older copy"
        );
        Err(Failure::bad_request(message).with_hint("start a new session or watch"))
    }

    /// The failure if this node has no state to read yet.
    pub fn no_state(&self) -> Failure {
        let message = format!("{} has not received the cluster's state yet", self.config.name);
        Failure::new(ErrorCode::NotReady, message)
            .retry_after_ms(100)
            .with_hint("run distdbctl wait synced")
    }

    fn query(&self, query: &Query) -> Result<Reply, Failure> {
        match query {
            Query::Asked(request) => self.look_up(request),
            Query::RulesSet => self.look_up(&Request::AccessList),
            Query::ModesSet(change) => {
                self.check_changed(*change)?;
                Ok(Reply::Modes(Modes { modes: self.mode_rows(), changed: Some(true) }))
            }
        }
    }

    /// The mode table.
    pub fn mode_rows(&self) -> Arc<[ModeRow]> {
        self.state.modes.to_rows()
    }
}
