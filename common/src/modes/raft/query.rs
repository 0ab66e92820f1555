//! What a read asks for, and whether the state can answer it yet.

use bytes::Bytes;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::change::Stage;
use distdb_protocol::ops::cluster::Modes;
use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::locks::Leader;
use distdb_protocol::ops::queue::{QueueKeys, Taken};
use distdb_protocol::ops::reply::{Lease, Reply};
use distdb_protocol::ops::request::Request;
use distdb_store::kv::page::PAGE_ITEMS_MAX;
use distdb_store::kv::state::State;

use crate::modes::raft::failures::{awaits, has_keys};
use crate::modes::raft::message::LeaseRange;
use crate::modes::raft::replica::Replica;
use crate::modes::raft::state_reads::look_up;

/// A read of this node's replicated state. It is usually a client's read request. A write that
/// changes replication modes or access rules also ends with a read, which builds the write's reply.
#[derive(Debug)]
pub(super) enum StateQuery {
    /// A client's read request.
    Client(Request),
    /// A client's request to show or list leases, with each lease's remaining milliseconds as
    /// reported by the leader.
    Timed(Request, Vec<(LeaseId, u64)>),
    /// A query for the table of replication modes, to answer a request that changed a mode.
    ///
    /// `Some(index)` identifies, by its log index, a change that needs the members' consent. The
    /// query waits until that change succeeds or fails. `None` is for a retry of a change that is
    /// already complete.
    ModesSet(Option<u64>),
    /// A query for the table of replication modes, to answer a `mode_set` request. Holds the
    /// revision at which the request was applied. The reply's `changed` flag is false if `Replica`
    /// has recorded a no-op at that revision.
    ModeSetAt(u64),
    /// Builds the reply to a change of the access rules, which lists the new rules.
    RulesSet,
    /// Makes sure that `queue` has no free item, for a `queue_take` that would then need no log
    /// entry. The other fields are the write that the request becomes if there is a free item.
    NoFreeItem { queue: QueueKeys, command: Bytes, is_tagged: bool },
}

impl StateQuery {
    /// Evaluates the query against this node's current state.
    pub(super) fn answer(&self, replica: &Replica) -> Result<Reply, Failure> {
        match self {
            Self::Client(request) => look_up(replica.state(), replica.read_stamp(), request),
            Self::RulesSet => look_up(replica.state(), replica.read_stamp(), &Request::AccessList),
            Self::Timed(request, times) => look_up(replica.state(), replica.read_stamp(), request)
                .map(|reply| with_lease_times(reply, times)),
            Self::NoFreeItem { .. } => Ok(Reply::Taken(Taken { item: None })),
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

    /// Checks that the etcd user may run this query, by the permissions in `state`.
    pub(super) fn authorize(&self, user: Option<&EtcdUser>, state: &State) -> Result<(), Failure> {
        match self {
            Self::Client(request) | Self::Timed(request, _) => Ok(state.authorize(user, request)?),
            Self::ModesSet(_) | Self::ModeSetAt(_) | Self::RulesSet => Ok(()),
            Self::NoFreeItem { .. } => Ok(()),
        }
    }

    /// The leases whose remaining TTLs this query must fetch from the leader. Returns `None` if the
    /// query is not about leases.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others show no leases")]
    pub(super) fn leases(&self, replica: &Replica) -> Option<LeaseRange> {
        let (start, count) = match self {
            Self::Client(Request::LeaseShow(show)) => (Some(show.lease), 1),
            Self::Client(Request::LeaseList(list)) => (list.start, PAGE_ITEMS_MAX),
            _ => return None,
        };
        // A leader of an old cluster version may not answer this.
        (!replica.has_old_version()).then_some(LeaseRange { start, count })
    }

    /// If this is a `leader` request that must keep waiting because its lock still has the same
    /// holder, returns the lock's name.
    pub(super) fn holder_awaited(&self, state: &State) -> Option<&Key> {
        let Self::Client(Request::Leader(Leader { name, after: Some(after), .. })) = self else {
            return None;
        };
        let token = state.locks.held(name).first.map_or(0, |(token, _)| token);
        (token == *after).then_some(name)
    }

    /// Whether this query waits for a change of a prefix's replication mode that has neither
    /// succeeded nor failed yet in `state`.
    pub(super) fn awaits_change(&self, state: &State) -> bool {
        let open = state.modes.open_change().map(|change| change.index);
        matches!(self, Self::ModesSet(Some(change)) if open == Some(*change))
    }
}

/// Replaces the remaining times of the leases in `reply` by the leader's `times`. A lease that is
/// missing from `times` was granted since, and keeps the time from this node's state.
fn with_lease_times(mut reply: Reply, times: &[(LeaseId, u64)]) -> Reply {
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

/// Fails if `seen`, a revision that a client has seen, is later than the cluster's revision. Call
/// this only when `replica` has caught up with the leader, or mere lag would cause the failure.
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

/// Checks that a change of a key prefix's replication mode has not failed. `index` is the log index
/// at which the change began; with `None`, nothing is checked. Only the latest change's result is
/// stored, so this also fails, with an unknown outcome, if another change has begun since.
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
            let name = name.map_or_else(|| node.to_string(), |(_, member)| member.name.to_string());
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
