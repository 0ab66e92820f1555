//! The clients that have stopped retrying. Of each, only the highest sequence number is kept, so
//! that a copy of a write which a paused node delivers late is not executed again.

use imbl::OrdMap;

/// The approximate memory for one finished client: 24 bytes in tree nodes that are partly full.
pub(super) const FINISHED_CLIENT_BYTES: u64 = 40;

/// Clients that expire within this time share a table, so that they need no index by time. A
/// client is thus kept for up to this much longer, and a lookup searches about a dozen tables.
const GROUP_MS: u64 = 30_000;

/// A client's id. Unlike `u128`, it needs no padding beside a sequence number.
type PackedClient = [u8; 16];

/// The highest sequence number of each finished client.
///
/// Invariants: no group is empty; `len` is the number of clients in all groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FinishedClients {
    /// The clients, grouped by when they expire on the log's clock.
    groups: OrdMap<u64, OrdMap<PackedClient, u64>>,
    len: usize,
}

impl FinishedClients {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn highest_seq(&self, client: u128) -> Option<u64> {
        self.find(client).map(|(_, seq)| seq)
    }

    /// Returns the group of `client`, and its highest sequence number.
    fn find(&self, client: u128) -> Option<(u64, u64)> {
        let client = client.to_be_bytes();
        self.groups.iter().find_map(|(ends_ms, group)| Some((*ends_ms, *group.get(&client)?)))
    }

    /// Keeps `client` until `ends_ms` at least. Returns `false` if its group had it already.
    pub(super) fn insert(&mut self, client: u128, seq: u64, ends_ms: u64) -> bool {
        let ends_ms = ends_ms.checked_next_multiple_of(GROUP_MS).unwrap_or(u64::MAX);
        let group = self.groups.entry(ends_ms).or_default();
        let is_new = group.insert(client.to_be_bytes(), seq).is_none();
        self.len += usize::from(is_new);
        is_new
    }

    /// Removes `client`, and returns its highest sequence number.
    pub(super) fn remove(&mut self, client: u128) -> Option<u64> {
        let (ends_ms, seq) = self.find(client)?;
        let group = self.groups.get_mut(&ends_ms).expect("it was just found");
        group.remove(&client.to_be_bytes());
        if group.is_empty() {
            self.groups.remove(&ends_ms);
        }
        self.len -= 1;
        Some(seq)
    }

    /// Removes the clients that have expired by `now_ms`.
    pub(super) fn forget(&mut self, now_ms: u64) {
        while let Some(ends_ms) = self.forgets_at().filter(|ends_ms| *ends_ms <= now_ms) {
            self.len -= self.groups.remove(&ends_ms).map_or(0, |group| group.len());
        }
    }

    pub(super) fn forgets_at(&self) -> Option<u64> {
        self.groups.get_min().map(|(ends_ms, _)| *ends_ms)
    }

    /// Returns the arguments of [`Self::insert`] for each client.
    pub(super) fn rows(&self) -> impl Iterator<Item = (u128, u64, u64)> {
        self.groups.iter().flat_map(|(ends_ms, group)| {
            group.iter().map(|(client, seq)| (u128::from_be_bytes(*client), *seq, *ends_ms))
        })
    }
}
