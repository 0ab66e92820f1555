//! `upgrade finalize`: raises the cluster version.

use clap::Subcommand;
use distdb_protocol::ops::cluster::Settings;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Status;

use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::output::CliOutputStreams;

/// The subcommands of `upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Raise the cluster version once all members are upgraded; this cannot be undone
    Finalize,
}

/// The first cluster version that keeps history for 30 days by default, instead of one hour.
const LONG_HISTORY_VERSION: u32 = 3;

/// Runs `upgrade finalize`.
///
/// From cluster version 3 on, history is by default kept for up to 30 days instead of one hour,
/// including deleted secrets. This warns about that, but only if the upgrade introduces it.
pub(crate) fn run(
    client: &mut CliNodeClient,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let status: Status = client.call(&Request::Status)?;
    // `status.raft` is `None` for a cluster in broadcast mode. It keeps no history, so it needs no
    // warning.
    let has_short_history =
        status.raft.is_some_and(|raft| raft.cluster_version < LONG_HISTORY_VERSION);
    request(has_short_history).run(client, output)
}

/// Prepares `upgrade finalize` for `distdbctl batch`.
///
/// An upgrade from below cluster version 3 prints a warning that history is now kept longer. A
/// batch can't look up the old version first, so it assumes that the version was below 3.
pub(crate) fn finalize() -> PreparedRequest {
    request(true)
}

fn request(may_have_short_history: bool) -> PreparedRequest {
    PreparedRequest::new(Request::UpgradeFinalize, move |reply: Settings| {
        let when = if reply.changed { "now" } else { "already" };
        let history = "from cluster version 3 on, history, with any deleted secrets, is kept for \
                       up to 30 days, unless distdbd has --history-age; see distdbctl help security";
        let has_long_history = reply.changed && reply.version >= LONG_HISTORY_VERSION;
        let warning = (may_have_short_history && has_long_history).then(|| history.to_owned());
        CommandOutput::new(
            TextOutput::plain(format!("the cluster is {when} at version {}", reply.version)),
            reply,
        )
        .with_warning(warning)
    })
}
