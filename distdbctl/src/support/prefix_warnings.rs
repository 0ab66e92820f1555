//! Warnings that a prefix selects more keys, or fewer, than its user may think. A look-up that
//! fails gives no warning, and changes neither the result of the command nor its exit code.

use std::time::Duration;

use common::key::Key;
use common::ops::failure::ErrorCode;
use common::ops::keys::{Range, Read, Selection};
use common::ops::reply::List;
use common::ops::request::{Call, Request};
use serde::de::IgnoredAny;

use crate::support::key_snapshot;
use crate::term::client::{CliNodeClient, Deadline, decode};
use crate::term::error::CliErrorCode;
use crate::term::output::CliOutputStreams;

/// The time limit for the extra reads that check whether a prefix such as `app` also matches keys
/// outside `app/`. It is short, because the reads only serve a warning: a hung node should not cost
/// the command a second full timeout. It does not apply with `--host`.
const LOOK_UP_TIME_MAX: Duration = Duration::from_secs(1);

/// Warns if a prefix such as `app` has matched keys both inside and outside `app/`.
pub(crate) fn if_ambiguous<'a>(
    prefix: &str,
    keys: impl IntoIterator<Item = &'a Key>,
    output: &CliOutputStreams,
) {
    let folder = format!("{prefix}/");
    let keys = keys.into_iter().filter(|_| lacks_separator(prefix));
    let (inside, outside): (Vec<_>, Vec<_>) =
        keys.partition(|key| key.as_str().starts_with(&folder));
    if let (Some(_), Some(other)) = (inside.first(), outside.last()) {
        output.note(&format!(
            "warning: the prefix {prefix:?} also matches keys outside {folder}, such as {other}; \
             to leave them out, write {folder}"
        ));
    }
}

/// Warns if a prefix such as `app` matches keys both inside and outside `app/`. Unlike
/// [`if_ambiguous`], it needs no list of keys. It asks the node for the first matching key from
/// each of three positions: `app`, `app/`, and the end of `app/`.
pub(crate) fn if_ambiguous_at_node(
    client: &mut CliNodeClient,
    prefix: &str,
    output: &CliOutputStreams,
) {
    if !lacks_separator(prefix) {
        return;
    }
    // A remote node gets the full timeout, because the time includes the ssh login.
    let limit = if client.globals.host.is_some() { Duration::MAX } else { LOOK_UP_TIME_MAX };
    let deadline = Deadline::after(client.timeout().min(limit));
    let first_from = |suffix| {
        let start = Some(format!("{prefix}{suffix}"));
        let read = Some(Read::Stale);
        let range = Range { start, read, limit: Some(1), keys_only: true, ..Range::new() };
        let list = Call::new(Request::List(Range { prefix: prefix.to_owned(), ..range }));
        decode::result::<List>(&client.call_once(&list, deadline).ok()?).ok()
    };
    // `0` follows `/` in ASCII, so `PREFIX0` sorts just after all keys under `PREFIX/`.
    let pages = ["", "/", "0"].into_iter().map_while(first_from);
    let keys = Vec::from_iter(pages.flat_map(|page| page.items).map(|item| item.key));
    if_ambiguous(prefix, &keys, output);
}

/// Warns that a list of `prefix` may be incomplete, if the user has permission to read only a part
/// of the prefix.
pub(crate) fn if_partly_hidden(
    client: &mut CliNodeClient,
    prefix: &str,
    output: &CliOutputStreams,
) {
    let Some(key) = key_snapshot::probe(&Selection::Prefix(prefix.to_owned())) else { return };
    let line =
        client.call_once(&Call::new(Request::get(key, Some(Read::Stale))), client.deadline());
    let error = line.and_then(|line| decode::result::<IgnoredAny>(&line)).err();
    if let Some(denial) = error.filter(|error| error.code == CliErrorCode::Node(ErrorCode::Denied))
    {
        let who = key_snapshot::denied_party(&denial);
        output.note(&format!(
            "warning: {who} may read only a part of the prefix {prefix:?}, so the result may be \
             incomplete"
        ));
    }
}

pub(crate) fn lacks_separator(prefix: &str) -> bool {
    prefix.ends_with(char::is_alphanumeric)
}
