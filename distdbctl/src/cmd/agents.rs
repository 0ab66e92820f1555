//! `member agents` and `member revoke`, and a `wait` that outlasts an agent's member.

use std::time::{Duration, UNIX_EPOCH};

use common::client::Patience;
use common::identity::NodeName;
use common::ops::agents::{AGENT, AgentList, AgentPage, AgentRevoke, AgentRevoked};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::request::Request;
use common::ops::status::Hello;

use crate::cmd::ask::Ask;
use crate::term::answer::{CommandOutput, Text};
use crate::term::client::{Client, Deadline};
use crate::term::exit::Exit;
use crate::term::flags::Globals;
use crate::term::interrupt;
use crate::term::output::Output;
use crate::term::problem::CliError;

pub(super) fn list(client: &mut Client, output: &mut Output) -> Result<Exit, CliError> {
    let (mut agents, mut list) = (Vec::new(), AgentList::new());
    loop {
        let page: AgentPage = client.ask(&Request::Agents(list.clone()))?;
        agents.extend(page.agents);
        list.start = page.next;
        if list.start.is_none() {
            break;
        }
    }
    let time =
        |ms| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string();
    let rows = agents.iter().map(|it| {
        vec![it.name.to_string(), it.role.to_string(), time(it.seen_ms), time(it.expires_ms)]
    });
    let table = Text::Table(&["name", "role", "seen", "expires"], rows.collect());
    output.answer(&CommandOutput::each(table, agents))
}

pub(super) fn revoke(name: NodeName) -> Ask {
    Ask::trying(Request::AgentRevoke(AgentRevoke::new(name.clone())), move |reply: AgentRevoked| {
        if !reply.changed {
            let failure = Failure::new(ErrorCode::NotFound, format!("no agent is named {name}"));
            return Err(failure.with_hint("see distdbctl member agents").into());
        }
        let warning = reply.open_invitation.map(|id| {
            format!("its token still admits agents; to end that: distdbctl member withdraw {id}")
        });
        Ok(CommandOutput::new(Text::NOTHING, reply).with_warning(warning))
    })
}

/// A wait fails when its node stops. At an agent, it goes on with the next member.
pub(super) fn wait(
    globals: &Globals,
    mut client: Client,
    ask: &Ask,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let deadline = client.deadline();
    loop {
        let problem = match ask.ask(&mut client) {
            Ok(line) => return output.answer(&*(ask.view)(&line)?),
            Err(problem) => problem,
        };
        if !has_moved(&mut client, problem.clone(), deadline) {
            return Err(problem);
        }
        client = Client::new(&Globals { timeout: deadline.remaining(), ..globals.clone() })?;
    }
}

/// Whether the node is an agent that answers again after this problem.
fn has_moved(client: &mut Client, mut problem: CliError, deadline: Deadline) -> bool {
    /// They take longer than an agent stays with a member that stops.
    const TRIES_MAX: usize = 50;
    for _ in 0..TRIES_MAX {
        let pause = client.pause_after(&problem);
        let may_pass =
            client.may_pass(&problem, Patience::Failover) && pause < deadline.remaining();
        if !may_pass || interrupt::pause(pause).is_err() {
            break;
        }
        match client.ask::<Hello>(&Request::Hello) {
            Ok(hello) => return hello.features.iter().any(|it| it == AGENT),
            Err(next) => problem = next,
        }
    }
    false
}
