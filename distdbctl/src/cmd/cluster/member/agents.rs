//! `member agents` and `member revoke`.

use std::time::{Duration, UNIX_EPOCH};

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::agents::{AgentList, AgentPage, AgentRevoke, AgentRevoked};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput, or_dash};

const COLUMNS: &[&str] = &["name", "role", "seen", "expires", "state", "member", "away_since"];

pub(crate) fn list(
    client: &mut CliNodeClient,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut agents = Vec::new();
    let mut list = AgentList::new();
    loop {
        let page: AgentPage = client.call(&Request::Agents(list.clone()))?;
        agents.extend(page.agents);
        list.start = page.next;
        if list.start.is_none() {
            break;
        }
    }
    let time =
        |ms| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string();
    let rows = agents.iter().map(|agent| {
        vec![
            agent.name.to_string(),
            agent.role.to_string(),
            time(agent.seen_ms),
            time(agent.expires_ms),
            agent
                .connected
                .map_or("unknown", |is| if is { "connected" } else { "away" })
                .to_owned(),
            or_dash(agent.member.as_ref()),
            or_dash(agent.away_since_ms.map(time)),
        ]
    });
    let table = TextOutput::Table(COLUMNS, rows.collect());
    output.answer(&CommandOutput::each(table, agents))
}

pub(crate) fn revoke(name: NodeName) -> PreparedRequest {
    PreparedRequest::trying(
        Request::AgentRevoke(AgentRevoke::new(name.clone())),
        move |reply: AgentRevoked| {
            if !reply.changed {
                let failure =
                    Failure::new(ErrorCode::NotFound, format!("no agent is named {name}"));
                return Err(failure.with_hint("see distdbctl member agents").into());
            }
            let warning = reply.open_invitation.map(|id| {
                format!(
                    "its token still admits agents; to end that: distdbctl member withdraw {id}"
                )
            });
            Ok(CommandOutput::new(TextOutput::NOTHING, reply).with_warning(warning))
        },
    )
}
