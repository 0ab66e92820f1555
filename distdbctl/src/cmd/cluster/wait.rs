//! `wait`: waits for a key, a rollout, a leader, or the members.

use clap::Args as ClapArgs;
use common::client::Patience;
use common::ops::agents::AGENT;
use common::ops::condition::Condition;
use common::ops::failure::ErrorCode;
use common::ops::reply::{Get, Waited};
use common::ops::request::Request;
use common::ops::status::Hello;

use crate::cmd::jobs::rollout;
use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::interrupt;
use crate::term::output::CliOutputStreams;

#[derive(Debug, ClapArgs)]
pub(crate) struct WaitArgs {
    /// synced, leader, stopping, members=N, key KEY, rollout NAME or 'revision>=N'
    #[arg(required = true, value_name = "CONDITION")]
    pub(crate) words: Vec<String>,
}

impl WaitArgs {
    /// Returns NAME for the condition `rollout NAME`, which `distdbctl` evaluates, not the node.
    fn rollout(&self) -> Option<String> {
        let condition = self.words.join(" ");
        let (kind, name) = condition.split_once(' ').unwrap_or((&condition, ""));
        (kind == "rollout").then(|| name.to_owned())
    }
}

/// Runs `wait` outside a batch, which adds two things. The node first catches up with the session.
/// And a wait on an agent continues when the agent switches to another member.
pub(crate) fn run(
    globals: &GlobalFlags,
    args: &WaitArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    if let Some(name) = args.rollout() {
        return rollout::wait(globals, &name, output);
    }
    let prepared = wait(args)?;
    let mut client = CliNodeClient::new(globals)?;
    catch_up(&mut client, &prepared.request)?;
    wait_across_members(globals, client, &prepared, output)
}

pub(crate) fn wait(wait: &WaitArgs) -> Result<PreparedRequest, CliError> {
    if wait.rollout().is_some() {
        return Err(CliError::usage("wait rollout is not allowed in a batch"));
    }
    let condition: Result<Condition, _> = wait.words.join(" ").parse();
    let condition = condition.map_err(|error| CliError::usage(error.to_string()))?;
    let to_output = |reply: Waited| CommandOutput::new(TextOutput::plain(&reply.became), reply);
    Ok(PreparedRequest::new(Request::Wait(condition), to_output).explaining(timeout_as_answer))
}

/// Reports a timeout as "the condition was not met" rather than as an unavailable node.
fn timeout_as_answer(error: CliError) -> CliError {
    match error.code {
        CliErrorCode::Node(ErrorCode::Timeout) => {
            CliError { code: CliErrorCode::Own(LocalErrorCode::WaitedInVain), ..error }
        }
        CliErrorCode::Node(_) | CliErrorCode::Own(_) => error,
    }
}

/// Before waiting for a key, makes the node catch up with the session. A node that is behind may
/// still have a key that the session has deleted.
fn catch_up(client: &mut CliNodeClient, request: &Request) -> Result<(), CliError> {
    if let Request::Wait(Condition::Key(key)) = request
        && client.has_session()
    {
        let _: Get = client.call(&Request::get(key.clone(), None))?;
    }
    Ok(())
}

/// Sends the wait request. A wait fails when its member stops; if the node is an agent, the wait is
/// repeated once the agent has switched to another member.
fn wait_across_members(
    globals: &GlobalFlags,
    mut client: CliNodeClient,
    prepared: &PreparedRequest,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let deadline = client.deadline();
    loop {
        let error = match prepared.send(&mut client) {
            Ok(line) => return output.answer(&*(prepared.view)(&line)?),
            Err(error) => error,
        };
        if !is_agent_reconnected(&mut client, error.clone(), deadline) {
            return Err(error);
        }
        client =
            CliNodeClient::new(&GlobalFlags { timeout: deadline.remaining(), ..globals.clone() })?;
    }
}

/// Retries `hello` after a transient error, and returns whether the node answers as an agent.
fn is_agent_reconnected(
    client: &mut CliNodeClient,
    mut error: CliError,
    deadline: Deadline,
) -> bool {
    /// Enough retries to outlast the time that an agent stays with a member that is stopping.
    const TRIES_MAX: usize = 50;
    for _ in 0..TRIES_MAX {
        let pause = client.pause_after(&error);
        let may_pass = client.may_pass(&error, Patience::Failover) && pause < deadline.remaining();
        if !may_pass || interrupt::pause(pause).is_err() {
            break;
        }
        match client.call::<Hello>(&Request::Hello) {
            Ok(hello) => return hello.features.iter().any(|feature| feature == AGENT),
            Err(next) => error = next,
        }
    }
    false
}
