//! `health`, `live` and `ready`: checks for monitoring and orchestrators.

use std::time::Duration;

use clap::Args as ClapArgs;
use common::ops::request::Request;
use common::ops::status::{self, Check};

use crate::support::single_request::Ask;
use crate::term::answer::{CommandOutput, Text};
use crate::term::arguments::duration;

#[derive(Debug, ClapArgs)]
pub(crate) struct Health {
    /// Also exit 7 if the last backup is older than this
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) backup_within: Option<Duration>,
}

pub(crate) fn health(backup_within: Option<Duration>) -> Ask {
    Ask::new(Request::Health, move |mut health: status::Health| {
        let age = health.backup_age_ms.map(Duration::from_millis);
        if backup_within.is_some_and(|within| age.is_none_or(|age| age > within)) {
            (health.ok, health.reason) = (false, format!("no recent backup; {}", health.reason));
        }
        let is_well = health.ok;
        CommandOutput::new(Text::plain(&health.reason), health).if_well(is_well)
    })
}

/// `live` and `ready`.
pub(crate) fn check(request: Request) -> Ask {
    Ask::new(request, |check: Check| {
        let is_well = check.ok;
        CommandOutput::new(Text::plain(&check.reason), check).if_well(is_well)
    })
}
