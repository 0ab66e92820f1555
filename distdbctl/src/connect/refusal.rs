//! Completes the hint of a refusal, which the node has derived from a single request.

use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::permission::{NEEDS_MAX, Permission, is_about_rule};
use distdb_protocol::ops::request::{Call, Request};
use serde::de::IgnoredAny;

use crate::connect::client::{CliNodeClient, decode};
use crate::error::{CliError, CliErrorCode};
use crate::flags::GlobalFlags;

/// Whether a request has failed with `error` because no access rule allows it.
pub(crate) fn lacks_rule(error: &CliError) -> bool {
    error.code == CliErrorCode::Node(ErrorCode::Denied) && is_about_rule(&error.message)
}

/// If `error` is due to a missing rule, replaces its hint with one that grants all that the user
/// lacks of the command's `needs`. Only then does this send a request.
pub(crate) fn with_whole_hint(
    globals: &GlobalFlags,
    error: CliError,
    needs: impl FnOnce() -> Vec<Permission>,
) -> CliError {
    if !lacks_rule(&error) {
        return error;
    }
    let hint = hint_for(globals, needs()).or(error.hint);
    CliError { hint, ..error }
}

fn hint_for(globals: &GlobalFlags, mut needs: Vec<Permission>) -> Option<Box<str>> {
    needs.truncate(NEEDS_MAX);
    if needs.is_empty() {
        return None;
    }
    let mut client = CliNodeClient::of_any(globals).ok()?;
    let line = client.call_once(&Call::new(Request::Hello).needing(needs), client.deadline());
    decode::result::<IgnoredAny>(&line.ok()?).err().filter(lacks_rule)?.hint
}
