//! Answers to clients, and the reasons for failures.

use crate::cluster::hello::PROTOCOL;
use crate::modes::Mode;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::reply::{Header, Reply, Served};
use crate::protocol::{Answer, RequestId};
use crate::raft::{Standing, Way};
use crate::raft_mode::request::Pending;
use crate::raft_mode::{Effects, RaftMode};

impl RaftMode {
    /// Fails if this node is about to stop, has diverged or was removed: then it serves nothing.
    ///
    /// # Errors
    ///
    /// The reason.
    pub fn check_standing(&self) -> Result<(), Failure> {
        let name = &self.config.name;
        match self.raft.standing() {
            Standing::Good if self.raft.is_outdated() => {
                let version = self.raft.version();
                let message = format!(
                    "the cluster is at version {version}, and {name} knows only {PROTOCOL}"
                );
                Err(Failure::new(ErrorCode::Version, message)
                    .with_hint("install the newer distdbd"))
            }
            Standing::Good => Ok(()),
            Standing::Removed => {
                Err(Failure::new(ErrorCode::Removed, format!("{name} is no longer a member")))
            }
            Standing::Diverged => {
                let message = format!("the state of {name} has diverged from the other members");
                let hint = "back up its data directory (if another member was restored, this may \
                            be the good copy), then wipe it and rejoin";
                Err(Failure::new(ErrorCode::Corrupt, message).with_hint(hint))
            }
        }
    }

    /// The failure for a request whose time is over. It tells whether the request may have taken
    /// effect.
    pub(super) fn late(&self, id: RequestId, pending: &Pending) -> Failure {
        if pending.may_be_applied() {
            let message = "timed out waiting for the write to commit";
            let failure = Failure::new(ErrorCode::Timeout, message);
            return Failure { applied: Some(Applied::Unknown), ..failure };
        }
        if pending.is_cancelled {
            return Failure::new(ErrorCode::Timeout, "the request was cancelled");
        }
        if self.is_at_holder(id, &pending.work) {
            return Failure::new(ErrorCode::Timeout, "timed out waiting for the holder to change");
        }
        let has_reason = self.raft.room().is_full() || self.raft.is_disk_stalled(self.clock.now);
        if pending.index.is_some() && self.raft.leader().is_some() && !has_reason {
            let message = format!("{} has not caught up with the leader in time", self.config.name);
            let hint = "try another node; distdbctl explain names slow links";
            return Failure::new(ErrorCode::Behind, message).with_hint(hint);
        }
        match pending.session {
            Some(revision) => self.behind(revision),
            None => self.unavailable(),
        }
    }

    /// The failure for a session's read that this node can't serve yet.
    fn behind(&self, revision: u64) -> Failure {
        let (name, reached) = (&self.config.name, self.state.revision);
        let message =
            format!("{name} is at revision {reached}, but the session has seen {revision}");
        let hint = "try another node; distdbctl explain shows why this one is behind";
        Failure::new(ErrorCode::Behind, message).with_hint(hint)
    }

    /// The failure if nothing can be committed, with the reason.
    fn unavailable(&self) -> Failure {
        let hint = "distdbctl explain shows why";
        if self.raft.leads() {
            let message = "a majority of the voters did not respond in time";
            return Failure::new(ErrorCode::NoQuorum, message).with_hint(hint);
        }
        if !self.raft.is_member() {
            let message = format!("{} has not been admitted to the cluster yet", self.config.name);
            return Failure::new(ErrorCode::NotReady, message).with_hint(hint);
        }
        if self.raft.room().is_full() && self.raft.leader().is_some() {
            let name = &self.config.name;
            let message = format!("the disk of {name} is full, so it is falling behind the leader");
            let hint = "free disk space, or try another node";
            return Failure::new(ErrorCode::Behind, message).with_hint(hint);
        }
        if self.raft.is_disk_stalled(self.clock.now) && self.raft.leader().is_some() {
            let name = &self.config.name;
            let message =
                format!("{name} is waiting for its disk, so it is falling behind the leader");
            return Failure::new(ErrorCode::Behind, message).with_hint("try another node");
        }
        let message = match self.raft.leader() {
            Some(_) => "the leader did not answer in time",
            None => "no leader is known; a majority of the voters may be unreachable",
        };
        Failure::new(ErrorCode::NoLeader, message).with_hint(hint)
    }

    /// This attempt had no effect, but an earlier one through another leader may have had one.
    pub(super) fn fail_try(
        &mut self,
        id: RequestId,
        failure: Failure,
        way: Way,
        effects: &mut Effects,
    ) {
        let is_uncertain = self.requests.pending.get(id).is_some_and(|p| p.is_uncertain);
        let applied = if is_uncertain { Some(Applied::Unknown) } else { failure.applied };
        self.fail(id, Failure { applied, ..failure }, way, effects);
    }

    pub(super) fn fail(
        &mut self,
        id: RequestId,
        failure: Failure,
        way: Way,
        effects: &mut Effects,
    ) {
        self.reply(id, Err(failure), way, effects);
    }

    pub(super) fn succeed(&mut self, id: RequestId, reply: Reply, way: Way, effects: &mut Effects) {
        self.reply(id, Ok(reply), way, effects);
    }

    /// Answers a request. The leader may tell the outcome of a write before this node has applied
    /// it; the header's revision must then still be at least that of the reply.
    fn reply(
        &mut self,
        id: RequestId,
        outcome: Result<Reply, Failure>,
        way: Way,
        effects: &mut Effects,
    ) {
        if let Some(pending) = self.requests.take(id) {
            let header = self.header(None);
            let revision = header.revision.max(Some(pending.judged_at));
            let answer = Answer::Reply(Header { revision, ..header }, outcome);
            Self::answer(way, id, answer, effects);
        }
    }

    /// Sends an answer.
    pub(super) fn answer(way: Way, to: RequestId, answer: Answer, effects: &mut Effects) {
        match way {
            Way::Early => effects.answer_early(to, answer),
            Way::Late => effects.answer(to, answer),
        }
    }

    /// The header of an answer in this mode.
    pub fn header(&self, served: Option<Served>) -> Header {
        Header {
            node: self.config.name.clone(),
            mode: Some(Mode::Raft),
            term: Some(self.raft.term()),
            revision: Some(self.state.revision),
            modes_revision: None,
            served,
        }
    }

    pub(super) fn on_stop(&mut self, effects: &mut Effects) {
        self.await_successor(effects); // It may now accept the held writes.
        for (id, pending) in self.requests.pending.take_all() {
            let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
            let applied = if pending.may_be_applied() { Applied::Unknown } else { Applied::No };
            let failure = Failure { applied: Some(applied), ..failure };
            effects.answer_early(id, Answer::Reply(self.header(None), Err(failure)));
        }
    }
}

/// The failure if the leader was lost, and the outcome with it.
pub(super) fn lost() -> Failure {
    let message = "the leader was lost before it confirmed the write";
    let failure = Failure::new(ErrorCode::LeaderLost, message);
    Failure { applied: Some(Applied::Unknown), ..failure }
}

/// The failure if a prefix can't change its mode because a member holds keys.
pub fn has_keys(holder: &str) -> Failure {
    let message =
        format!("{holder} has keys with that prefix, and existing keys can't change mode");
    Failure::new(ErrorCode::ConditionFailed, message)
        .with_hint("delete them first: distdbctl delete --prefix PREFIX")
}
