//! `member`: invites, promotes and removes members, and moves the leader.

pub(crate) mod agents;
pub(crate) mod credentials;
pub(crate) mod flags;
pub(crate) mod placement;

use std::time::Duration;

use common::ops::admin::{OfMember, Seats};
use common::ops::agents::AgentInvite;
use common::ops::cluster::{MemberChanged, Settings};
use common::ops::forming::{SecretList, Secrets};
use common::ops::request::Request;
use common::ops::trust::Invite;
use common::time::millis;

use crate::cmd::cluster::member::flags::{MemberChangeArgs, MemberCommand};
use crate::cmd::cluster::status;
use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::output::CliOutputStreams;

/// Enough for an election. Without an answer, the removal goes ahead and reports its own error.
const SECRETS_TIMEOUT: Duration = Duration::from_secs(3);

const SECRET_WARNING: &str = "if the removed machine had the cluster's secret, it still knows it, \
    and can join again; to rotate it, run distdbctl secret add NEW and distdbctl secret remove \
    OLD (see distdbctl help cluster)";

const TWO_SEATS_WARNING: &str =
    "two voters tolerate no failure: the cluster stops if either does; use 3 or 5";

pub(crate) fn member(member: MemberCommand) -> Result<PreparedRequest, CliError> {
    Ok(match member {
        MemberCommand::Invite { name, uses, ttl, observer, agent: None } => {
            let invite = Invite { name, uses, ttl_ms: millis(ttl), observer, ..Invite::new() };
            credentials::invite(Request::MemberInvite(invite))
        }
        MemberCommand::Invite { name, uses, ttl, agent: Some(role), .. } => {
            let mut invite = AgentInvite::new(role);
            invite.name = name;
            invite.uses = uses;
            invite.ttl_ms = millis(ttl);
            credentials::invite(Request::AgentInvite(invite))
        }
        MemberCommand::Agents => return Err(CliError::usage("agents is not allowed in a batch")),
        MemberCommand::Revoke { name, if_exists } => agents::revoke(name).if_exists(if_exists),
        MemberCommand::Seats { seats } => {
            let to_output = move |reply: Settings| {
                let warning = (seats == Some(2)).then(|| TWO_SEATS_WARNING.to_owned());
                CommandOutput::new(TextOutput::plain(reply.seats), reply).with_warning(warning)
            };
            PreparedRequest::new(
                Request::MemberSeats(Seats { seats: seats.map(Into::into) }),
                to_output,
            )
        }
        MemberCommand::Invitations => credentials::invitations(),
        MemberCommand::Withdraw { invitation, if_exists } => {
            credentials::withdraw(&invitation)?.if_exists(if_exists)
        }
        MemberCommand::RotateKey { .. } => {
            return Err(CliError::usage("rotate-key is not allowed in a batch"));
        }
        MemberCommand::List => status::members(),
        MemberCommand::Remove(it) => change(Request::MemberRemove, it, None),
        MemberCommand::Promote(it) => change(Request::MemberPromote, it, None),
        MemberCommand::Prune { down_for, dry_run } => placement::prune(down_for, dry_run),
        MemberCommand::Swap { .. } => {
            return Err(CliError::usage("swap is not allowed in a batch"));
        }
        MemberCommand::LeaderZone { zone, clear } => placement::leader_zone(zone, clear),
        MemberCommand::Transfer { member } => placement::prepare_transfer(member, None),
    })
}

/// Asks for the secrets first, because the node may be the one that is removed.
pub(crate) fn remove(
    client: &mut CliNodeClient,
    args: MemberChangeArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let deadline = Deadline::after(SECRETS_TIMEOUT.min(client.timeout() / 2));
    let listed = client.call_until::<SecretList>(&Request::Secrets(Secrets::new()), deadline);
    let has_secret = listed.ok().and_then(|it| it.result).is_some_and(|it| !it.secrets.is_empty());
    let warning = (has_secret && !args.dry_run).then_some(SECRET_WARNING);
    change(Request::MemberRemove, args, warning).run(client, output)
}

fn change(
    request: fn(OfMember) -> Request,
    MemberChangeArgs { member, dry_run, if_exists }: MemberChangeArgs,
    warning: Option<&'static str>,
) -> PreparedRequest {
    PreparedRequest::new(request(OfMember { member, dry_run }), move |reply: MemberChanged| {
        let is_ok = !dry_run || reply.safe;
        let answer = CommandOutput::new(TextOutput::plain(&reply.summary), reply);
        answer.with_warning(warning.map(str::to_owned)).fail_unless(is_ok)
    })
    .if_exists(if_exists)
}
