//! `upgrade finalize`: raises the cluster version.

use clap::Subcommand;
use common::ops::cluster::Settings;
use common::ops::request::Request;

use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};

/// `upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Raise the cluster version once all members are upgraded; this cannot be undone
    Finalize,
}

pub(crate) fn finalize() -> PreparedRequest {
    PreparedRequest::new(Request::UpgradeFinalize, |reply: Settings| {
        let when = if reply.changed { "now" } else { "already" };
        let history = "history, with any deleted secrets, is kept for up to 30 days, unless \
                       distdbd has --history-age; see distdbctl help security";
        let warning = (reply.changed && reply.version >= 3).then(|| history.to_owned());
        CommandOutput::new(
            TextOutput::plain(format!("the cluster is {when} at version {}", reply.version)),
            reply,
        )
        .with_warning(warning)
    })
}
