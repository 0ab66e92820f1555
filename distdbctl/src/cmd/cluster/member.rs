//! `member`: invites, promotes and removes members, and moves the leader.

pub(crate) mod agents;
pub(crate) mod credentials;
pub(crate) mod flags;
pub(crate) mod placement;

use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::admin::{OfMember, RemoveMember, Seats};
use distdb_protocol::ops::agents::AgentInvite;
use distdb_protocol::ops::cluster::{MemberChanged, Settings};
use distdb_protocol::ops::forming::{SecretList, Secrets};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{MemberStatus, Members, PeerState, Status};
use distdb_protocol::ops::trust::Invite;
use distdb_protocol::time::millis;
use serde::de::DeserializeOwned;

use crate::cmd::cluster::member::flags::{MemberChangeArgs, MemberCommand, MemberRemoveArgs};
use crate::cmd::cluster::status;
use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::{CliNodeClient, Deadline};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

/// The timeout for the extra requests with which `member` commands decide whether to print a
/// warning. It is long enough for a leader election. After a timeout, the command runs without the
/// warning.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

const CONTACT_POLL_INTERVAL: Duration = Duration::from_millis(20);

const SECRET_WARNING: &str = "if the removed machine had the cluster's secret, it still knows it, \
    and can join again; to rotate it, run distdbctl secret add NEW and distdbctl secret remove \
    OLD (distdbctl help rotate has all steps)";

const TWO_SEATS_WARNING: &str =
    "two voters tolerate no failure: the cluster stops if either does; use 3 or 5";

const TWO_LEFT_WARNING: &str = "until a third member votes, the cluster tolerates no failure";

pub(crate) fn member(member: MemberCommand) -> Result<PreparedRequest, CliError> {
    Ok(match member {
        MemberCommand::Invite { name, uses, ttl, observer, agent: None } => {
            let ttl_ms = millis(ttl);
            let invite =
                Invite { name, uses: uses.unwrap_or(1), ttl_ms, observer, ..Invite::new() };
            let prepared = credentials::invite(Request::MemberInvite(invite))?;
            if uses.is_some() {
                prepared.checking(credentials::check_counts_uses)
            } else {
                prepared
            }
        }
        MemberCommand::Invite { name, uses, ttl, agent: Some(role), .. } => {
            let mut invite = AgentInvite::new(role);
            invite.name = name;
            invite.uses = uses.unwrap_or(1);
            invite.ttl_ms = millis(ttl);
            credentials::invite(Request::AgentInvite(invite))?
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
        MemberCommand::Remove(args) => prepare_removal(args, Vec::new()),
        MemberCommand::Promote(args) => change(
            |member, dry_run| Request::MemberPromote(OfMember { member, dry_run }),
            args,
            Vec::new(),
        ),
        MemberCommand::Prune { down_for, dry_run } => placement::prune(down_for, dry_run, false),
        MemberCommand::Swap { .. } => {
            return Err(CliError::usage("swap is not allowed in a batch"));
        }
        MemberCommand::LeaderZone { zone, clear } => placement::leader_zone(zone, clear),
        MemberCommand::Transfer { member } => placement::prepare_transfer(member, None),
    })
}

/// Runs `member remove`. It queries the node for possible warnings before the removal, because the
/// node that it is connected to may be the one that is removed.
pub(crate) fn remove(
    client: &mut CliNodeClient,
    args: MemberRemoveArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut warnings = Vec::new();
    let MemberChangeArgs { member, dry_run, .. } = &args.change;
    if args.force && has_causal_keys(client) && is_down(client, member) {
        warnings.push(unsent_warning(member));
    }
    if !args.force && has_causal_keys(client) {
        await_contact(client, member);
    }
    let listed = look_up::<SecretList>(client, &Request::Secrets(Secrets::new()));
    if !dry_run && listed.is_some_and(|reply| !reply.secrets.is_empty()) {
        warnings.push(SECRET_WARNING.to_owned());
    }
    prepare_removal(args, warnings).run(client, output)
}

pub(crate) fn prune(
    client: &mut CliNodeClient,
    down_for: Duration,
    dry_run: bool,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    placement::prune(down_for, dry_run, has_causal_keys(client)).run(client, output)
}

/// Sends a request whose answer is needed only for a warning. Returns `None` on any error.
fn look_up<R: DeserializeOwned>(client: &mut CliNodeClient, request: &Request) -> Option<R> {
    let deadline = Deadline::after(LOOKUP_TIMEOUT.min(client.timeout() / 2));
    client.call_until::<R>(request, deadline).ok()?.result
}

fn has_causal_keys(client: &mut CliNodeClient) -> bool {
    let status = look_up::<Status>(client, &Request::Status);
    status.is_some_and(|status| status.modes.iter().any(|row| row.mode == Mode::Causal))
}

/// Waits until the node hears from `member` again, or considers it down. A member that has just
/// been cut off still counts as connected, although it may hold writes that it has never reported.
fn await_contact(client: &mut CliNodeClient, member: &str) {
    let begun = Instant::now();
    let is_named = |listed: &&MemberStatus| listed.id.to_string() == member;
    let members = look_up::<Members>(client, &Request::Members).map(|reply| reply.members);
    let name =
        members.iter().flatten().find(is_named).map_or(member, |listed| listed.name.as_str());
    while begun.elapsed() < client.timeout() {
        let waited_ms = millis(begun.elapsed());
        let peers =
            look_up::<Status>(client, &Request::Status).into_iter().flat_map(|status| status.peers);
        let mut silent =
            peers.filter(|peer| peer.last_contact_ms.is_some_and(|ms| ms >= waited_ms));
        if !silent.any(|peer| peer.name.as_str() == name && peer.state != PeerState::Down) {
            return;
        }
        thread::sleep(CONTACT_POLL_INTERVAL);
    }
}

fn is_down(client: &mut CliNodeClient, member: &str) -> bool {
    let members = look_up::<Members>(client, &Request::Members).into_iter();
    let mut down =
        members.flat_map(|reply| reply.members).filter(|listed| listed.state == PeerState::Down);
    down.any(|listed| listed.name.as_str() == member || listed.id.to_string() == member)
}

fn unsent_warning(members: &str) -> String {
    format!(
        "a member that is down may have unsent causal writes, which its removal discards; to \
         export them, keep the data directory of {members} (see distdbctl help recover)"
    )
}

fn prepare_removal(args: MemberRemoveArgs, warnings: Vec<String>) -> PreparedRequest {
    let force = args.force;
    let request = |member, dry_run| Request::MemberRemove(RemoveMember { member, dry_run, force });
    change(request, args.change, warnings)
}

fn change(
    request: impl FnOnce(String, bool) -> Request,
    MemberChangeArgs { member, dry_run, if_exists }: MemberChangeArgs,
    warnings: Vec<String>,
) -> PreparedRequest {
    PreparedRequest::new(request(member, dry_run), move |reply: MemberChanged| {
        let is_ok = !dry_run || reply.safe;
        let leaves_two = reply.changed && reply.voters_before > 2 && reply.voters_after == 2;
        let warnings =
            warnings.iter().map(String::as_str).chain(leaves_two.then_some(TWO_LEFT_WARNING));
        let warning = Some(Vec::from_iter(warnings).join("; ")).filter(|text| !text.is_empty());
        let answer = CommandOutput::new(TextOutput::plain(&reply.summary), reply);
        answer.with_warning(warning).fail_unless(is_ok)
    })
    .if_exists(if_exists)
}
