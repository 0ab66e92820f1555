//! `leader` and `elect --observe`: show the current leader of an election, or the holder of a lock.

use std::ffi::OsString;
use std::time::{Duration, Instant};

use clap::Args as ClapArgs;
use distdb_protocol::client::Patience;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::locks;
use distdb_protocol::ops::reply::Holder;
use distdb_protocol::ops::request::{Call, Request};

use crate::process::waiting;
use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{self, CommandOutput, TextOutput};
use crate::term::arguments;
use crate::term::client::{CliNodeClient, decode};
use crate::term::error::{CliError, CliErrorCode};
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::outage::OutageReporter;
use crate::term::output::CliOutputStreams;

#[derive(Debug, ClapArgs)]
pub(crate) struct LeaderArgs {
    /// The name of the election or lock
    pub(crate) name: OsString,
}

/// The timeout of one long poll for a change of the election's leader. It is finite because the
/// node may be partitioned without noticing. The poll is then repeated, at another node if
/// possible.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn leader(leader: &LeaderArgs) -> Result<PreparedRequest, CliError> {
    Ok(PreparedRequest::trying(request(&arguments::key(&leader.name)?, None), to_output))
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

fn request(name: &Key, after: Option<u64>) -> Request {
    Request::Leader(locks::Leader { after, ..locks::Leader::new(name.clone()) })
}

/// Formats the holder's value. Without a holder, nothing is printed and the exit code is 1.
fn to_output(holder: Holder) -> Result<CommandOutput<Holder>, CliError> {
    let value = answer::value(&holder.value, &holder.value_b64)?;
    let is_found = holder.found;
    let lines = if is_found { vec![vec![value.unwrap_or_default()]] } else { Vec::new() };
    Ok(CommandOutput::new(TextOutput::Cells(lines), holder).or(is_found, CliExitCode::NO))
}

fn print(holder: Holder, output: &mut CliOutputStreams) -> Result<(), CliError> {
    output.answer(&to_output(holder)?)?;
    output.flush()
}

/// Prints the value of the current leader and of each new one, until stdout is closed.
pub(crate) fn observe(
    globals: &GlobalFlags,
    name: &Key,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut client = CliNodeClient::lasting(globals)?;
    let mut outage = OutageReporter::default();
    let first: Holder = client.call(&request(name, None))?;
    // Each request blocks until a new leader replaces the one with the fencing token `token`. While
    // there is no leader, use 0, which no leader has; a request without a token would not block.
    let mut token = first.token.unwrap_or(0);
    print(first, output)?;
    loop {
        match next_holder(&mut client, name, token) {
            Ok(holder) => {
                outage.end();
                let next = holder.token.unwrap_or(0);
                if next != token {
                    token = next;
                    print(holder, output)?;
                }
            }
            Err(error) if client.may_pass(&error, Patience::Lasting) => {
                let is_quiet = error.code == CliErrorCode::Node(ErrorCode::Timeout);
                client.leave();
                let pause = if is_quiet { Duration::ZERO } else { client.pause_after(&error) };
                if !is_quiet {
                    outage.tolerate(error, "to resume", globals, output)?;
                }
                waiting::for_reader(&[], Some(Instant::now() + pause))?;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Waits until the election's leader is no longer the one with the fencing token `token`, and
/// returns the node's reply about the new leader.
fn next_holder(client: &mut CliNodeClient, name: &Key, token: u64) -> Result<Holder, CliError> {
    let asked_at = Instant::now();
    let call = Call { timeout: Some(POLL_TIMEOUT), ..Call::new(request(name, Some(token))) };
    client.send(&call, client.deadline())?;
    let give_up_at = asked_at + POLL_TIMEOUT + client.timeout();
    loop {
        if let Some(line) = client.receive_ready()? {
            return decode::result(&line);
        }
        if Instant::now() >= give_up_at {
            return Err(Failure::new(ErrorCode::NotReady, "the node does not answer").into());
        }
        waiting::for_reader(client.as_fd().as_slice(), Some(give_up_at))?;
    }
}
