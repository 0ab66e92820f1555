//! Warns of a deletion that does not fit into the history, and so can't be reverted.

use std::thread;
use std::time::Duration;

use common::ops::request::{Call, Request};
use common::ops::status::Status;

use crate::term::client::{CliNodeClient, Deadline, decode};
use crate::term::output::CliOutputStreams;

/// A history that is too large is compacted within this time.
const COMPACTION_TIME_MAX: Duration = Duration::from_secs(3);
const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// Call it after so many keys were `deleted` in this revision. A look-up that fails is silent.
pub(crate) fn if_beyond_history(
    client: &mut CliNodeClient,
    deleted: u64,
    revision: u64,
    output: &CliOutputStreams,
) {
    if deleted > 1 && is_beyond_history(client, deleted, revision) == Some(true) {
        output.note(&format!(
            "warning: these {deleted} keys exceed the history, so this deletion can't be undone \
             with revert; distdbctl help restore shows how to copy them from a backup"
        ));
    }
}

fn is_beyond_history(client: &mut CliNodeClient, deleted: u64, revision: u64) -> Option<bool> {
    let deadline = Deadline::after(client.timeout().min(COMPACTION_TIME_MAX));
    while deadline.remaining() > LOOK_PAUSE {
        let line = client.call_once(&Call::new(Request::Status), deadline).ok()?;
        let status: Status = decode::result(&line).ok()?;
        let limits = status.history_limits?;
        let raft = status.raft?;
        if deleted >= limits.events || raft.floor >= revision {
            return Some(true);
        }
        // Only the compaction shows how large the deleted values were.
        if status.revision >= revision && raft.history_bytes <= limits.bytes {
            return Some(false);
        }
        thread::sleep(LOOK_PAUSE);
    }
    None
}
