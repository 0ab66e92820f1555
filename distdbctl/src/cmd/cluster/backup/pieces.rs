//! Requests the pieces of a backup. The node ties them to one connection, so nothing is retried.

use std::time::Duration;

use distdb_protocol::client::decode;
use distdb_protocol::ops::backup::BackupPiece;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::frame;
use distdb_protocol::ops::reply::Header;
use distdb_protocol::ops::request::{Call, Request};

use crate::connect::client::{CliNodeClient, Deadline};
use crate::error::CliError;

/// Sends a `backup` or `backup_more` request, and returns the answer. The node gives up after
/// `timeout`, and this client after a further `grace`.
///
/// `backup_more` travels in binary frames, which saves the base64 encoding and decoding. `backup`
/// is a JSON line, so that a daemon of data format 2 can refuse it.
pub(super) fn request(
    client: &mut CliNodeClient,
    request: Request,
    (timeout, grace): (Duration, Duration),
) -> Result<(Header, Result<BackupPiece, Failure>), CliError> {
    let deadline = Deadline::after(timeout.saturating_add(grace));
    let is_first = matches!(request, Request::Backup(_));
    let to_line = || Call { timeout: Some(timeout), ..Call::new(request) }.to_line();
    let message = if is_first { to_line() } else { frame::of_line(to_line) };
    client.send_line(&message, false, deadline)?;
    let outcome = frame::take(&mut client.receive(deadline)?, decode::outcome);
    Ok(outcome.map_err(|_| decode::contradictory())??)
}
