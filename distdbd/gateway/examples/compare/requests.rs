//! Generates random etcd requests that use all fields. There are only a few keys and leases, so
//! that the requests often affect each other.

use bytes::Bytes;
use distdb_etcd::proto::*;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// The keys that requests use. There are only twelve, because etcd's sort is stable only for up to
/// twelve items.
const KEYS: [&[u8]; 12] = [
    b"\0",
    b"a",
    b"a\0",
    b"a/",
    b"a/1",
    b"a/\n",
    b"a\xff",
    b"b/x y",
    &[b'c'; 1_025],
    "é".as_bytes(),
    "\u{10ffff}".as_bytes(),
    b"\xff\xff",
];

/// Bounds of ranges that are used in addition to the keys in `KEYS`.
const BOUNDS: [&[u8]; 7] = [b"\0", b"\0", b"a0", b"a\xff\0", b"\xc3", b"\xff", b"b0"];

const VALUES: [&[u8]; 5] = [b"", b"1", b"10", b"\"text\"\n", b"\xff\0"];

const LEASES: [i64; 3] = [1, 0x7abc_0000_0000_0001, 7];

pub(crate) struct RequestGenerator {
    rng: ChaCha8Rng,
    pub(crate) revision: i64,
    pub(crate) compaction_revision: i64,
    /// The revision at which the current round, and so its watches, began.
    round: i64,
    /// Whether requests use a negative lease id, which they do for even seeds. Transactions then
    /// compare lease ids only for equality, because distdb orders them as unsigned numbers.
    has_negative_lease: bool,
}

impl RequestGenerator {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            revision: 1,
            compaction_revision: 0,
            round: 1,
            has_negative_lease: seed.is_multiple_of(2),
        }
    }

    pub(crate) fn begin_round(&mut self) {
        self.round = self.revision;
    }

    pub(crate) fn below(&mut self, bound: u32) -> u32 {
        self.rng.next_u32() % bound
    }

    pub(crate) fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.bounds();
        RangeRequest {
            key,
            range_end,
            limit: self.sometimes(2, |generator| generator.between(-1, 4)),
            revision: self.sometimes(4, Self::any_revision),
            sort_order: SortOrder(self.pick(&[0, 0, 1, 2])),
            sort_target: SortTarget(self.pick(&[0, 0, 0, 1, 2, 3, 4])),
            serializable: self.one_in(4),
            keys_only: self.one_in(5),
            count_only: self.one_in(8),
            min_mod_revision: self.sometimes(8, Self::recent),
            max_mod_revision: self.sometimes(8, Self::recent),
            min_create_revision: self.sometimes(8, Self::recent),
            max_create_revision: self.sometimes(8, Self::recent),
        }
    }

    pub(crate) fn put(&mut self) -> PutRequest {
        let ignore_value = self.one_in(12);
        let ignore_lease = self.one_in(12);
        let value = if ignore_value && !self.one_in(8) { Bytes::new() } else { self.value() };
        let lease = self.sometimes(if ignore_lease { 8 } else { 4 }, Self::lease);
        PutRequest {
            key: self.key(),
            value,
            lease,
            prev_kv: self.one_in(2),
            ignore_value,
            ignore_lease,
        }
    }

    pub(crate) fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) =
            if self.one_in(3) { self.bounds() } else { (self.key(), Bytes::new()) };
        DeleteRangeRequest { key, range_end, prev_kv: self.one_in(2) }
    }

    /// Returns a random transaction. etcd refuses to put and delete one key in the same branch, but
    /// overlooks that conflict in a range without an end and in nested transactions. Transactions
    /// with an overlooked conflict are never returned.
    pub(crate) fn txn(&mut self) -> TxnRequest {
        loop {
            let txn = self.any_txn(2);
            if !has_overlooked_conflict(&txn.success) && !has_overlooked_conflict(&txn.failure) {
                return txn;
            }
        }
    }

    fn any_txn(&mut self, depth: u32) -> TxnRequest {
        let compare = (0..self.below(3)).map(|_| self.compare()).collect();
        let mut branch = || (0..self.below(4)).map(|_| self.operation(depth)).collect();
        TxnRequest { compare, success: branch(), failure: branch() }
    }

    fn operation(&mut self, depth: u32) -> RequestOp {
        let mut op = RequestOp::default();
        match self.below(if depth > 0 { 8 } else { 7 }) {
            0..3 => {
                // Until its first compaction, etcd treats revision -1 in a transaction as the
                // latest revision.
                let range = self.range();
                let revision = if self.compaction_revision == 0 && range.revision == -1 {
                    0
                } else {
                    range.revision
                };
                op.request_range = Some(RangeRequest { revision, ..range }.into());
            }
            3..6 => op.request_put = Some(self.put().into()),
            6 => op.request_delete_range = Some(self.delete().into()),
            _ => op.request_txn = Some(self.any_txn(depth - 1).into()),
        }
        op
    }

    fn compare(&mut self) -> Compare {
        let (key, range_end) =
            if self.one_in(4) { self.bounds() } else { (self.key(), Bytes::new()) };
        let result = self.pick(&[0, 1, 2, 3]);
        let target = self.pick(&[0, 1, 2, 3, 4]);
        let result =
            if target == 4 && self.has_negative_lease { self.pick(&[0, 3]) } else { result };
        let result = CompareResult(result);
        let target = CompareTarget(target);
        let mut compare = Compare { result, target, key, range_end, ..Compare::default() };
        match target {
            _ if self.one_in(10) => {}
            CompareTarget::VERSION => compare.version = Some(self.between(-1, 3)),
            CompareTarget::CREATE => {
                compare.create_revision = Some(self.sometimes(2, Self::recent));
            }
            CompareTarget::MOD => compare.mod_revision = Some(self.sometimes(2, Self::recent)),
            CompareTarget::VALUE => compare.value = Some(self.value()),
            _ => compare.lease = Some(self.sometimes(2, Self::lease)),
        }
        compare
    }

    /// Returns a random lease grant. The TTLs are so long that no lease expires during a run.
    pub(crate) fn grant(&mut self) -> LeaseGrantRequest {
        LeaseGrantRequest { id: self.lease(), ttl: self.pick(&[100_000, 200_000, i64::MAX]) }
    }

    pub(crate) fn time_to_live(&mut self) -> LeaseTimeToLiveRequest {
        LeaseTimeToLiveRequest { id: self.lease(), keys: self.one_in(2) }
    }

    /// Returns a random compaction that keeps the history of the current round. etcd reads an
    /// event's previous value only when it sends the event, so open watches need that history.
    pub(crate) fn compaction(&mut self) -> CompactionRequest {
        let near =
            self.between(self.compaction_revision - 1, self.compaction_revision + 200).max(2);
        let revision =
            if self.one_in(8) || self.round < 2 { self.revision + 1 } else { near.min(self.round) };
        CompactionRequest { revision, physical: self.one_in(2) }
    }

    /// Returns a random watch, which starts in the history if `is_past`. No watch starts at the
    /// compaction revision, because etcd loses the deletions of that revision.
    pub(crate) fn watch(&mut self, is_past: bool) -> WatchCreateRequest {
        let (key, range_end) = self.bounds();
        let past = if self.one_in(8) {
            self.compaction_revision - 1
        } else {
            self.between(self.compaction_revision + 1, self.revision)
        };
        let filters = [FilterType::NOPUT, FilterType::NODELETE];
        WatchCreateRequest {
            key,
            range_end,
            start_revision: if is_past { past.max(0) } else { 0 },
            progress_notify: false,
            filters: filters.into_iter().filter(|_| self.one_in(5)).collect(),
            prev_kv: self.one_in(2),
            // Let the server choose the ids of watches in the history: etcd keeps the id of a
            // compacted watch reserved until the client cancels that watch.
            watch_id: if is_past {
                0
            } else {
                self.sometimes(4, |generator| generator.between(1, 12))
            },
            fragment: self.one_in(4),
        }
    }

    pub(crate) fn lease(&mut self) -> i64 {
        if self.has_negative_lease && self.one_in(4) { -5 } else { self.pick(&LEASES) }
    }

    fn key(&mut self) -> Bytes {
        if self.one_in(200) { Bytes::new() } else { self.pick(&KEYS).into() }
    }

    fn value(&mut self) -> Bytes {
        self.pick(&VALUES).into()
    }

    fn bounds(&mut self) -> (Bytes, Bytes) {
        let mut bound = || if self.one_in(3) { self.pick(&BOUNDS).into() } else { self.key() };
        let key = bound();
        let end = bound();
        if self.one_in(4) || end.is_empty() { (self.key(), Bytes::new()) } else { (key, end) }
    }

    fn recent(&mut self) -> i64 {
        self.between(self.revision - 30, self.revision + 1)
    }

    fn any_revision(&mut self) -> i64 {
        if self.one_in(4) {
            self.between(self.compaction_revision - 2, self.compaction_revision + 2)
        } else {
            self.recent()
        }
    }

    fn sometimes(&mut self, one_in: u32, draw: impl FnOnce(&mut Self) -> i64) -> i64 {
        if self.one_in(one_in) { draw(self) } else { 0 }
    }

    fn between(&mut self, least: i64, most: i64) -> i64 {
        least + i64::from(self.rng.next_u32()) % (most - least + 1).max(1)
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.next_u32() as usize % all.len()]
    }
}

fn has_overlooked_conflict(branch: &[RequestOp]) -> bool {
    let mut all = Vec::from_iter(branch);
    let mut at = 0;
    while let Some(op) = all.get(at) {
        all.extend(op.request_txn.iter().flat_map(|txn| txn.success.iter().chain(&txn.failure)));
        at += 1;
    }
    let is_nested = all.len() > branch.len();
    let covers = |delete: &DeleteRangeRequest, key: &Bytes| match &delete.range_end[..] {
        b"\0" => delete.key <= *key,
        b"" => is_nested && delete.key == *key,
        _ => is_nested && (&delete.key..&delete.range_end).contains(&key),
    };
    let deletes = || all.iter().filter_map(|op| op.request_delete_range.as_ref());
    let mut puts = all.iter().filter_map(|op| op.request_put.as_ref());
    puts.any(|put| deletes().any(|delete| covers(delete, &put.key)))
}
