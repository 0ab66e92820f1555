//! `elect`: takes part in an election, and runs a command while it leads.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use common::ops::locks::Sharing;

use crate::cmd::jobs::leader;
use crate::support::locking::flags::LockClaimFlags;
use crate::support::locking::{LockSpec, hold};
use crate::support::operands::value_of;
use crate::term::arguments;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

#[derive(Debug, ClapArgs)]
pub(crate) struct ElectArgs {
    /// The name of the election
    pub(crate) name: OsString,
    /// The value that others see while this command leads
    #[arg(required_unless_present = "observe", allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Print the value of the current leader, and of each new one
    #[arg(long, conflicts_with_all = ["value", "nonblock", "wait", "ttl", "command"])]
    pub(crate) observe: bool,
    #[command(flatten)]
    pub(crate) claim: LockClaimFlags,
    /// The command to run; without one, the lock is held until stdin ends
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

pub(crate) fn elect(
    globals: &GlobalFlags,
    elect: &ElectArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let name = arguments::key(&elect.name)?;
    let Some(value) = elect.value.as_ref().filter(|_| !elect.observe) else {
        return leader::observe(globals, &name, output);
    };
    let value = value_of(value)?;
    hold(
        globals,
        LockSpec { name, sharing: Sharing::Exclusive, value, is_election: true },
        &elect.claim,
        &elect.command,
        output,
    )
}
