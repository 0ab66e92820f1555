//! `member invite`, `invitations`, `withdraw` and `rotate-key`.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use distdb_protocol::identity::{InvitationId, NodeName};
use distdb_protocol::invitation::token::Token;
use distdb_protocol::ops::agents::{InvitationList, ListedInvitation};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{MemberStatus, Members, PeerState};
use distdb_protocol::ops::trust::{Invited, RotateKey, Rotating, Withdraw, Withdrawn};

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::status::Status;

use crate::cmd::changed_field::AnswerWithChanged;
use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::CliNodeClient;
use crate::connect::interrupt;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, LocalErrorCode};
use crate::files::privacy::make_private;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput, or_dash};

/// How often `member rotate-key` checks whether the new TLS keys are in use. The switch to a new
/// key takes about two heartbeat intervals.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn invite(request: Request) -> Result<PreparedRequest, CliError> {
    make_private(io::stdout())?;
    Ok(PreparedRequest::new(request, |reply: Invited| {
        CommandOutput::new(TextOutput::plain(&reply.token), reply)
    }))
}

/// Fails in a cluster without a log, whose members can't agree on how often a token was used.
pub(super) fn check_counts_uses(client: &mut CliNodeClient) -> Result<(), CliError> {
    let status: Status = client.call(&Request::Status)?;
    if status.raft.is_some() || status.cluster.is_none() {
        return Ok(());
    }
    let message = "--uses has no effect in a cluster that was created in broadcast mode: a token \
                   admits any number of nodes";
    let hint = "omit --uses, give a short --ttl, and run distdbctl member withdraw after the join";
    Err(Failure::new(ErrorCode::ModeMismatch, message).with_hint(hint).into())
}

pub(crate) fn invitations() -> PreparedRequest {
    const COLUMNS: &[&str] = &["id", "name", "uses_left", "expires", "role"];
    PreparedRequest::new(Request::Invitations, |InvitationList { invitations, .. }| {
        // Omit the `role` column unless an agent is invited: older scripts expect four columns.
        let width = COLUMNS.len()
            - usize::from(invitations.iter().all(|invitation| invitation.role.is_none()));
        let rows = invitations.iter().map(|ListedInvitation { open, role, .. }| {
            let expires = UNIX_EPOCH + Duration::from_millis(open.expires_ms);
            let row = [
                open.invitation.to_string(),
                or_dash(open.name.as_ref()),
                or_dash(open.uses_left),
                humantime::format_rfc3339_seconds(expires).to_string(),
                or_dash(role.as_ref()),
            ];
            row[..width].to_vec()
        });
        CommandOutput::each(TextOutput::Table(&COLUMNS[..width], rows.collect()), invitations)
    })
}

pub(crate) fn withdraw(word: &str) -> Result<PreparedRequest, CliError> {
    let by_id = u64::from_str_radix(word, 16).map(InvitationId);
    let id = by_id.or_else(|_| word.parse().map(|token: Token| token.invitation));
    let wrong = "expected a whole token, or an id from distdbctl member invitations";
    let request = Request::MemberWithdraw(Withdraw::new(id.map_err(|_| CliError::usage(wrong))?));
    Ok(PreparedRequest::new(request, |reply: Withdrawn| {
        CommandOutput::new(TextOutput::NOTHING, reply)
    }))
}

/// Runs `member rotate-key`, and waits until the new TLS keys are in use. If any member is down, it
/// waits only until the member list shows the new keys as pending (`next_key`).
pub(crate) fn rotate_keys(
    client: &mut CliNodeClient,
    member: Option<String>,
    all: bool,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let (begun, absent) = if all {
        begin_all_rotations(client)?
    } else {
        (vec![client.call(&Request::MemberRotateKey(RotateKey { member }))?], Vec::new())
    };
    let has_new_key = |member: &MemberStatus, is_any_down: bool| {
        let is_announced = member.next_key.is_some() && is_any_down;
        begun.iter().any(|old| old.member == member.name && (old.key != member.key || is_announced))
    };
    let deadline = client.deadline();
    let (changed, down) = loop {
        let Members { mut members } = client.call(&Request::Members)?;
        // Determine the members that are down on every poll, not just once: a hung member is marked
        // as down only after a while.
        let down = members.iter().filter(|member| member.state == PeerState::Down);
        let down: Vec<_> = down.map(|member| member.name.clone()).collect();
        members.retain(|member| has_new_key(member, !down.is_empty()));
        let is_settled = |old: &Rotating| {
            members.iter().any(|member| old.member == member.name)
                || all && down.contains(&old.member)
        };
        if begun.iter().all(is_settled) {
            break (members, down);
        }
        if deadline.remaining().is_zero() || interrupt::pause(POLL_INTERVAL).is_err() {
            return Err(CliError::new(
                LocalErrorCode::WaitedInVain,
                "not all keys have changed yet",
            )
            .with_hint("see distdbctl members -o json, and the members' logs"));
        }
    };
    for name in &down {
        output.note(&format!(
            "{name} is down and keeps its old key; old keys stay valid until it is back or removed"
        ));
    }
    for name in absent.iter().filter(|name| !down.contains(name)) {
        output.note(&format!("{name} was down and keeps its old key; run the command again"));
    }
    let line = |member: &MemberStatus| {
        vec![
            member.name.as_str().into(),
            member.next_key.as_ref().unwrap_or(&member.key).as_str().into(),
        ]
    };
    let text = TextOutput::Cells(changed.iter().map(line).collect());
    let printed = CommandOutput::each(text, changed)
        .fail_unless(!all || down.is_empty() && absent.is_empty());
    output.answer(&AnswerWithChanged {
        changed: true,
        answer: Box::new(printed),
        stands_alone: false,
    })
}

/// Starts a key rotation on each member. Returns the started rotations, and the members that were
/// skipped because they are down.
fn begin_all_rotations(
    client: &mut CliNodeClient,
) -> Result<(Vec<Rotating>, Vec<NodeName>), CliError> {
    let Members { members } = client.call(&Request::Members)?;
    let mut begun = Vec::new();
    let mut absent = Vec::new();
    for MemberStatus { name, state, .. } in members {
        let request = Request::MemberRotateKey(RotateKey { member: Some(name.to_string()) });
        match (state != PeerState::Down).then(|| client.call(&request)) {
            Some(Ok(rotating)) => begun.push(rotating),
            // Fail only if the member is still up. If it has gone down since it was listed, the
            // next arm adds it to the skipped members.
            Some(Err(error)) if !is_down(client, &name)? => return Err(error),
            Some(Err(_)) | None => absent.push(name),
        }
    }
    Ok((begun, absent))
}

fn is_down(client: &mut CliNodeClient, name: &NodeName) -> Result<bool, CliError> {
    let Members { members } = client.call(&Request::Members)?;
    Ok(members.iter().any(|member| member.name == *name && member.state == PeerState::Down))
}
