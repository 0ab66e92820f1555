//! What a read asks for, and whether the state can answer it yet.

use crate::identity::LeaseId;
use crate::key::Key;
use crate::kv::page::PAGE_ITEMS_MAX;
use crate::kv::state::State;
use crate::modes::change::Stage;
use crate::ops::cluster::Modes;
use crate::ops::etcd_auth::EtcdUser;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::locks::Leader;
use crate::ops::reply::{Lease, Reply};
use crate::ops::request::Request;
use crate::raft_mode::failures::{awaits, has_keys};
use crate::raft_mode::message::LeaseRange;
use crate::raft_mode::replica::Replica;
use crate::raft_mode::state_reads::look_up;

/// A query of the state.
#[derive(Debug)]
pub(super) enum StateQuery {
    /// A client's request.
    Client(Request),
    /// A client's request about leases, with their remaining milliseconds by the leader's clock.
    Timed(Request, Vec<(LeaseId, u64)>),
    /// The mode table after a request that was sent twice, or after this change was decided.
    ModesSet(Option<u64>),
    /// The mode table after a row was set at this revision.
    ModeSetAt(u64),
    /// The access rules after a change.
    RulesSet,
}

impl StateQuery {
    /// The answer from this node's state.
    pub(super) fn answer(&self, replica: &Replica) -> Result<Reply, Failure> {
        match self {
            Self::Client(request) => look_up(replica.state(), replica.read_stamp(), request),
            Self::RulesSet => look_up(replica.state(), replica.read_stamp(), &Request::AccessList),
            Self::Timed(request, times) => {
                look_up(replica.state(), replica.read_stamp(), request).map(|it| timed(it, times))
            }
            Self::ModeSetAt(revision) => {
                let changed = Some(!replica.has_repeated_mode(*revision));
                Ok(Reply::Modes(Modes { modes: replica.state().modes.to_rows(), changed }))
            }
            Self::ModesSet(change) => {
                check_changed(replica, *change)?;
                let modes = replica.state().modes.to_rows();
                Ok(Reply::Modes(Modes { modes, changed: Some(true) }))
            }
        }
    }

    /// Checks the permissions of an etcd user in the state that will answer.
    pub(super) fn authorize(&self, user: Option<&EtcdUser>, state: &State) -> Result<(), Failure> {
        match self {
            Self::Client(request) | Self::Timed(request, _) => Ok(state.authorize(user, request)?),
            Self::ModesSet(_) | Self::ModeSetAt(_) | Self::RulesSet => Ok(()),
        }
    }

    /// The leases whose remaining times the leader has to report. Before version 3, the log has
    /// them.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others show no leases")]
    pub(super) fn leases(&self, replica: &Replica) -> Option<LeaseRange> {
        let (start, count) = match self {
            Self::Client(Request::LeaseShow(show)) => (Some(show.lease), 1),
            Self::Client(Request::LeaseList(list)) => (list.start, PAGE_ITEMS_MAX),
            _ => return None,
        };
        (replica.raft().version() >= 3).then_some(LeaseRange { start, count })
    }

    /// The lock for whose next holder it waits.
    pub(super) fn holder_awaited(&self, state: &State) -> Option<&Key> {
        let Self::Client(Request::Leader(Leader { name, after: Some(after), .. })) = self else {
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

/// A lease that the leader has not named was granted since, and keeps the time from the state.
fn timed(mut reply: Reply, times: &[(LeaseId, u64)]) -> Reply {
    let correct = |lease: &mut Lease| {
        if let Ok(at) = times.binary_search_by_key(&lease.lease, |(id, _)| *id) {
            lease.remaining_ms = times[at].1;
        }
    };
    if let Reply::Lease(lease) = &mut reply {
        correct(lease);
    } else if let Reply::Leases(page) = &mut reply {
        for lease in &mut page.leases {
            correct(lease);
        }
    }
    reply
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
