//! Finds out who holds a lock, for a user who did not get it.

use std::time::Duration;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::locks::Leader;
use distdb_protocol::ops::reply::Holder;
use distdb_protocol::ops::request::{Call, Request};

use crate::connect::client::{CliNodeClient, Deadline, decode};
use crate::output::answer;

/// The time limit for looking up who holds a lock. It is short, because the result only improves a
/// message, and this process can't renew its lease while it waits.
const LOOKUP_MAX: Duration = Duration::from_millis(500);

/// How many characters of a lock holder's value a message shows. The default value, `HOST:PID`,
/// fits, but one set with `--value` may be much longer.
const VALUE_CHARS_MAX: usize = 100;

/// Returns a message that says who holds the lock `name`. Returns `None` if the lock is free, is
/// held by our own lease (`ours`), or the node does not answer in time.
pub(super) fn describe(mut client: CliNodeClient, name: &Key, ours: LeaseId) -> Option<String> {
    let call = Call::new(Request::Leader(Leader::new(name.clone())));
    let line = client.call_once(&call, Deadline::after(LOOKUP_MAX)).ok()?;
    let holder: Holder = decode::result(&line).ok()?;
    let lease = holder.lease.filter(|lease| *lease != ours)?;
    let value = answer::value(&holder.value, &holder.value_b64).ok()?.unwrap_or_default();
    let who =
        if value.is_empty() { "another client".into() } else { String::from_utf8_lossy(&value) };
    // The lock's holder chose this text, so remove control characters before printing it.
    let who = who.replace(char::is_control, " ");
    let others = match holder.holders {
        0 | 1 => String::new(),
        holders => format!(" and {} more", holders - 1),
    };
    Some(format!("{name} is held by {who:.VALUE_CHARS_MAX$} (lease {lease}){others}"))
}
