//! `member`: invites, promotes and removes members, and moves the leader.

pub(crate) mod agents;
pub(crate) mod credentials;
pub(crate) mod flags;
pub(crate) mod placement;

use common::ops::admin::{OfMember, Seats, TransferLeader};
use common::ops::agents::AgentInvite;
use common::ops::cluster::{MemberChanged, Settings, Transferred};
use common::ops::request::Request;
use common::ops::trust::Invite;
use common::time::millis;

use crate::cmd::cluster::member::flags::{MemberChangeArgs, MemberCommand};
use crate::cmd::cluster::status;
use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::error::CliError;

pub(crate) fn member(member: MemberCommand) -> Result<PreparedRequest, CliError> {
    let change = |request: fn(OfMember) -> Request, change: MemberChangeArgs| {
        let MemberChangeArgs { member, dry_run, if_exists } = change;
        PreparedRequest::new(request(OfMember { member, dry_run }), move |reply: MemberChanged| {
            let is_ok = !dry_run || reply.safe;
            CommandOutput::new(TextOutput::plain(&reply.summary), reply).fail_unless(is_ok)
        })
        .if_exists(if_exists)
    };
    Ok(match member {
        MemberCommand::Invite { name, uses, ttl, observer, agent: None } => {
            let invite = Invite { name, uses, ttl_ms: millis(ttl), observer, ..Invite::new() };
            credentials::invite(Request::MemberInvite(invite))
        }
        MemberCommand::Invite { name, uses, ttl, agent: Some(role), .. } => {
            let mut invite = AgentInvite::new(role);
            (invite.name, invite.uses, invite.ttl_ms) = (name, uses, millis(ttl));
            credentials::invite(Request::AgentInvite(invite))
        }
        MemberCommand::Agents => return Err(CliError::usage("agents is not allowed in a batch")),
        MemberCommand::Revoke { name, if_exists } => agents::revoke(name).if_exists(if_exists),
        MemberCommand::Seats { seats } => {
            let to_output =
                |reply: Settings| CommandOutput::new(TextOutput::plain(reply.seats), reply);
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
        MemberCommand::Remove(it) => change(Request::MemberRemove, it),
        MemberCommand::Promote(it) => change(Request::MemberPromote, it),
        MemberCommand::Prune { down_for, dry_run } => placement::prune(down_for, dry_run),
        MemberCommand::Swap { .. } => {
            return Err(CliError::usage("swap is not allowed in a batch"));
        }
        MemberCommand::LeaderZone { zone, clear } => placement::leader_zone(zone, clear),
        MemberCommand::Transfer { member } => {
            let to_output =
                |reply: Transferred| CommandOutput::new(TextOutput::plain(&reply.leader), reply);
            PreparedRequest::new(Request::TransferLeader(TransferLeader { member }), to_output)
        }
    })
}
