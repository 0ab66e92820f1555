//! Decides whether there is space for a write. Requests, `health` and `explain` all ask
//! [`Space::check`], a pure function that takes constant time.
//!
//! | budget | size | refuses |
//! |---|---|---|
//! | keys of all modes | the quota | writes that store; in raft mode only once it has half |
//! | clients, for each mode | a third of the quota | new clients |
//! | `once` ids | a quarter of the quota | new ids |
//! | tombstones | half of the quota, plus its unused part | new keys in broadcast mode |
//!
//! Beyond the first two, there is a *reserve* of an eighth of the quota each. A request's [`Class`]
//! says how much of it the request may use.
//!
//! # Invariants
//!
//! - A full budget refuses only the requests that add to it.
//! - Only coordination can use up what a lease, a lock or a queue's worker needs.

mod demand;
mod shortage;
#[cfg(test)]
mod tests;

pub(crate) use demand::{Class, Demand};
pub(crate) use shortage::Shortage;

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::queue::check_quota_for_push;
use distdb_protocol::sizes::CLIENTS_BYTES_MAX;
use distdb_store::kv::once;
use distdb_store::kv::session::CLIENT_BYTES;
use distdb_store::kv::state::State;

use crate::cluster::limits::Limits;

/// The reserve is the quota divided by this.
const RESERVE_PARTS: u64 = 8;

/// A budget that has no space for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Budget {
    Quota,
    /// The part of the quota that the items of queues may fill.
    Items,
    Reserve,
    /// The part of the free space that a side of a partition may fill.
    Side,
    /// Like `Side`, for a node whose causal writes outrun their replication.
    Backlog,
    Clients,
    Once,
    Tombstones,
}

/// The limits, and how many bytes of each kind a node holds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Space {
    pub(crate) limits: Limits,
    pub(crate) raft: RaftBytes,
    /// The part of a history that is kept above its limit, and counts as data in raft mode.
    pub(crate) excess_history: u64,
    pub(crate) causal_keys: u64,
    pub(crate) causal_clients: u64,
    pub(crate) broadcast_keys: u64,
    pub(crate) tombstones: u64,
    pub(crate) side: Side,
}

/// The bytes of raft mode, without its history.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RaftBytes {
    /// Keys, leases and locks.
    pub(crate) data: u64,
    /// The part of `data` that leases and locks take.
    pub(crate) locks: u64,
    /// The part of `data` that the values of [`Class::Value`] take.
    pub(crate) values: u64,
    /// The writes that the leader has accepted, and not applied yet.
    pub(crate) pending: u64,
    pub(crate) clients: u64,
    pub(crate) once: u64,
}

/// The members with which a node shares its writes in causal and broadcast mode.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Side {
    pub(crate) members: usize,
    /// How many members the node reaches, itself included.
    pub(crate) reached: usize,
    /// `reached`, without the members that lack many of the node's causal writes.
    pub(crate) in_step: usize,
    /// While `in_step` is no majority: the smallest size of the data since it was one.
    pub(crate) base_bytes: Option<u64>,
}

impl RaftBytes {
    pub(crate) fn of(state: &State) -> Self {
        Self {
            data: state.data_bytes(),
            locks: state.leases.bytes() + state.locks.bytes(),
            values: state.store.coordination_bytes(),
            pending: 0,
            clients: state.sessions.client_bytes(),
            once: state.once.bytes(),
        }
    }
}

impl Space {
    /// The space of a single node that holds nothing.
    pub(crate) fn empty(limits: Limits) -> Self {
        Self {
            limits,
            raft: RaftBytes::default(),
            excess_history: 0,
            causal_keys: 0,
            causal_clients: 0,
            broadcast_keys: 0,
            tombstones: 0,
            side: Side { members: 1, reached: 1, in_step: 1, base_bytes: None },
        }
    }

    /// Checks that every budget to which `demand` adds has space for it.
    pub(crate) fn check(&self, demand: &Demand) -> Result<(), Budget> {
        match (demand.stored_bytes, demand.mode) {
            (None, _) => {}
            (Some(bytes), Mode::Raft) => self.check_raft_data(demand.class, bytes)?,
            (Some(_), Mode::Causal | Mode::Broadcast) => self.check_leaderless_data()?,
        }
        if demand.is_new_client && !self.has_space_for_client(demand.mode, demand.class) {
            return Err(Budget::Clients);
        }
        if demand.has_new_once_id && self.raft.once > self.once_share() {
            return Err(Budget::Once);
        }
        // A deletion only turns a key into a tombstone, and frees its value. It is the new keys
        // that let tombstones pile up.
        if demand.adds_broadcast_key && !self.has_space_for_tombstone() {
            return Err(Budget::Tombstones);
        }
        Ok(())
    }

    /// The bytes that count against the quota.
    pub(crate) fn used(&self) -> u64 {
        self.raft_used() + self.causal_keys + self.broadcast_keys
    }

    fn raft_used(&self) -> u64 {
        self.raft.data + self.raft.pending + self.excess_history
    }

    fn quota(&self) -> u64 {
        self.limits.quota_bytes.unwrap_or(u64::MAX)
    }

    fn check_raft_data(&self, class: Class, bytes: u64) -> Result<(), Budget> {
        let quota = self.quota();
        let raft_used = self.raft_used();
        if class == Class::Item {
            return check_quota_for_push(bytes, self.used(), raft_used, quota)
                .map_err(|_| Budget::Items);
        }
        let left_by_others = quota.saturating_sub(self.causal_keys + self.broadcast_keys);
        let limit = if raft_used < quota / 2 { quota } else { left_by_others.max(quota / 2) };
        let reserve = class.part_of(quota / RESERVE_PARTS);
        if raft_used + bytes <= limit.saturating_add(reserve) {
            return Ok(());
        }
        // Other data can be far beyond its limit, as after the quota has fallen. Coordination then
        // still has the reserve for all that it holds itself.
        let held = match class {
            Class::Value => self.raft.values,
            Class::Lock => self.raft.locks,
            Class::Item | Class::Ordinary | Class::Cleanup | Class::Admin => {
                return Err(Budget::Quota);
            }
        };
        if held + self.raft.pending + bytes <= reserve { Ok(()) } else { Err(Budget::Reserve) }
    }

    fn check_leaderless_data(&self) -> Result<(), Budget> {
        let used = self.used();
        let Side { members, reached, in_step, base_bytes } = self.side;
        let base = used.min(base_bytes.unwrap_or(used));
        let is_full = |side| {
            self.limits.quota_of_side(base, side, members).is_some_and(|limit| used >= limit)
        };
        if used >= self.quota() {
            Err(Budget::Quota)
        } else if is_full(reached) {
            Err(Budget::Side)
        } else if is_full(in_step) {
            Err(Budget::Backlog)
        } else {
            Ok(())
        }
    }

    fn clients_of(&self, mode: Mode) -> u64 {
        match mode {
            Mode::Raft => self.raft.clients,
            Mode::Causal => self.causal_clients,
            Mode::Broadcast => 0,
        }
    }

    /// The reserve also ends below the limit of the session table itself, which refuses everybody.
    fn has_space_for_client(&self, mode: Mode, class: Class) -> bool {
        let reserve = self.quota().min(CLIENTS_BYTES_MAX as u64) / RESERVE_PARTS;
        let limit = self.limits.clients_bytes_max() + class.part_of(reserve);
        class == Class::Admin || self.clients_of(mode) + CLIENT_BYTES as u64 <= limit
    }

    fn once_share(&self) -> u64 {
        self.limits.replies_bytes_max().min(once::BYTES_MAX - 1)
    }

    /// Tombstones may also take the unused quota, so deleting all keys always makes space.
    fn has_space_for_tombstone(&self) -> bool {
        self.tombstones
            < (self.quota() / 2).saturating_add(self.quota().saturating_sub(self.used()))
    }
}
