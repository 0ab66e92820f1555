//! `leader` and `elect --observe`: show the current leader of an election, or the holder of a lock.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use distdb_client::raw::Clock;
use distdb_protocol::client::Machine;
use distdb_protocol::client::observe::{Event, Observe};
use distdb_protocol::key::Key;
use distdb_protocol::ops::locks;
use distdb_protocol::ops::reply::Holder;
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::CliNodeClient;
use crate::connect::outage::OutageReporter;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::flags::arguments;
use crate::output::CliOutputStreams;
use crate::output::answer::{self, CommandOutput, TextOutput};
use crate::process::waiting;

#[derive(Debug, ClapArgs)]
pub(crate) struct LeaderArgs {
    /// The name of the election or lock
    pub(crate) name: OsString,
}

pub(crate) fn leader(leader: &LeaderArgs) -> Result<PreparedRequest, CliError> {
    Ok(PreparedRequest::trying(request(&arguments::key(&leader.name)?), to_output))
}

/// Runs `leader` as a command of its own, rather than as a line of `batch`. Unlike in `batch`, it
/// can fail over to any of the nodes named with `--node`.
pub(crate) fn show(
    globals: &GlobalFlags,
    leader: &LeaderArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let prepared = self::leader(leader)?;
    prepared.run(&mut CliNodeClient::lasting(globals)?, output)
}

fn request(name: &Key) -> Request {
    Request::Leader(locks::Leader::new(name.clone()))
}

/// Formats the holder's value. Without a holder, nothing is printed and the exit code is 1.
fn to_output(holder: Holder) -> Result<CommandOutput<Holder>, CliError> {
    let value = answer::value(&holder.value, &holder.value_b64)?;
    let is_found = holder.found;
    let lines = if is_found { vec![vec![value.unwrap_or_default()]] } else { Vec::new() };
    Ok(CommandOutput::new(TextOutput::Cells(lines), holder).or(is_found, CliExitCode::NO))
}

/// Prints the value of the current leader and of each new one, until stdout is closed.
pub(crate) fn observe(
    globals: &GlobalFlags,
    name: &Key,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut client = CliNodeClient::lasting(globals)?;
    let mut outage = OutageReporter::default();
    let first = client.call(&request(name))?;
    let clock = Clock::Monotonic;
    let mut machine = Observe::new(clock.now(), name.clone(), first, client.policy());
    loop {
        match client.turn(&mut machine, clock)? {
            Some(Event::Changed(holder)) => {
                outage.end();
                output.answer(&to_output(holder)?)?;
                output.flush()?;
            }
            Some(Event::Unchanged) => {
                outage.end();
            }
            Some(Event::Interrupted(error)) => {
                outage.tolerate(error.into(), "to resume", globals, output)?;
            }
            None => {
                let wake_at = machine.wake_at().map(|at| clock.instant(at));
                waiting::for_reader(client.as_fd().as_slice(), wake_at)?;
            }
        }
    }
}
