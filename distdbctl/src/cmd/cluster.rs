//! Commands for the cluster or a node: `member`, `mode`, `explain`, `sync`, `wait`, `live`, `ready`
//! and `health`.

pub(crate) mod flags;

use std::time::Duration;

use common::identity::NodeName;
use common::modes::{Resolver, Rule};
use common::ops::admin::{self, ModeSet, OfMember, Seats, TransferLeader};
use common::ops::agents::AgentInvite;
use common::ops::cluster::{self, MemberChanged, Modes, Settings, Transferred};
use common::ops::condition::Condition;
use common::ops::failure::ErrorCode;
use common::ops::reply::{Get, Synced, Waited};
use common::ops::request::Request;
use common::ops::status::{Check, Health};
use common::ops::trust::Invite;
use common::time::millis;

use crate::cmd::ask::Ask;
use crate::cmd::cluster::flags::{Change, Explain, Member, Mode, Sync, Wait};
use crate::cmd::{agents, placement, status, trust};
use crate::term::answer::{Answer, CommandOutput, Text};
use crate::term::arguments;
use crate::term::client::Client;
use crate::term::problem::{CliError, Code, OwnCode};

pub(super) fn member(member: Member) -> Result<Ask, CliError> {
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
            trust::invite(Request::MemberInvite(invite))
        }
        Member::Invite { name, uses, ttl, agent: Some(role), .. } => {
            let mut invite = AgentInvite::new(role);
            (invite.name, invite.uses, invite.ttl_ms) = (name, uses, millis(ttl));
            trust::invite(Request::AgentInvite(invite))
        }
        Member::Agents => return Err(CliError::usage("agents is not allowed in a batch")),
        Member::Revoke { name, if_exists } => agents::revoke(name).if_exists(if_exists),
        Member::Seats { seats } => {
            let see = |reply: Settings| CommandOutput::new(Text::plain(reply.seats), reply);
            Ask::new(Request::MemberSeats(Seats { seats: seats.map(Into::into) }), see)
        }
        Member::Invitations => trust::invitations(),
        Member::Withdraw { invitation, if_exists } => {
            trust::withdraw(&invitation)?.if_exists(if_exists)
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

pub(super) fn finalize() -> Ask {
    Ask::new(Request::UpgradeFinalize, |reply: Settings| {
        let when = if reply.changed { "now" } else { "already" };
        let history = "history, with any deleted secrets, is now kept for up to 30 days, unless \
                       distdbd has --history-age; see distdbctl help security";
        let warning = (reply.changed && reply.version >= 3).then(|| history.to_owned());
        CommandOutput::new(
            Text::plain(format!("the cluster is {when} at version {}", reply.version)),
            reply,
        )
        .with_warning(warning)
    })
}

pub(super) fn mode(mode: Mode) -> Result<Ask, CliError> {
    let request = match mode {
        Mode::List => Request::Modes,
        Mode::Set { prefix, mode, resolver, dry_run } => {
            let rule = Rule::new(mode.into(), resolver.map(Into::into));
            let rule =
                rule.ok_or_else(|| CliError::usage("--resolver applies only to causal mode"))?;
            Request::ModeSet(ModeSet { dry_run, ..ModeSet::new(arguments::prefix(&prefix)?, rule) })
        }
    };
    Ok(Ask::new(request, |reply: Modes| {
        let rows = reply.modes.iter().map(|row| {
            let resolver = row.resolver.map_or("-", Resolver::as_str);
            vec![row.prefix.clone(), row.mode.as_str().to_owned(), resolver.to_owned()]
        });
        CommandOutput::new(Text::Table(&["prefix", "mode", "resolver"], rows.collect()), reply)
    }))
}

pub(super) fn explain(explain: &Explain) -> Result<Ask, CliError> {
    let key = explain.key.as_deref().map(arguments::key).transpose()?;
    let purpose = explain.purpose.map(Into::into);
    let see = |reply: cluster::Explain| {
        let is_well = reply.ok;
        CommandOutput::new(Text::Prose(screen(&reply)), reply).if_well(is_well)
    };
    Ok(Ask::new(Request::Explain(admin::Explain { key, purpose }), see))
}

/// The verdict, what it follows from, and what to do, on one screen.
fn screen(reply: &cluster::Explain) -> String {
    let width = reply.facts.iter().map(|fact| fact.what.chars().count()).max().unwrap_or(0);
    let mut lines = vec![reply.verdict.clone()];
    lines.extend(reply.facts.iter().map(|fact| {
        let mark = if fact.ok { "ok" } else { "!!" };
        format!("  {mark}  {:width$}  {}", fact.what, fact.is)
    }));
    lines.extend(reply.next.as_ref().map(|next| format!("next: {next}")));
    lines.join("\n")
}

pub(super) fn health(backup_within: Option<Duration>) -> Ask {
    Ask::new(Request::Health, move |mut health: Health| {
        let age = health.backup_age_ms.map(Duration::from_millis);
        if backup_within.is_some_and(|within| age.is_none_or(|age| age > within)) {
            (health.ok, health.reason) = (false, format!("no recent backup; {}", health.reason));
        }
        let is_well = health.ok;
        CommandOutput::new(Text::plain(&health.reason), health).if_well(is_well)
    })
}

/// `live` and `ready`.
pub(super) fn check(request: Request) -> Ask {
    Ask::new(request, |check: Check| {
        let is_well = check.ok;
        CommandOutput::new(Text::plain(&check.reason), check).if_well(is_well)
    })
}

pub(super) fn sync(sync: &Sync) -> Result<Ask, CliError> {
    let prefix = sync.prefix.as_deref().map(arguments::prefix).transpose()?;
    let request = Request::Sync(admin::Sync { prefix, dry_run: sync.dry_run });
    Ok(Ask::new(request, |reply: Synced| reply))
}

/// How many keys have changed; of a dry run, which would.
impl Answer for Synced {
    fn text(&self) -> Result<Text, CliError> {
        Ok(match &self.differing {
            Some(keys) => Text::Cells(keys.iter().map(|key| vec![key.as_str().into()]).collect()),
            None => Text::plain(self.changed),
        })
    }

    fn note(&self, is_verbose: bool) -> Option<String> {
        let from: Vec<_> = self.from.iter().map(NodeName::as_str).collect();
        let done = if self.differing.is_some() { "compared with" } else { "merged" };
        is_verbose.then(|| format!("{done} the state of {}", from.join(", ")))
    }
}

pub(super) fn wait(wait: &Wait) -> Result<Ask, CliError> {
    let condition: Result<Condition, _> = wait.words.join(" ").parse();
    let condition = condition.map_err(|error| CliError::usage(error.to_string()))?;
    let see = |reply: Waited| CommandOutput::new(Text::plain(&reply.became), reply);
    Ok(Ask::new(Request::Wait(condition), see).explaining(in_vain))
}

/// For `wait`, a timeout is the answer; it does not mean that the node is unavailable.
fn in_vain(problem: CliError) -> CliError {
    match problem.code {
        Code::Node(ErrorCode::Timeout) => {
            CliError { code: Code::Own(OwnCode::WaitedInVain), ..problem }
        }
        Code::Node(_) | Code::Own(_) => problem,
    }
}

/// Lets the node catch up with the session before waiting for a key: a node that is behind may
/// still have a deleted one.
pub(super) fn catch_up(client: &mut Client, request: &Request) -> Result<(), CliError> {
    if let Request::Wait(Condition::Key(key)) = request
        && client.has_session()
    {
        let _: Get = client.ask(&Request::get(key.clone(), None))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_stand_below_each_other() {
        let fact =
            |what: &str, is: &str, ok| cluster::Fact { what: what.into(), is: is.into(), ok };
        let screen = screen(&cluster::Explain {
            ok: false,
            verdict: "writes don't work: no quorum".into(),
            facts: vec![fact("leader", "none", false), fact("peer node2", "up", true)],
            next: Some("start node3".into()),
        });
        assert_eq!(
            screen,
            "writes don't work: no quorum\n  !!  leader      none\n  ok  peer node2  up\n\
             next: start node3"
        );
    }
}
