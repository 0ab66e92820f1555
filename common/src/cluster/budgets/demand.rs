//! What a write adds to the budgets, and how much of the reserve it may use.

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::needs::Need;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::view::{Action, KeyAccess};
use distdb_store::kv::reserve;

/// What a write adds to the budgets.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) mode: Mode,
    pub(crate) class: Class,
    /// The size of the write; `None` if it stores nothing. Only raft mode looks at the number.
    pub(crate) stored_bytes: Option<u64>,
    pub(crate) is_new_client: bool,
    pub(crate) has_new_once_id: bool,
    /// Whether it stores a key for which broadcast mode has neither a value nor a tombstone.
    pub(crate) adds_broadcast_key: bool,
}

impl Demand {
    /// An ordinary write that adds nothing.
    pub(crate) fn nothing(mode: Mode) -> Self {
        Self {
            mode,
            class: Class::Ordinary,
            stored_bytes: None,
            is_new_client: false,
            has_new_once_id: false,
            adds_broadcast_key: false,
        }
    }

    /// An ordinary put of `bytes`, by a known client.
    pub(crate) fn put(mode: Mode, bytes: u64) -> Self {
        Self { stored_bytes: Some(bytes), ..Self::nothing(mode) }
    }

    /// The most that a write of `bytes` can add. If there is space for that, the write need not be
    /// examined.
    pub(crate) fn worst(mode: Mode, bytes: u64) -> Self {
        Self {
            class: Class::Item,
            is_new_client: mode != Mode::Broadcast,
            has_new_once_id: mode == Mode::Raft,
            adds_broadcast_key: mode == Mode::Broadcast,
            ..Self::put(mode, bytes)
        }
    }

    /// What `request`, which takes `bytes`, adds if its client is known and it has no `once` id.
    pub(crate) fn of(request: &Request, mode: Mode, bytes: u64) -> Self {
        let stored_bytes = request.stores().then_some(bytes);
        Self { class: Class::of(request), stored_bytes, ..Self::nothing(mode) }
    }
}

/// The kinds of writes, in the order in which they are refused as a budget fills. So a flood of one
/// class leaves space for those after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// A new item of a queue.
    Item,
    Ordinary,
    /// A write that stores nothing, such as a deletion.
    Cleanup,
    /// A write of only such keys as [`reserve::covers`].
    Value,
    /// An operation on a lease or a lock, or a step of a queue's worker.
    Lock,
    /// An administrator's request that stores nothing. It may be the repair, so it always passes.
    Admin,
}

impl Class {
    fn of(request: &Request) -> Self {
        let view = request.view();
        let value_bytes =
            |access: KeyAccess<'_>| access.value.map_or(0, |value| value.as_bytes().len());
        let is_small = !view.any(|access| value_bytes(access) > reserve::VALUE_BYTES_MAX);
        let is_covered = |access: KeyAccess<'_>| {
            access.keys.key().is_some_and(|key| reserve::covers(key, value_bytes(access)))
        };
        let stores_other_keys =
            view.any(|access| access.action == Action::Store && !is_covered(access));
        let writes_covered_keys = view.any(|access| access.writes() && is_covered(access));
        let need = request.need();
        if matches!(request, Request::QueuePush(_)) {
            Self::Item
        } else if matches!(need, Need::Lease | Need::Lock | Need::Queue) && is_small {
            Self::Lock
        } else if writes_covered_keys && !stores_other_keys {
            Self::Value
        } else if request.stores() {
            Self::Ordinary
        } else if matches!(need, Need::Admin | Need::Urls) {
            Self::Admin
        } else {
            Self::Cleanup
        }
    }

    /// How many bytes of a `reserve` a write of this class may use.
    pub(super) fn part_of(self, reserve: u64) -> u64 {
        match self {
            Self::Item | Self::Ordinary => 0,
            Self::Cleanup => reserve / 4,
            Self::Value => reserve / 2,
            Self::Lock | Self::Admin => reserve,
        }
    }
}
