//! Rejects the requests that etcd rejects without looking at the stored keys.
//!
//! The daemon checks everything else afterwards. So a request with several faults may get a
//! different error than it would from etcd.

use std::collections::BTreeSet;

use distdb_protocol::ops::transaction::DEPTH_MAX;
use distdb_protocol::sizes::RAFT_VALUE_BYTES_MAX;

use crate::api::range;
use crate::proto::{DeleteRangeRequest, Message, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::proto::{SortOrder, SortTarget};
use crate::status::{Code, Status};

/// The approximate number of bytes that etcd adds to a request to make a Raft log entry. etcd
/// counts these bytes towards its request size limit, so the gateway does, too.
const ENVELOPE_BYTES: usize = 17;

/// A reference to the one operation that a [`RequestOp`] holds.
#[derive(Debug, Clone, Copy)]
pub(super) enum TxnOperation<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
    Txn(&'a TxnRequest),
}

impl<'a> TxnOperation<'a> {
    pub(super) fn of(op: &'a RequestOp) -> Result<Self, Status> {
        (op.request_txn.as_deref().map(Self::Txn))
            .or(op.request_delete_range.as_deref().map(Self::Delete))
            .or(op.request_put.as_deref().map(Self::Put))
            .or(op.request_range.as_deref().map(Self::Range))
            .ok_or(Status::KEY_NOT_FOUND)
    }

    /// Validates the fields of a range, put or delete. A transaction needs [`check_txn`] instead.
    pub(super) fn check(self) -> Result<(), Status> {
        match self {
            Self::Range(RangeRequest { key, .. })
            | Self::Put(PutRequest { key, .. })
            | Self::Delete(DeleteRangeRequest { key, .. })
                if key.is_empty() =>
            {
                Err(Status::EMPTY_KEY)
            }
            Self::Range(range) => {
                let is_valid = (0..=SortOrder::DESCEND.0).contains(&range.sort_order.0)
                    && (0..=SortTarget::VALUE.0).contains(&range.sort_target.0);
                is_valid.then_some(()).ok_or(Status::INVALID_SORT)
            }
            Self::Put(put) if put.ignore_value && !put.value.is_empty() => {
                Err(Status::VALUE_PROVIDED)
            }
            Self::Put(put) if put.ignore_lease && put.lease != 0 => Err(Status::LEASE_PROVIDED),
            Self::Put(_) | Self::Delete(_) | Self::Txn(_) => Ok(()),
        }
    }
}

/// Validates the request of RangeStream. etcd serves fewer options there than in Range.
pub(super) fn check_range_stream(request: &RangeRequest) -> Result<(), Status> {
    TxnOperation::Range(request).check()?;
    let unsupported = |what| {
        Err(Status::new(Code::Unimplemented, format!("RangeStream does not support {what}")))
    };
    match (request.sort_order, request.sort_target) {
        (SortOrder::NONE, _) | (SortOrder::ASCEND, SortTarget::KEY) => {}
        _ => return unsupported("custom sort orders"),
    }
    if range::has_filters(request) { unsupported("revision filters") } else { Ok(()) }
}

/// Validates an etcd transaction, including nested ones. Each of its three lists (compare, success,
/// failure) may have up to `ops_max` entries. A nested transaction gets what its parent leaves
/// over: `ops_max` minus the length of the parent's longest list.
pub(super) fn check_txn(txn: &TxnRequest, ops_max: usize) -> Result<(), Status> {
    check_level(txn, ops_max, 1)?;
    TxnBranchWriteSet::of(&txn.success).and(TxnBranchWriteSet::of(&txn.failure)).map(drop)
}

fn check_level(txn: &TxnRequest, ops_max: usize, depth: usize) -> Result<(), Status> {
    let count = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let left = ops_max.checked_sub(count).ok_or(Status::TOO_MANY_OPS)?;
    if depth > DEPTH_MAX {
        let message = format!("a transaction is limited to {DEPTH_MAX} levels");
        return Err(Status::own(Code::InvalidArgument, message));
    }
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Status::EMPTY_KEY);
    }
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.try_for_each(|op| match TxnOperation::of(op)? {
        TxnOperation::Txn(inner) => check_level(inner, left, depth + 1),
        op @ (TxnOperation::Range(_) | TxnOperation::Put(_) | TxnOperation::Delete(_)) => {
            op.check()
        }
    })
}

/// Fails if a write request exceeds etcd's size limit.
pub(super) fn check_size(request: &impl Message) -> Result<(), Status> {
    let fits = request.encoded_len() + ENVELOPE_BYTES <= RAFT_VALUE_BYTES_MAX;
    fits.then_some(()).ok_or(Status::TOO_LARGE)
}

/// The keys that one branch of a transaction may write, whichever branches its nested transactions
/// take.
#[derive(Debug, Default)]
struct TxnBranchWriteSet<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a DeleteRangeRequest>,
}

impl<'a> TxnBranchWriteSet<'a> {
    /// Collects the writes of a transaction's branch. Fails if a key is put twice, or both put and
    /// deleted. As in etcd, there is one exception: a nested transaction may put a key that a later
    /// nested transaction deletes.
    fn of(branch: &'a [RequestOp]) -> Result<Self, Status> {
        let ops = branch.iter().map(TxnOperation::of).collect::<Result<Vec<_>, _>>()?;
        let mut writes = Self::default();
        for op in &ops {
            if let TxnOperation::Put(put) = op {
                writes.put(&put.key)?;
            }
        }
        // Check that no nested transaction deletes a key that a later nested transaction puts.
        // Going backwards, the later puts are already in the sorted set `writes.puts` when a delete
        // is checked. That avoids comparing all pairs.
        for op in ops.iter().rev() {
            let TxnOperation::Txn(inner) = op else { continue };
            let success = Self::of(&inner.success)?;
            let failure = Self::of(&inner.failure)?;
            for delete in success.deletes.iter().chain(&failure.deletes) {
                writes.delete(delete)?;
            }
            for key in success.puts.union(&failure.puts) {
                writes.put(key)?;
            }
        }
        for op in ops {
            if let TxnOperation::Delete(delete) = op {
                writes.delete(delete)?;
            }
        }
        Ok(writes)
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), Status> {
        self.puts.insert(key).then_some(()).ok_or(Status::DUPLICATE_KEY)
    }

    fn delete(&mut self, delete: &'a DeleteRangeRequest) -> Result<(), Status> {
        let start = &delete.key[..];
        let end = &delete.range_end[..];
        // Test whether the deleted range contains a key that the transaction also puts. Elsewhere,
        // a `range_end` of `\0` means "no upper bound". etcd's own check treats it as an ordinary
        // key, so this one does, too.
        let covers = |key: &&[u8]| if end.is_empty() { *key == start } else { *key < end };
        let is_put = self.puts.range(start..).next().is_some_and(covers);
        self.deletes.push(delete);
        if is_put { Err(Status::DUPLICATE_KEY) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_branch_writes_each_key_once() {
        let duplicate = Err(Status::DUPLICATE_KEY);
        assert_eq!(check(vec![put("a"), put("a")]), duplicate);
        assert_eq!(check(vec![put("b"), delete("a", "c")]), duplicate);
        assert_eq!(check(vec![put("a"), nested(vec![], vec![put("a")])]), duplicate);
        assert_eq!(check(vec![put("c"), delete("a", "c"), delete("a", "")]), Ok(()));
        assert_eq!(check(vec![nested(vec![put("a")], vec![put("a")])]), Ok(()));
        let [putting, deleting] = [put("a"), delete("a", "")].map(|op| nested(vec![op], vec![]));
        assert_eq!(check(vec![deleting.clone(), putting.clone()]), duplicate);
        assert_eq!(check(vec![putting, deleting]), Ok(()));
    }

    #[test]
    fn nested_operations_count_for_the_limit() {
        let deletes = |count| vec![delete("a", ""); count];
        assert_eq!(check(deletes(128)), Ok(()));
        assert_eq!(check(deletes(129)), Err(Status::TOO_MANY_OPS));
        assert_eq!(check(vec![nested(deletes(127), vec![])]), Ok(()));
        assert_eq!(check(vec![nested(deletes(128), vec![])]), Err(Status::TOO_MANY_OPS));
    }

    #[test]
    fn a_transaction_has_seven_levels() {
        let levels = |count| (1..count).fold(vec![], |inner, _| vec![nested(inner, vec![])]);
        assert_eq!(check(levels(7)), Ok(()));
        assert!(check(levels(8)).is_err_and(|status| status.message.contains("7 levels")));
    }

    fn check(success: Vec<RequestOp>) -> Result<(), Status> {
        check_txn(&TxnRequest { success, ..TxnRequest::default() }, 128)
    }

    fn put(key: &'static str) -> RequestOp {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        RequestOp { request_put: Some(put.into()), ..RequestOp::default() }
    }

    fn delete(key: &'static str, end: &'static str) -> RequestOp {
        let delete = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false };
        RequestOp { request_delete_range: Some(delete.into()), ..RequestOp::default() }
    }

    fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        let txn = TxnRequest { compare: Vec::new(), success, failure };
        RequestOp { request_txn: Some(txn.into()), ..RequestOp::default() }
    }
}
