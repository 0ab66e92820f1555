//! Changes of modes that need the consent of all members ([`crate::modes::change`]): what this node
//! reports, when the leader sees that all agree, and the clients that wait for the outcome.

use std::time::Duration;

use crate::kv::command::{Command, Origin};
use crate::modes::change::{ModeChange, Stage};
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::protocol::RequestId;
use crate::raft::Way;
use crate::raft_mode::apply;
use crate::raft_mode::message::{Ask, Message};
use crate::raft_mode::query::Query;
use crate::raft_mode::work::Work;
use crate::raft_mode::{Effects, RaftMode};
use crate::term::Term;

/// When a node repeats its report: a lost leader may have lost it, too.
const TELL_AGAIN: Duration = Duration::from_millis(300);

impl RaftMode {
    /// The change that this node has not agreed to yet. It is on the disk that the change has
    /// begun: from then on the node refuses writes to these keys, even after a restart.
    pub fn change_to_answer(&self) -> Option<&ModeChange> {
        let node = self.config.node;
        let is_due = |at| self.clock.now.since(at) >= TELL_AGAIN;
        self.state.modes.open_change().filter(|change| {
            !change.agreed.contains(&node)
                && self.raft.saved_commit().0 >= change.index
                && self.holds_told.is_none_or(is_due)
        })
    }

    /// Reports whether this node holds keys that are to change their mode.
    pub fn tell_holds(&mut self, change: u64, has_keys: bool, effects: &mut Effects) {
        self.holds_told = Some(self.clock.now);
        let holds = Command::Holds { change, node: self.config.node, has_keys };
        let command = holds.encode(&Origin::default());
        if self.raft.leads() {
            self.take_write(command, apply::Origin::Upkeep, effects);
        } else if let Some(leader) = self.raft.leader() {
            // No client waits for the answer.
            self.requests.asks_made += 1;
            let (ask, term) = (self.requests.asks_made, Term(self.raft.term()));
            let what = Ask::Propose(command);
            self.tell(leader, Message::Ask { ask, term, what }, Way::Early, effects);
        }
    }

    /// The change that all members have agreed to, including those that have joined meanwhile.
    pub(super) fn agreed_change(&self) -> Option<u64> {
        let change = self.state.modes.open_change()?;
        let mut members = self.raft.configuration().members();
        members.all(|(member, _)| change.agreed.contains(&member)).then_some(change.index)
    }

    /// Answers once this node has applied a change of modes or rules, so that it holds for the
    /// client's next request.
    pub(super) fn show(&mut self, id: RequestId, query: Query, way: Way, effects: &mut Effects) {
        let Some(pending) = self.requests.pending.get_mut(id) else { return };
        pending.work = Work::Read(query);
        pending.is_uncertain = true; // Then a failure never says that nothing was done.
        if self.raft.leads() {
            self.read_now(id, way, effects);
        } else {
            self.requests.unasked.push(id);
        }
    }

    /// Whether a query waits for an undecided change.
    pub(super) fn awaits_change(&self, query: &Query) -> bool {
        let open = self.state.modes.open_change().map(|change| change.index);
        matches!(query, Query::ModesSet(Some(change)) if open == Some(*change))
    }

    /// Answers the clients that wait for a change, once it is decided.
    pub(super) fn tell_change(&mut self, way: Way, effects: &mut Effects) {
        if self.state.modes.open_change().is_none() {
            for id in std::mem::take(&mut self.requests.at_change) {
                self.read_now(id, way, effects);
            }
        }
    }

    /// Whether the entry at `index` has changed the mode.
    pub(super) fn check_changed(&self, index: Option<u64>) -> Result<(), Failure> {
        let Some(index) = index else { return Ok(()) };
        let Some(change) = self.state.modes.change().filter(|change| change.index == index) else {
            let message = "the modes were changed again before this node saw the result";
            let failure = Failure::new(ErrorCode::Timeout, message);
            return Err(Failure { applied: Some(Applied::Unknown), ..failure });
        };
        let members = || self.raft.configuration().members();
        let failure = match change.stage {
            Stage::Open | Stage::Done => return Ok(()),
            Stage::HasKeys(node) => {
                let name = members().find(|(member, _)| *member == node);
                let name = name.map_or_else(|| node.to_string(), |(_, it)| it.name.to_string());
                super::has_keys(&name)
            }
            Stage::Late => {
                let silent = members().filter(|(member, _)| !change.agreed.contains(member));
                let names: Vec<_> = silent.map(|(_, member)| member.name.to_string()).collect();
                awaits(&change.prefix, &names)
            }
        };
        Err(Failure { applied: Some(Applied::No), ..failure })
    }
}

/// The failure while members that may hold keys have not reported.
pub fn awaits(prefix: &str, names: &[String]) -> Failure {
    if names.is_empty() {
        let message = "timed out waiting for the members to agree; nothing was changed";
        return Failure::new(ErrorCode::NotReady, message).retry_after_ms(100);
    }
    let names = names.join(", ");
    let message =
        format!("waiting for {names}: unreachable, and may hold keys with the prefix {prefix:?}");
    let hint = "start it, remove it from the cluster, or wait longer with --timeout";
    Failure::new(ErrorCode::NotReady, message).with_hint(hint).retry_after_ms(100)
}
