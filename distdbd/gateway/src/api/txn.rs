//! etcd's Txn call. Each transaction becomes one `transact` request to the daemon, so it is atomic.
//!
//! Even a read-only transaction needs a majority, because the daemon has only linearizable
//! transactions.

use distdb_protocol::ops::compare::{Relation, Target};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::transaction::{
    Comparison, PLAIN_STEPS_MAX, STEPS_MAX, Step, StepDone, Transacted, Transaction,
};
use distdb_protocol::value::Value;

use crate::api::paged_scan::PagedRangeReader;
use crate::api::range;
use crate::api::validation::{TxnOperation, check_size, check_txn};
use crate::api::{keys, kv};
use crate::node::{CallContext, NodeHandle};
use crate::proto::{Compare, CompareResult, CompareTarget, DeleteRangeResponse, PutResponse};
use crate::proto::{RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp};
use crate::proto::{TxnRequest, TxnResponse};
use crate::status::{Code, Status};

/// A transaction may have this many times `--max-txn-ops` operations in total, counting all
/// branches and nested transactions. Up to `STEPS_MAX` operations are allowed even if that product
/// is smaller.
const FULL_BRANCHES_MAX: usize = 4;

pub(crate) async fn txn(context: CallContext, request: TxnRequest) -> Result<TxnResponse, Status> {
    check_txn(&request, context.node.settings.txn_ops_max)?;
    let transaction = transaction_of(&request)?;
    check_total(&transaction, &context.node)?;
    if transaction.writes() {
        check_size(&request)?;
    }
    let done: Transacted = context.request(Request::Transact(transaction)).await?;
    let has_written = done.results.iter().any(has_written);
    let mut answers = TxnResponseConverter {
        reader: PagedRangeReader::new(&context),
        revision: done.revision - u64::from(has_written),
        last: done.revision,
    };
    match answers.of_branch(&request, done.succeeded, done.results).await {
        Ok(response) => Ok(TxnResponse { header: context.node.header(done.revision), ..response }),
        Err(status) if has_written => Err(kv::after_write(status)),
        Err(status) => Err(status),
    }
}

/// Checks distdb's limits on the operations and comparisons of all branches together. etcd has no
/// such limits.
fn check_total(transaction: &Transaction, node: &NodeHandle) -> Result<(), Status> {
    let count = transaction.steps().count().max(transaction.comparisons().count());
    if count <= STEPS_MAX {
        return Ok(());
    }
    if count > FULL_BRANCHES_MAX * node.settings.txn_ops_max {
        return Err(Status::TOO_MANY_OPS);
    }
    // A failure of `check` must be about size, because the caller has validated everything else.
    if transaction.check().is_ok() {
        return Ok(());
    }
    let message = format!(
        "too many operations in txn request: all branches may have {STEPS_MAX} comparisons and as \
         many operations, or {PLAIN_STEPS_MAX} operations without ranges, prev_kv and ignore_value"
    );
    Err(Status::own(Code::InvalidArgument, message))
}

fn transaction_of(request: &TxnRequest) -> Result<Transaction, Status> {
    let steps = |ops: &[RequestOp]| ops.iter().map(step_of).collect::<Result<Vec<_>, _>>();
    let mut transaction = Transaction::of(steps(&request.success)?);
    transaction.otherwise = steps(&request.failure)?;
    transaction.compares = request.compare.iter().map(comparison_of).collect::<Result<_, _>>()?;
    Ok(transaction)
}

fn step_of(op: &RequestOp) -> Result<Step, Status> {
    match TxnOperation::of(op)? {
        TxnOperation::Range(request) => {
            let mut scan = range::step_of(request)?;
            // Inside a transaction, etcd answers a read at a negative revision with the error
            // "compacted". To match that, read at revision 0, for which the daemon gives the same
            // error.
            scan.revision = scan.revision.or((request.revision < 0).then_some(0));
            Ok(Step::Scan(scan))
        }
        TxnOperation::Put(request) => kv::put_step(request),
        TxnOperation::Delete(request) => kv::deletion(request).map(Step::DeleteRange),
        TxnOperation::Txn(request) => transaction_of(request).map(Step::Transact),
    }
}

fn comparison_of(compare: &Compare) -> Result<Comparison, Status> {
    let unknown = |what| Status::own(Code::InvalidArgument, format!("unknown compare {what}"));
    let span = keys::span(&compare.key, &compare.range_end)?;
    let relation = match compare.result {
        CompareResult::EQUAL => Relation::Equal,
        CompareResult::GREATER => Relation::Greater,
        CompareResult::LESS => Relation::Less,
        CompareResult::NOT_EQUAL => Relation::NotEqual,
        _ => return Err(unknown("result")),
    };
    let (target, number): (fn(u64) -> Target, _) = match compare.target {
        CompareTarget::VERSION => (Target::Version, compare.version),
        CompareTarget::CREATE => (Target::Create, compare.create_revision),
        CompareTarget::MOD => (Target::Mod, compare.mod_revision),
        CompareTarget::LEASE => (|id| Target::Lease(keys::lease(id.cast_signed())), compare.lease),
        CompareTarget::VALUE => {
            let value = Value::try_from(compare.value.clone().unwrap_or_default());
            let value = value.map_err(|_| Status::TOO_LARGE)?;
            return Ok(Comparison::new(span, relation, Target::Value(value)));
        }
        _ => return Err(unknown("target")),
    };
    // etcd allows a negative operand, but the daemon compares unsigned numbers. So "greater than a
    // negative number" becomes `>= 0` (always true), and "less than" becomes `< 0` (always false).
    // For equality, the cast gives a number too large for any version or revision.
    let (relation, number) = match (relation, number.unwrap_or(0)) {
        (Relation::Greater, ..0) => (Relation::AtLeast, 0),
        (Relation::Less, ..0) => (Relation::Less, 0),
        (relation, number) => (relation, number.cast_unsigned()),
    };
    Ok(Comparison::new(span, relation, target(number)))
}

fn has_written(result: &StepDone) -> bool {
    match result {
        StepDone::Put { .. } | StepDone::Incr { .. } => true,
        StepDone::DeleteRange { deleted, .. } => *deleted > 0,
        StepDone::Scan(_) => false,
        StepDone::Transact { results, .. } => results.iter().any(has_written),
    }
}

/// Converts the results of a transaction's steps to etcd's responses, in the order of the steps.
struct TxnResponseConverter<'a> {
    reader: PagedRangeReader<'a>,
    /// The revision to report in the response to the transaction's next operation. Operations
    /// before the first write report the store's revision before the transaction. The first write
    /// and all later operations report `last`, the revision after it.
    revision: u64,
    last: u64,
}

impl TxnResponseConverter<'_> {
    async fn of_branch(
        &mut self,
        request: &TxnRequest,
        succeeded: bool,
        results: Vec<StepDone>,
    ) -> Result<TxnResponse, Status> {
        let ops = if succeeded { &request.success } else { &request.failure };
        let mut responses = Vec::with_capacity(results.len());
        for (op, result) in ops.iter().zip(results) {
            responses.push(self.of_step(TxnOperation::of(op)?, result).await?);
        }
        Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
    }

    async fn of_step(
        &mut self,
        op: TxnOperation<'_>,
        result: StepDone,
    ) -> Result<ResponseOp, Status> {
        if !matches!(op, TxnOperation::Txn(_)) && has_written(&result) {
            self.revision = self.last;
        }
        let revision = self.revision.cast_signed();
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let reader = &mut self.reader;
        let mut answer = ResponseOp::default();
        match (op, result) {
            (TxnOperation::Range(request), StepDone::Scan(page)) => {
                // The transaction was linearizable, so the rest of its page must be read that way.
                let request = RangeRequest { serializable: false, ..request.clone() };
                let found = range::response_of(reader, &request, page).await?;
                answer.response_range = Some(RangeResponse { header, ..found }.into());
            }
            (TxnOperation::Put(request), StepDone::Put { previous }) => {
                let prev_kv = kv::previous_pair(reader, previous, &request.key).await?;
                answer.response_put = Some(PutResponse { header, prev_kv }.into());
            }
            (TxnOperation::Delete(delete), StepDone::DeleteRange { deleted, previous }) => {
                let prev_kvs =
                    kv::previous(reader, previous, &delete.key, &delete.range_end).await?;
                let response =
                    DeleteRangeResponse { header, deleted: deleted.cast_signed(), prev_kvs };
                answer.response_delete_range = Some(response.into());
            }
            (TxnOperation::Txn(request), StepDone::Transact { succeeded, results }) => {
                let response = Box::pin(self.of_branch(request, succeeded, results)).await?;
                answer.response_txn = Some(response.into());
            }
            _ => {
                return Err(Status::own(
                    Code::Internal,
                    "the daemon's answer does not match the step of the transaction",
                ));
            }
        }
        Ok(answer)
    }
}
