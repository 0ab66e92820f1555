//! Batches the plain puts, or the single-key reads, of concurrent calls into one request to the
//! daemon.
//!
//! Batching saves a log entry for each put, and a request line for each read. It adds no delay: a
//! batch has only the calls that were ready in the same round of the async runtime. A call sends
//! its own request if it is alone, or if its batch is refused because of one part. All calls of a
//! batch belong to one etcd user, whose permissions apply to the whole batch.
//!
//! Because of batching, the daemon counts fewer requests than `distdb_etcd_calls_total`.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use distdb_protocol::client::{Error, ErrorKind};
use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::put_many::{PlainPut, PutMany};
use distdb_protocol::ops::reply::Written;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Page, Scan};
use distdb_protocol::ops::transaction::{Step, StepDone, Transacted, Transaction};
use tokio::sync::oneshot;

use crate::node::{CallContext, NodeHandle};

/// The most calls in one batch.
const CALLS_MAX: usize = 64;

/// Puts with a longer value than this are not batched. The limit ensures that a full batch stays
/// within the daemon's maximum request size, even if JSON must escape every byte.
pub(crate) const VALUE_BYTES_MAX: usize = 4 * 1024;

/// Calls can share a batch only if their timeouts are equal when rounded down to a multiple of
/// this. The batch's request to the daemon uses the longest of their timeouts.
const TIMEOUT_STEP: Duration = Duration::from_millis(100);

/// Calls are batched into one request only if they agree in this key: their timeout, in units of
/// `TIMEOUT_STEP`, and their etcd user.
type CallBatchGroupKey = (u128, Option<EtcdUser>);

/// The batches that concurrent puts or reads can still join. Each batch becomes one request to the
/// daemon.
///
/// There is no timer: a batch is sent as soon as tokio has run the tasks that were already runnable
/// when the batch was started.
#[derive(Debug)]
pub(crate) struct PendingBatches<P: BatchableCall>(
    Mutex<BTreeMap<CallBatchGroupKey, CallBatch<P>>>,
);

#[derive(Debug)]
struct CallBatch<P: BatchableCall> {
    parts: Vec<P>,
    callers: Vec<oneshot::Sender<BatchedCallOutcome<P>>>,
    timeout: Duration,
}

/// The result of one call that was batched with others. `None` means that the call was not
/// executed, and must send its own request to the daemon.
type BatchedCallOutcome<P> = Option<Result<<P as BatchableCall>::Done, Error>>;

/// A put or a single-key read that can share one request to the daemon with those of concurrent
/// calls.
pub(crate) trait BatchableCall: Sized + Send + 'static {
    type Done: std::fmt::Debug + Send;

    fn batches(node: &NodeHandle) -> &PendingBatches<Self>;

    /// Sends `parts` to the daemon as one request. Returns their results in the same order.
    fn request(
        context: &CallContext,
        parts: Vec<Self>,
    ) -> impl Future<Output = Result<Vec<Self::Done>, Error>> + Send;
}

impl<P: BatchableCall> Default for PendingBatches<P> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<P: BatchableCall> Default for CallBatch<P> {
    fn default() -> Self {
        Self { parts: Vec::new(), callers: Vec::new(), timeout: Duration::ZERO }
    }
}

impl<P: BatchableCall> PendingBatches<P> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<CallBatchGroupKey, CallBatch<P>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds a put or read, `part`, to the next batch for the daemon, and waits for its result. Returns
/// `None` if the caller must send its own request instead.
pub(crate) async fn join<P: BatchableCall>(
    context: &CallContext,
    part: P,
) -> BatchedCallOutcome<P> {
    // The sender is dropped without a result only if the batch's task has panicked, or the process
    // is exiting.
    let lost = || Error::new(ErrorKind::Interrupted, "the gateway has dropped the request");
    add(context, part).await.unwrap_or_else(|_| Some(Err(lost().with_applied(Applied::Unknown))))
}

fn add<P: BatchableCall>(
    context: &CallContext,
    part: P,
) -> oneshot::Receiver<BatchedCallOutcome<P>> {
    let (caller, outcome) = oneshot::channel();
    let step = context.timeout.as_millis() / TIMEOUT_STEP.as_millis();
    let mut batches = P::batches(&context.node).lock();
    let batch = batches.entry((step, context.caller.user())).or_insert_with_key(|group| {
        // Start a new batch, and spawn the task that sends it. Tokio first runs the tasks that are
        // already ready, so their calls can still join the batch.
        tokio::spawn(end_round::<P>(context.clone(), group.clone()));
        CallBatch::default()
    });
    batch.parts.push(part);
    batch.callers.push(caller);
    batch.timeout = batch.timeout.max(context.timeout);
    if batch.parts.len() == CALLS_MAX {
        tokio::spawn(take(batch).send(context.clone()));
    }
    outcome
}

async fn end_round<P: BatchableCall>(context: CallContext, group: CallBatchGroupKey) {
    let batch = P::batches(&context.node).lock().remove(&group).expect("only this task removes it");
    if batch.parts.len() > 1 {
        return Box::pin(batch.send(context)).await;
    }
    for caller in batch.callers {
        drop(caller.send(None));
    }
}

impl<P: BatchableCall> CallBatch<P> {
    async fn send(self, context: CallContext) {
        let Self { parts, mut callers, timeout } = self;
        let context = CallContext { timeout, ..context };
        let all_have_left = async {
            for caller in &mut callers {
                caller.closed().await;
            }
        };
        let outcome = tokio::select! {
            biased;
            () = all_have_left => return,
            outcome = P::request(&context, parts) => outcome,
        };
        let (mut results, error) = match outcome {
            Ok(results) => (results.into_iter(), None),
            Err(error) => (Vec::new().into_iter(), Some(error).filter(concerns_all)),
        };
        for caller in callers {
            // Sending fails if the call was cancelled in the meantime, which needs no handling.
            let _ = caller.send(results.next().map(Ok).or_else(|| error.clone().map(Err)));
        }
    }
}

/// Whether the `error` of a batched request should be returned to every call in the batch. It
/// should if the batch may have been applied, or if the error would hit each call anyway.
///
/// `false` means that a single call may have caused the error. Each call is then retried in its own
/// request.
fn concerns_all(error: &Error) -> bool {
    use ErrorCode::{Denied, LeaseLost, ModeMismatch, Quota, TooLarge, UnknownOp, Version};
    let of_a_part = [Denied, LeaseLost, ModeMismatch, Quota, TooLarge, UnknownOp, Version];
    error.applied() != Applied::No || !error.code().is_some_and(|code| of_a_part.contains(&code))
}

/// The result of a batched put is the revision of its write.
impl BatchableCall for PlainPut {
    type Done = u64;

    fn batches(node: &NodeHandle) -> &PendingBatches<Self> {
        &node.puts
    }

    async fn request(context: &CallContext, puts: Vec<Self>) -> Result<Vec<u64>, Error> {
        let earlier = puts.len() as u64 - 1;
        let last = context.request::<Written>(Request::PutMany(PutMany::new(puts))).await?.revision;
        Ok((last - earlier..=last).collect())
    }
}

/// The result of a batched linearizable read is its first page, and the store's revision.
impl BatchableCall for Scan {
    type Done = (Page, u64);

    fn batches(node: &NodeHandle) -> &PendingBatches<Self> {
        &node.reads
    }

    async fn request(context: &CallContext, scans: Vec<Self>) -> Result<Vec<(Page, u64)>, Error> {
        let transaction = Transaction::of(scans.into_iter().map(Step::Scan));
        let done: Transacted = context.request(Request::Transact(transaction)).await?;
        let pages = done.results.into_iter().map_while(|result| {
            if let StepDone::Scan(page) = result { Some((page, done.revision)) } else { None }
        });
        Ok(pages.collect())
    }
}

#[cfg(test)]
mod tests {
    use distdb_protocol::key::Key;
    use distdb_protocol::ops::request::Call;
    use distdb_protocol::sizes::{BINARY_KEY_BYTES_MAX, LINE_BYTES_MAX};
    use distdb_protocol::value::Value;

    use super::*;

    #[test]
    fn a_put_of_unknown_outcome_is_never_sent_again_alone() {
        let error = Error::new(ErrorKind::Node(ErrorCode::LeaseLost), "");
        assert!(!concerns_all(&error));
        assert!(concerns_all(&error.with_applied(Applied::Unknown)));
    }

    #[test]
    fn a_full_batch_fits_into_a_line() {
        let key = Key::from_bytes(&[0; BINARY_KEY_BYTES_MAX]).expect("it is a key");
        let value = Value::try_from(vec![1; VALUE_BYTES_MAX]).expect("it is short");
        let request = Request::PutMany(PutMany::new(vec![PlainPut::new(key, value); CALLS_MAX]));
        let line = Call::new(request.clone()).to_line();
        assert!(line.len() < LINE_BYTES_MAX);
        assert_eq!(Call::parse(line.trim_ascii_end()).map(|call| call.request), Ok(request));
    }
}
