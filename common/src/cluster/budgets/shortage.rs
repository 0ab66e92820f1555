//! Describes a full budget: what takes the space, which member sets the limit, and what helps.

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::usage::size_text;

use crate::cluster::budgets::{Budget, Demand, Space};
use crate::cluster::limits::QuotaSource;

/// The description of a budget that refuses a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Shortage {
    pub(crate) budget: Budget,
    /// What is wrong, such as "the quota is used up".
    pub(crate) problem: String,
    /// What takes the space, and which member sets the limit.
    pub(crate) detail: String,
    pub(crate) step: String,
}

impl Shortage {
    pub(crate) fn new(budget: Budget, mode: Mode, space: &Space, source: &QuotaSource) -> Self {
        let quota = size_text(space.quota());
        let raise = source.how_to_raise();
        let keys = || keys_text(space);
        let share = |used, share| format!("they take {} of {}", size_text(used), size_text(share));
        let free_keys = match space.excess_history {
            0 => format!("delete keys, or {raise}"),
            _ => format!("run distdbctl compact REVISION, or {raise}"),
        };
        let (problem, usage, step) = match budget {
            Budget::Quota => ("the quota is used up".to_owned(), keys(), free_keys),
            Budget::Items => (
                "the queue accepts no items while 90% of the quota is in use".to_owned(),
                keys(),
                format!("take items, {free_keys}"),
            ),
            Budget::Reserve => {
                ("the quota and its reserve are used up".to_owned(), keys(), free_keys)
            }
            Budget::Side => (
                "the quota is used up".to_owned(),
                format!(
                    "{}, the most for {} of {} members alone",
                    keys(),
                    space.side.reached,
                    space.side.members
                ),
                "reconnect the other members, or delete keys".to_owned(),
            ),
            Budget::Backlog => (
                "the other members have yet to receive this node's causal writes".to_owned(),
                keys(),
                "write more slowly, or check this node's links".to_owned(),
            ),
            Budget::Clients => (
                "too many clients have written in the last five minutes".to_owned(),
                share(space.clients_of(mode), space.limits.clients_bytes_max()),
                format!(
                    "wait, send many writes from one client, as distdbctl batch does, or {raise}"
                ),
            ),
            Budget::Once => (
                "too many `once` ids were used in the last 24 hours".to_owned(),
                share(space.raft.once, space.once_share()),
                format!("wait for them to expire, write without --once, or {raise}"),
            ),
            Budget::Tombstones => (
                "too many tombstones of deleted keys wait for a member".to_owned(),
                format!("they take {}", size_text(space.tombstones)),
                "wait until all members have caught up".to_owned(),
            ),
        };
        Self { budget, problem, detail: format!("{usage}; the quota of {quota} is {source}"), step }
    }

    /// The answer to the write that has made `demand`.
    pub(crate) fn into_failure(self, demand: &Demand) -> Failure {
        let Self { budget, problem, detail, step } = self;
        let message = match (budget, demand.stored_bytes, demand.mode) {
            (Budget::Quota | Budget::Reserve, Some(bytes), Mode::Raft) => {
                format!("quota exceeded: {bytes} more bytes are needed, and {detail}")
            }
            (Budget::Quota | Budget::Side, ..) => format!("quota exceeded: {detail}"),
            _ => format!("{problem}: {detail}"),
        };
        let failure = |code| Failure::new(code, message).with_hint(step);
        match budget {
            Budget::Items | Budget::Once => failure(ErrorCode::Quota),
            Budget::Quota | Budget::Reserve | Budget::Side | Budget::Tombstones => {
                failure(ErrorCode::Quota).retry_after_ms(1_000)
            }
            Budget::Backlog => failure(ErrorCode::Overloaded).retry_after_ms(100),
            Budget::Clients => failure(ErrorCode::Overloaded).retry_after_ms(1_000),
        }
    }
}

/// Says how much of the quota is in use, and by what.
fn keys_text(space: &Space) -> String {
    let raft = space.raft;
    let kinds = [
        ("keys in raft mode", raft.data + raft.pending - raft.locks),
        ("leases and locks", raft.locks),
        ("keys in causal mode", space.causal_keys),
        ("keys in broadcast mode", space.broadcast_keys),
        ("history", space.excess_history),
    ];
    let kinds = kinds.into_iter().filter(|(_, bytes)| *bytes > 0);
    let kinds: Vec<_> =
        kinds.map(|(kind, bytes)| format!("{kind}: {}", size_text(bytes))).collect();
    let used = size_text(space.used());
    if kinds.is_empty() {
        format!("{used} are in use")
    } else {
        format!("{used} are in use ({})", kinds.join(", "))
    }
}
