//! What a read asks for, and whether the state can answer it yet.

use crate::key::Key;
use crate::kv::state::State;
use crate::modes::change::Stage;
use crate::ops::cluster::Modes;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::locks::Leader;
use crate::ops::reply::Reply;
use crate::ops::request::Request;
use crate::raft_mode::answer::{awaits, has_keys};
use crate::raft_mode::look_up::look_up;
use crate::raft_mode::replica::Replica;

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

impl Query {
    /// The answer from this node's state.
    pub(super) fn answer(&self, replica: &Replica) -> Result<Reply, Failure> {
        match self {
            Self::Asked(request) => look_up(replica.state(), replica.stamp(), request),
            Self::RulesSet => look_up(replica.state(), replica.stamp(), &Request::AccessList),
            Self::ModesSet(change) => {
                check_changed(replica, *change)?;
                let modes = replica.state().modes.to_rows();
                Ok(Reply::Modes(Modes { modes, changed: Some(true) }))
            }
        }
    }

    /// The lock for whose next holder it waits.
    pub(super) fn holder_awaited(&self, state: &State) -> Option<&Key> {
        let Self::Asked(Request::Leader(Leader { name, after: Some(after), .. })) = self else {
            return None;
        };
        let token = state.locks.held(name).first.map_or(0, |(token, _)| token);
        (token == *after).then_some(name)
    }

    /// Whether it waits for an undecided change of modes.
    pub(super) fn awaits_change(&self, state: &State) -> bool {
        let open = state.modes.open_change().map(|change| change.index);
        matches!(self, Self::ModesSet(Some(change)) if open == Some(*change))
    }
}

/// Checks that the cluster has reached a revision that a client has seen.
pub(super) fn check_reached(replica: &Replica, seen: u64) -> Result<(), Failure> {
    let latest = replica.state().revision;
    if seen <= latest {
        return Ok(());
    }
    let message = format!(
        "the client has seen revision {seen}, but the cluster is at {latest}: it is a \
             different cluster, or was restored from an older copy"
    );
    Err(Failure::bad_request(message).with_hint("start a new session or watch"))
}

/// Whether the entry at `index` has changed the mode.
fn check_changed(replica: &Replica, index: Option<u64>) -> Result<(), Failure> {
    let Some(index) = index else { return Ok(()) };
    let Some(change) = replica.state().modes.change().filter(|change| change.index == index) else {
        let message = "the modes were changed again before this node saw the result";
        let failure = Failure::new(ErrorCode::Timeout, message);
        return Err(Failure { applied: Some(Applied::Unknown), ..failure });
    };
    let members = || replica.raft().configuration().members();
    let failure = match change.stage {
        Stage::Open | Stage::Done => return Ok(()),
        Stage::HasKeys(node) => {
            let name = members().find(|(member, _)| *member == node);
            let name = name.map_or_else(|| node.to_string(), |(_, it)| it.name.to_string());
            has_keys(&name)
        }
        Stage::Late => {
            let silent = members().filter(|(member, _)| !change.agreed.contains(member));
            let names: Vec<_> = silent.map(|(_, member)| member.name.to_string()).collect();
            awaits(&change.prefix, &names)
        }
    };
    Err(Failure { applied: Some(Applied::No), ..failure })
}
