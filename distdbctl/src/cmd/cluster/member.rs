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

use crate::cmd::cluster::member::flags::{Change, Member};
use crate::cmd::cluster::status;
use crate::support::single_request::Ask;
use crate::term::answer::{CommandOutput, Text};
use crate::term::error::CliError;

pub(crate) fn member(member: Member) -> Result<Ask, CliError> {
    let change = |request: fn(OfMember) -> Request, change: Change| {
        let Change { member, dry_run, if_exists } = change;
        Ask::new(request(OfMember { member, dry_run }), move |reply: MemberChanged| {
            let is_well = !dry_run || reply.safe;
            CommandOutput::new(Text::plain(&reply.summary), reply).if_well(is_well)
        })
        .if_exists(if_exists)
    };
    Ok(match member {
        Member::Invite { name, uses, ttl, observer, agent: None } => {
            let invite = Invite { name, uses, ttl_ms: millis(ttl), observer, ..Invite::new() };
            credentials::invite(Request::MemberInvite(invite))
        }
        Member::Invite { name, uses, ttl, agent: Some(role), .. } => {
            let mut invite = AgentInvite::new(role);
            (invite.name, invite.uses, invite.ttl_ms) = (name, uses, millis(ttl));
            credentials::invite(Request::AgentInvite(invite))
        }
        Member::Agents => return Err(CliError::usage("agents is not allowed in a batch")),
        Member::Revoke { name, if_exists } => agents::revoke(name).if_exists(if_exists),
        Member::Seats { seats } => {
            let see = |reply: Settings| CommandOutput::new(Text::plain(reply.seats), reply);
            Ask::new(Request::MemberSeats(Seats { seats: seats.map(Into::into) }), see)
        }
        Member::Invitations => credentials::invitations(),
        Member::Withdraw { invitation, if_exists } => {
            credentials::withdraw(&invitation)?.if_exists(if_exists)
        }
        Member::RotateKey { .. } => {
            return Err(CliError::usage("rotate-key is not allowed in a batch"));
        }
        Member::List => status::members(),
        Member::Remove(it) => change(Request::MemberRemove, it),
        Member::Promote(it) => change(Request::MemberPromote, it),
        Member::Prune { down_for, dry_run } => placement::prune(down_for, dry_run),
        Member::Swap { .. } => return Err(CliError::usage("swap is not allowed in a batch")),
        Member::LeaderZone { zone, clear } => placement::leader_zone(zone, clear),
        Member::Transfer { member } => {
            let see = |reply: Transferred| CommandOutput::new(Text::plain(&reply.leader), reply);
            Ask::new(Request::TransferLeader(TransferLeader { member }), see)
        }
    })
}
