//! Requests the pieces of a backup. The node ties them to one connection, so nothing is retried.

use std::time::Duration;

use distdb_protocol::client::decode;
use distdb_protocol::ops::backup::BackupPiece;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::frame;
use distdb_protocol::ops::reply::Header;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Hello;

use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::CliError;

/// Fetches a backup from a node, one piece per request. If the node supports binary frames, all
/// pieces but the first use them, which saves the base64 encoding and decoding.
#[derive(Debug, Default)]
pub(super) struct PieceRequester {
    /// Whether the node can send backup data as binary frames instead of base64; `None` if it has
    /// not been asked yet. Each `backup` request resets this, because the connection may be new.
    has_frames: Option<bool>,
}

impl PieceRequester {
    /// Sends a `backup` or `backup_more` request, and returns the answer. The node gives up after
    /// `timeout`, and this client after a further `grace`.
    pub(super) fn request(
        &mut self,
        client: &mut CliNodeClient,
        request: Request,
        (timeout, grace): (Duration, Duration),
    ) -> Result<(Header, Result<BackupPiece, Failure>), CliError> {
        let deadline = Deadline::after(timeout.saturating_add(grace));
        if matches!(request, Request::Backup(_)) {
            self.has_frames = None;
        } else if self.has_frames.is_none() {
            let hello: Hello =
                decode::result(&client.call_once(&Call::new(Request::Hello), deadline)?)?;
            self.has_frames = Some(hello.features.iter().any(|feature| feature == frame::FEATURE));
        }
        let to_line = || Call { timeout: Some(timeout), ..Call::new(request) }.to_line();
        let message =
            if self.has_frames == Some(true) { frame::of_line(to_line) } else { to_line() };
        client.send_line(&message, false, deadline)?;
        let outcome = frame::take(&mut client.receive(deadline)?, decode::outcome);
        Ok(outcome.map_err(|_| decode::contradictory())??)
    }
}
