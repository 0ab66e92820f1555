//! `queue`: items that workers take one by one. A queue consists of these keys below `queue/NAME/`:
//!
//! | key | value |
//! |---|---|
//! | `last` | the last id that was given out |
//! | `items/ID` | an item, until it is done |
//! | `taken/ID` | its worker; expires with the worker's lease, or with that of a delay |
//! | `tries/ID` | how often it was taken, counted before the work, so that a crash counts too |
//! | `ready/LEASE` | the ticket of a worker that is about to claim an item: see [`assignment`] |
//! | `sleep/RANDOM` | an idle worker: see [`position`] |
//!
//! A busy worker writes three log entries for an item: its ticket, the claim and the removal. A
//! worker that was idle writes three more: it gets a lease, ends it, and rejoins the idle workers.

mod assignment;
pub(crate) mod flags;
mod followed_queue;
mod free_items;
mod idle_worker;
mod job;
mod position;
mod worker;

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes::{Base64Bytes, TextBytes};
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::keys::{Incr, Put, Range};
use distdb_protocol::ops::reply::{Count, Item, List};
use distdb_protocol::ops::request::{OnceId, Request};
use distdb_protocol::ops::status::Status;
use ring::digest::{SHA256, digest};
use serde::Serialize;

use crate::cmd::jobs::queue::flags::QueuePushArgs;
use crate::support::operands;
use crate::term::answer::{self, CommandOutput, TextOutput};
use crate::term::client::{CliNodeClient, decode};
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

pub(crate) fn queue(
    globals: &GlobalFlags,
    queue: &flags::QueueCommand,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    match queue {
        flags::QueueCommand::Push(args) => push(&mut CliNodeClient::new(globals)?, args, output),
        flags::QueueCommand::Take(take) => worker::take(globals, take, output),
        flags::QueueCommand::List { name } => {
            list(&mut CliNodeClient::new(globals)?, &QueueKeys::named(name), output)
        }
    }
}

/// The value of a queue item's key `taken/ID` while the item waits out its retry delay after a
/// failure. Otherwise that key names the worker that has the item.
const DELAYED: &str = "--retry-after";

/// The width to which item ids are padded with zeros, so that their keys sort in numeric order.
const ID_DIGITS: usize = 12;

/// Builds and parses the names of one queue's keys, which are below `queue/NAME/`.
#[derive(Clone)]
struct QueueKeys {
    prefix: String,
}

impl QueueKeys {
    fn named(name: &str) -> Self {
        Self { prefix: format!("queue/{name}/") }
    }

    fn key(&self, part: &str, id: &str) -> Key {
        let key = format!("{}{part}{id}", self.prefix);
        Key::try_from(&*key).expect("a name is short, and no part is longer than that of items")
    }

    fn ticket(&self, lease: LeaseId) -> Key {
        self.key("ready/", &lease.to_string())
    }

    fn range(&self, part: &str) -> Range {
        Range { prefix: format!("{}{part}", self.prefix), ..Range::new() }
    }

    /// Returns the folder of this queue that `key` is in, such as `items/` or `taken/`.
    fn part<'a>(&self, key: &'a Key) -> Option<&'a str> {
        key.as_str().strip_prefix(&self.prefix)?.split_inclusive('/').next()
    }

    /// Returns the id in a key below `items/`, `taken/` or `tries/`. This relies on the three
    /// folder names having the same length.
    fn id<'a>(&self, key: &'a Key) -> &'a str {
        &key.as_str()[self.prefix.len() + "items/".len()..]
    }

    /// Allocates an item id that sorts after all earlier ones. A repeat with the same `once` gets
    /// the same id.
    fn next_id(
        &self,
        client: &mut CliNodeClient,
        once: Option<&OnceId>,
    ) -> Result<String, CliError> {
        let incr = Request::Incr(Incr::new(self.key("last", "")));
        let count: Count = decode::result(&client.call_raw(&incr, once)?)?;
        Ok(Self::id_of(count.value))
    }

    fn id_of(number: i64) -> String {
        format!("{number:0ID_DIGITS$}")
    }

    /// Reads all values in the folder `part`, such as `tries/`, and returns them by item id.
    fn values(
        &self,
        client: &mut CliNodeClient,
        part: &str,
    ) -> Result<BTreeMap<String, String>, CliError> {
        let mut values = BTreeMap::new();
        client.pages(Request::List(self.range(part)), |_, page: List| {
            for item in &page.items {
                let value = answer::of(item)?;
                values
                    .insert(self.id(&item.key).to_owned(), String::from_utf8_lossy(&value).into());
            }
            Ok(())
        })?;
        Ok(values)
    }
}

/// What `push` prints as JSON.
#[derive(Serialize)]
struct QueuePushOutput {
    id: String,
}

/// Derives the idempotency key that allocates an item's id from the one that stores the item. It
/// is a hash, because `push_once` may already have the maximum length.
fn allocation_once(push_once: &OnceId) -> OnceId {
    let hash = BASE64_STANDARD.encode(digest(&SHA256, push_once.as_str().as_bytes()));
    OnceId::new(format!("queue-id:{hash}").into()).expect("a hash is short")
}

fn push(
    client: &mut CliNodeClient,
    push: &QueuePushArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let queue = QueueKeys::named(&push.name);
    let value = operands::value(&push.source)?;
    let once = push.once.once.as_ref();
    // Keep 10% of the quota free. Taking an item needs space too, so a queue that filled the quota
    // could never be emptied.
    let raft = client.call::<Status>(&Request::Status)?.raft;
    let used = raft.and_then(|raft| Some((raft.quota_used_bytes, raft.quota_bytes?)));
    if used.is_some_and(|(used, quota)| used + value.as_bytes().len() as u64 > quota / 10 * 9) {
        let failure = Failure::new(
            ErrorCode::Quota,
            "the queue accepts no items while 90% of the quota is in use",
        );
        let remedy = "take items, delete keys, or raise --quota";
        let repeat = once.map(|_| "; then repeat the ID, which may already have added the item");
        return Err(failure.with_hint(format!("{remedy}{}", repeat.unwrap_or_default())).into());
    }
    // If allocating the id fails, tell the user that this attempt surely had no effect. The id
    // counter may have advanced, but a skipped id does no harm.
    let id = queue.next_id(client, once.map(allocation_once).as_ref());
    let id = id.map_err(|error| error.applied(Applied::No))?;
    let conditions = Conditions { if_absent: true, ..Conditions::default() };
    let put = Put { conditions, ..Put::new(queue.key("items/", &id), value) };
    client.call_raw(&Request::Put(put), once)?;
    output.answer(&CommandOutput::new(TextOutput::Extra(id.clone()), QueuePushOutput { id }))
}

/// What `list` prints as JSON.
#[derive(Serialize)]
struct QueueItemRow<'a> {
    id: &'a str,
    tries: u64,
    /// The HOST:PID of the worker that has taken the item, if any.
    worker: Option<&'a String>,
    /// Whether the item has failed, and is waiting for its `--retry-after` delay to end.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    delayed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: &'a Option<TextBytes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: &'a Option<Base64Bytes>,
}

fn list(
    client: &mut CliNodeClient,
    queue: &QueueKeys,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let taken = queue.values(client, "taken/")?;
    let tries = queue.values(client, "tries/")?;
    client.pages(Request::List(queue.range("items/")), |_, page: List| {
        let mut lines = Vec::new();
        let mut rows = Vec::new();
        for item @ Item { value, value_b64, .. } in &page.items {
            let id = queue.id(&item.key);
            let tries = tries.get(id).and_then(|tries| tries.parse().ok()).unwrap_or(0);
            let delayed = taken.get(id).is_some_and(|value| value == DELAYED);
            let worker = taken.get(id).filter(|_| !delayed);
            let row = QueueItemRow { id, tries, worker, delayed, value, value_b64 };
            let state = if delayed { "delayed" } else { "waiting" };
            let state = worker.map_or(state.to_owned(), |worker| format!("taken by {worker}"));
            let mut cells =
                Vec::from([id.to_owned(), state, tries.to_string()].map(String::into_bytes));
            cells.extend(answer::value(value, value_b64)?);
            lines.push(cells);
            rows.push(row);
        }
        output.answer(&CommandOutput::each(TextOutput::Cells(lines), rows)).map(drop)
    })?;
    Ok(CliExitCode::DONE)
}
