//! `upgrade finalize`: raises the cluster version.

use clap::Subcommand;
use distdb_protocol::ops::cluster::Settings;
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::output::answer::{CommandOutput, TextOutput};

/// The subcommands of `upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Raise the cluster version once all members are upgraded; this cannot be undone
    Finalize,
}

/// Prepares `upgrade finalize`.
pub(crate) fn finalize() -> PreparedRequest {
    PreparedRequest::new(Request::UpgradeFinalize, |reply: Settings| {
        let when = if reply.changed { "now" } else { "already" };
        let text = format!("the cluster is {when} at version {}", reply.version);
        CommandOutput::new(TextOutput::plain(text), reply)
    })
}
