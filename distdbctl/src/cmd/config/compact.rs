//! `compact`: deletes old history.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args as ClapArgs;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys;
use distdb_protocol::ops::reply::Compacted;
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::millis;

use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::arguments::duration;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};
use crate::rollout::halts;

#[derive(Debug, ClapArgs)]
pub(crate) struct CompactArgs {
    /// The first revision to keep
    #[arg(required_unless_present = "keep", conflicts_with = "keep")]
    pub(crate) revision: Option<u64>,
    /// Keep changes up to this age
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) keep: Option<Duration>,
}

pub(crate) fn compact(compact: &CompactArgs) -> Result<PreparedRequest, CliError> {
    let keep = match (compact.revision, compact.keep) {
        (Some(revision), _) => keys::Compact::To(revision),
        (None, Some(age)) => keys::Compact::Older(millis(age)),
        (None, None) => {
            let failure = Failure::new(ErrorCode::BadRequest, "REVISION or --keep is missing");
            return Err(failure.into());
        }
    };
    Ok(PreparedRequest::new(Request::Compact(keep), to_output))
}

/// Runs the `compact` command, which deletes old history.
///
/// A configuration rollout needs history to fall back to its last working configuration. So this
/// warns about each rollout whose fallback is now gone. A `compact` line in `distdbctl batch` gives
/// no such warning.
pub(crate) fn run(
    client: &mut CliNodeClient,
    args: &CompactArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let floor = Arc::new(OnceLock::new());
    let seen = Arc::clone(&floor);
    let request = PreparedRequest::new(compact(args)?.request, move |reply: Compacted| {
        seen.get_or_init(|| reply.floor);
        to_output(reply)
    });
    let exit = request.run(client, output)?;
    if let Some(floor) = floor.get() {
        halts::warn_of_lost_states(client, *floor, output);
    }
    Ok(exit)
}

fn to_output(reply: Compacted) -> CommandOutput<Compacted> {
    CommandOutput::new(TextOutput::plain(reply.floor), reply)
}
