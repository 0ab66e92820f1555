//! Reads of the state.

use std::sync::Arc;

use crate::kv::page::page;
use crate::modes::ModeRow;
use crate::ops::access::AccessRules;
use crate::ops::admin::ModeSet;
use crate::ops::backup::BackupPiece;
use crate::ops::cluster::Modes;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Get, Range};
use crate::ops::reply::{self, Item, Reply, Served};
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

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others look back, or at no keys")]
    fn look_up(&self, request: &Request) -> Result<Reply, Failure> {
        let store = &self.state.store;
        match request {
            Request::Get(Get { key, at: None, .. }) => {
                self.state.check_raft(key.as_str()).map_err(refused)?;
                let found = store.get(key).map(|item| item.row(key));
                Ok(Reply::Get(Box::new(reply::Get::of(found.map(Item::from)))))
            }
            Request::List(range @ Range { at: None, .. }) => {
                if self.state.modes.is_uniform(&range.prefix) {
                    self.state.check_raft(&range.prefix).map_err(refused)?;
                }
                let found = store.range(&range.prefix, range.start.as_deref());
                Ok(Reply::List(page(range, found.map(|(key, item)| item.row(key)))))
            }
            Request::ModeSet(ModeSet { prefix, rule, .. }) => {
                self.state.check_mode(prefix, *rule).map_err(refused)?;
                let mut modes = self.state.modes.clone();
                modes.set(prefix.clone(), *rule);
                Ok(Reply::Modes(Modes { modes: modes.to_rows(), changed: Some(false) }))
            }
            Request::Modes => Ok(Reply::Modes(Modes { modes: self.mode_rows(), changed: None })),
            // The state is fresh enough now. The daemon takes it, with the keys of other modes.
            Request::Backup(_) => Ok(Reply::Backup(BackupPiece::default())),
            Request::AccessList => {
                Ok(Reply::AccessRules(AccessRules { rules: self.state.rules.rows().collect() }))
            }
            other => self.look_back(other),
        }
    }

    /// The mode table.
    pub fn mode_rows(&self) -> Arc<[ModeRow]> {
        self.state.modes.to_rows()
    }
}
