//! `health`, `live` and `ready`: checks for monitoring and orchestrators.

use std::time::Duration;

use clap::Args as ClapArgs;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{self, Check};

use crate::cmd::prepared_request::PreparedRequest;
use crate::flags::arguments::duration;
use crate::output::answer::{CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct HealthArgs {
    /// Also exit 7 if the last backup is older than this
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) backup_within: Option<Duration>,
}

pub(crate) fn health(backup_within: Option<Duration>) -> PreparedRequest {
    PreparedRequest::new(Request::Health, move |mut health: status::Health| {
        let age = health.backup_age_ms.map(Duration::from_millis);
        if backup_within.is_some_and(|within| age.is_none_or(|age| age > within)) {
            health.ok = false;
            health.reason = format!("no recent backup; {}", health.reason);
        }
        let is_ok = health.ok;
        CommandOutput::new(TextOutput::plain(&health.reason), health).fail_unless(is_ok)
    })
}

/// Prepares the health check `live` or `ready`. The command prints the reason that the node gives
/// for its answer, and exits with an error if the check fails.
pub(crate) fn check(request: Request) -> PreparedRequest {
    PreparedRequest::new(request, |check: Check| {
        let is_ok = check.ok;
        CommandOutput::new(TextOutput::plain(&check.reason), check).fail_unless(is_ok)
    })
}
