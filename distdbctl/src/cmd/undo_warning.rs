//! Warns when a deletion is too large for the history, so that `revert` can't undo it.

use std::thread;
use std::time::Duration;

use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;
use serde_json::Value;

use crate::connect::client::{CliNodeClient, Deadline, decode};
use crate::output::CliOutputStreams;

/// How long a node may take to compact its revision history, once that has outgrown its size
/// limits.
const COMPACTION_TIME_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A deletion of several keys in raft mode. If it overflows the node's revision history, `revert`
/// can't undo it.
///
/// Deletions are ordered by their number of keys, because `distdbctl batch` checks only its largest
/// deletion for an overflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BulkDeletion {
    deleted: u64,
    revision: u64,
}

impl BulkDeletion {
    /// Reads the number of deleted keys and the revision from the reply to a delete or a
    /// transaction. Returns `None` if fewer than two keys were deleted, or if they are not in raft
    /// mode, the only mode with a history.
    pub(crate) fn of(reply: &[u8]) -> Option<Self> {
        memchr::memmem::find(reply, b"\"deleted\":")?;
        let result: Value = decode::result(reply).ok()?;
        let is_of_raft = result.get("sent_to").or(result.get("context")).is_none();
        let revision = result.get("revision")?.as_u64()?;
        let deleted = deleted_in(&result);
        (is_of_raft && deleted > 1).then_some(Self { deleted, revision })
    }
}

/// Sums the `deleted` counts of all steps of a result, including nested transactions.
fn deleted_in(result: &Value) -> u64 {
    match result {
        Value::Object(fields) => {
            let own = fields.get("deleted").and_then(Value::as_u64);
            own.unwrap_or_else(|| fields.values().map(deleted_in).sum())
        }
        Value::Array(steps) => steps.iter().map(deleted_in).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// Warns if `deletion` is too large for the node's history, so that `revert` can't undo it. Prints
/// nothing if the node's status can't be read.
pub(crate) fn if_beyond_history(
    client: &mut CliNodeClient,
    deletion: Option<BulkDeletion>,
    output: &CliOutputStreams,
) {
    let Some(BulkDeletion { deleted, revision }) = deletion else { return };
    if is_beyond_history(client, deleted, revision) == Some(true) {
        output.note(&format!(
            "warning: these {deleted} keys exceed the history, so this deletion can't be undone \
             with revert; distdbctl help restore shows how to copy them from a backup"
        ));
    }
}

fn is_beyond_history(client: &mut CliNodeClient, deleted: u64, revision: u64) -> Option<bool> {
    let deadline = Deadline::after(client.timeout().min(COMPACTION_TIME_MAX));
    while deadline.remaining() > POLL_INTERVAL {
        let line = client.call_once(&Call::new(Request::Status), deadline).ok()?;
        let status: Status = decode::result(&line).ok()?;
        let limits = status.history_limits;
        let raft = status.raft?;
        if raft.floor >= revision || limits.is_some_and(|limits| deleted >= limits.events) {
            return Some(true);
        }
        // The history also has a byte limit, and we don't know the size of the deleted values. So
        // poll until the node has applied the deletion and its history is within that limit. If the
        // deletion has not been compacted by then, it can be undone.
        if status.revision >= revision
            && limits.is_none_or(|limits| raft.history_bytes <= limits.bytes)
        {
            return Some(false);
        }
        thread::sleep(POLL_INTERVAL);
    }
    None
}
