//! `wait`: waits for a key, a rollout, a leader, or the members.

use clap::Args as ClapArgs;
use distdb_protocol::client::Patience;
use distdb_protocol::ops::agents::AGENT;
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::reply::{Get, Waited};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;

use crate::cmd::jobs::rollout;
use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::{CliNodeClient, Deadline};
use crate::connect::interrupt;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct WaitArgs {
    /// synced, leader, stopping, members=N, key KEY, rollout NAME or 'revision>=N'
    #[arg(required = true, value_name = "CONDITION")]
    pub(crate) words: Vec<String>,
}

impl WaitArgs {
    /// Returns NAME if the command is `wait rollout NAME`. distdbctl checks this condition itself;
    /// it sends all other conditions to the node.
    fn rollout(&self) -> Option<String> {
        let condition = self.words.join(" ");
        let (kind, name) = condition.split_once(' ').unwrap_or((&condition, ""));
        (kind == "rollout").then(|| name.to_owned())
    }
}

/// Runs the `wait` command. It differs from a `wait` line in `distdbctl batch` in three ways:
///
/// - It supports `wait rollout`.
/// - With `--session`, `wait key` first lets the node catch up with what the session has seen.
/// - If the node is an agent (it forwards requests to a member), the wait survives the agent's
///   switch to another member.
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

/// Converts a timeout of `wait` into the error "the condition was not met", so that it isn't
/// reported as an unavailable node.
fn timeout_as_answer(error: CliError) -> CliError {
    match error.code {
        CliErrorCode::Node(ErrorCode::Timeout) => {
            CliError { code: CliErrorCode::Own(LocalErrorCode::WaitedInVain), ..error }
        }
        CliErrorCode::Node(_) | CliErrorCode::Own(_) => error,
    }
}

/// For `wait key KEY` with `--session`, first reads KEY. That read blocks until the node has
/// applied the session's earlier writes. Otherwise, a lagging node could end the wait because it
/// still has a key that the session has deleted.
fn catch_up(client: &mut CliNodeClient, request: &Request) -> Result<(), CliError> {
    if let Request::Wait(Condition::Key(key)) = request
        && client.has_session()
    {
        let _: Get = client.call(&Request::get(key.clone(), None))?;
    }
    Ok(())
}

/// Sends the `wait` request, and prints the answer. If the node is an agent, it forwards the
/// request to a member, and the wait fails when that member stops. The request is then repeated
/// once the agent has switched to another member.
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

/// Returns whether a `wait` request that failed with `error` should be sent again. It should if the
/// error is transient, and the node is an agent (a proxy for the cluster's members) that answers
/// again. To find out, this retries a `hello` request for a limited time.
fn is_agent_reconnected(
    client: &mut CliNodeClient,
    mut error: CliError,
    deadline: Deadline,
) -> bool {
    /// The most `hello` requests to try. With the pauses between them, they give an agent (a proxy
    /// node) enough time to switch away from a member that is shutting down.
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
