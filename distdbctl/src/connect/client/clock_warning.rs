//! Warns a user who reads at a given time if the cluster's clock was set back, which makes the
//! times in history unreliable.

use std::sync::atomic::{AtomicBool, Ordering};

use distdb_protocol::ops::keys::Moment;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;

use crate::connect::client::{CliNodeClient, decode};
use crate::output::CliOutputStreams;

/// Whether this process has already checked the node's status for a clock that was set back, which
/// makes reads by timestamp unreliable. It ensures that a command with many such reads warns only
/// once.
static HAS_ASKED: AtomicBool = AtomicBool::new(false);

#[expect(clippy::wildcard_enum_match_arm, reason = "the others take no time")]
pub(super) fn names_time(request: &Request) -> bool {
    match request {
        Request::Get(get) => matches!(get.at, Some(Moment::UnixMs(_))),
        Request::List(range) => matches!(range.at, Some(Moment::UnixMs(_))),
        Request::Scan(scan) => scan.at_ms.is_some(),
        _ => false,
    }
}

pub(crate) fn warn_once(client: &mut CliNodeClient) {
    if HAS_ASKED.swap(true, Ordering::Relaxed) {
        return;
    }
    let line = client.call_once(&Call::new(Request::Status), client.deadline());
    let status = line.and_then(|line| decode::result::<Status>(&line));
    if let Some(set_back) = status.ok().and_then(|status| status.clock_set_back) {
        CliOutputStreams::new(&client.globals).note(&format!("warning: {set_back}"));
    }
}
