//! Validates `member_prune`, `member_swap` and `leader_zone`. Nothing is changed here.

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::cluster::MemberChanged;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::placement::{LeaderZone, PreferredZone, Prune, Pruned, Swap};
use distdb_protocol::term::Index;
use distdb_protocol::time::{Time, millis};

use crate::consensus::configuration::{Change, Configuration};
use crate::modes::raft::failures::already_voter;
use crate::modes::raft::leadership::members::{
    MembershipChangePlan, check_lag, check_reserves, find_member, quorum_report,
};
use crate::modes::raft::message::Answered;
use crate::modes::raft::replica::Replica;

pub(super) fn prune(
    replica: &Replica,
    now: Time,
    prune: &Prune,
) -> Result<MembershipChangePlan, Failure> {
    let raft = replica.raft();
    let members = replica.raft().configuration();
    raft.check_change()?;
    let is_due = |node: &NodeId| millis(raft.down_for(*node)) >= prune.down_for_ms;
    let due: Vec<_> = raft.absent_non_voters().filter(is_due).collect();
    if due.iter().any(|node| raft.may_be_arriving(*node)) {
        return Err(not_ready("some members have had no time yet to connect to the leader"));
    }
    let mut names: Vec<_> =
        due.iter().filter_map(|node| Some(members.get(*node)?.name.clone())).collect();
    names.sort();
    if prune.dry_run || due.is_empty() {
        return Ok(MembershipChangePlan::Answer(Answered::Pruned(Pruned::from_fields(
            names, false,
        ))));
    }
    let next = members.without_non_voters(&due);
    check_reserves(replica, now, &next)?;
    Ok(MembershipChangePlan::Configure(next, Answered::Pruned(Pruned::from_fields(names, true))))
}

pub(super) fn prefer_zone(
    replica: &Replica,
    now: Time,
    args: &LeaderZone,
) -> Result<MembershipChangePlan, Failure> {
    replica.raft().check_change()?;
    let members = replica.raft().configuration();
    let zone = args.zone.as_deref().or(members.leader_zone()).filter(|zone| !zone.is_empty());
    let answer =
        |changed| Answered::LeaderZone(PreferredZone::from_fields(zone.map(Into::into), changed));
    if zone == members.leader_zone() {
        return Ok(MembershipChangePlan::Answer(answer(false)));
    }
    let next = members.with_leader_zone(zone);
    if let Some(zone) = zone
        && !next
            .members()
            .any(|(node, _)| !next.is_permanent_observer(node) && next.is_in_leader_zone(node))
    {
        let message = format!("no member that may vote is in the zone {zone}");
        return Err(Failure::new(ErrorCode::NotFound, message).with_hint("see distdbctl members"));
    }
    check_reserves(replica, now, &next)?;
    Ok(MembershipChangePlan::Configure(next, answer(true)))
}

/// Plans a `member_swap` request, which makes a voter and an observer (a non-voting member) trade
/// roles. This takes two configuration entries. The first promotes the observer, and names the
/// voter to demote. The second demotes that voter, even if the leader has changed in between.
pub(super) fn swap(
    replica: &Replica,
    now: Time,
    swap: &Swap,
    trial: Option<Index>,
) -> Result<MembershipChangePlan, Failure> {
    let raft = replica.raft();
    let members = replica.raft().configuration();
    let old = find_member(replica, &swap.voter)?;
    let new = find_member(replica, &swap.observer)?;
    raft.check_change()?;
    if members.voters().count() > members.seats() {
        return Err(not_ready("a voter is about to be demoted"));
    }
    let Swap { voter, observer, dry_run, .. } = swap;
    let Some(both) = members.after(&Change::Promote(new)) else {
        if members.is_voter(old) {
            return Err(already_voter(observer));
        }
        let summary = format!("{observer} already votes, and {voter} does not");
        let change_report =
            MemberChanged { summary, ..quorum_report(replica, now, new, members, None) };
        return Ok(MembershipChangePlan::Answer(Answered::Member(change_report)));
    };
    let after = both.after(&Change::Demote(old)).filter(|_| old != new);
    let after = after.ok_or_else(|| Failure::bad_request(format!("{voter} is not a voter")))?;
    check_swap(replica, now, swap, (old, new), &after)?;
    check_reserves(replica, now, &both)?;
    let Some(entry) = trial else { return Ok(MembershipChangePlan::Try(both)) };
    let [between, change_report] =
        [&both, &after].map(|next| quorum_report(replica, now, new, next, Some(entry)));
    let change_report = if between.safe { change_report } else { between };
    if *dry_run {
        return Ok(MembershipChangePlan::Answer(Answered::Member(change_report)));
    }
    if !change_report.safe {
        return Err(Failure::new(
            ErrorCode::NoQuorum,
            format!("refused: {}", change_report.summary),
        ));
    }
    let answer = Answered::Member(MemberChanged { changed: true, ..change_report });
    Ok(MembershipChangePlan::Configure(both.with_outgoing(old), answer))
}

/// Checks a request to swap a voter for an observer (a non-voting member). Fails if the observer is
/// not ready to vote, or if the leader's automatic choice of voters would undo the swap.
fn check_swap(
    replica: &Replica,
    now: Time,
    Swap { voter, observer, .. }: &Swap,
    (old, new): (NodeId, NodeId),
    after: &Configuration,
) -> Result<(), Failure> {
    let raft = replica.raft();
    let refused = |message: String| Failure::new(ErrorCode::ConditionFailed, message);
    if after.voters().count() < after.seats() {
        let message = format!("the cluster lacks voters, so {voter} would be promoted again");
        return Err(refused(message).with_hint("use distdbctl member promote"));
    }
    if !raft.is_connected(new) || raft.is_stopping(new) {
        return Err(refused(format!("{observer} is down or stopping")));
    }
    if raft.is_yet_to_hear(now) || !raft.is_heard(now, new) {
        return Err(not_ready("the leader has not heard from all of these members yet"));
    }
    check_lag(replica, new, observer)?;
    let zone = after.zone_of(old);
    if zone != after.zone_of(new) && raft.lacks_voter_in(now, after, zone) {
        let message = format!("the zone of {voter} would have too few voters, and get one back");
        return Err(refused(message).with_hint("choose an observer in the same zone"));
    }
    Ok(())
}

fn not_ready(message: &str) -> Failure {
    Failure::new(ErrorCode::NotReady, message).retry_after_ms(200)
}
