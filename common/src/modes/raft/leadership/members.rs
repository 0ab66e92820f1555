//! Validates the requests that only the leader executes: changes of the membership, the leader and
//! the cluster's settings. Nothing is changed here.
//!
//! Nodes of two consecutive versions can run side by side. The newer nodes use nothing that the
//! older ones don't know, until an operator raises the cluster version. That requires all members.

mod placement;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::cluster::{MemberChanged, Settings};
use distdb_protocol::ops::failure::{ErrorCode, Failure, disk_full};
use distdb_protocol::ops::request::{Request, unknown};
use distdb_protocol::ops::served::LeaderOp;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;

use crate::consensus::configuration::{Change, Configuration, Member, SEATS_MAX};
use crate::consensus::{NotNow, Raft};
use crate::modes::raft::failures::already_voter;
use crate::modes::raft::message::Answered;
use crate::modes::raft::replica::Replica;

/// A learner that is more than this many log entries behind is not promoted to voter, even on
/// request. It could not help to commit anything until it has caught up (M6).
const PROMOTE_LAG_MAX: u64 = 1_000;

/// What the leader has to do for an administrative request that passed validation.
pub(super) enum MembershipChangePlan {
    /// Nothing has to change, so the leader only sends this answer.
    Answer(Answered),
    /// The leader proposes this configuration, and gives the answer once that is committed.
    Configure(Configuration, Answered),
    /// The leader must first test this proposed configuration. It appends an empty log entry, which
    /// a majority of the new voters must store. Then it validates the membership change again.
    Try(Configuration),
    /// The leader transfers leadership to this member; with `None`, to any suitable voter.
    Transfer(Option<NodeId>),
    /// The request would remove the leader itself. So the leader first transfers its leadership,
    /// and the next leader executes the request.
    Leave,
}

/// Validates an administrative request, such as a membership change, and decides what the leader
/// has to do for it.
///
/// `trial` is `None` at first. The result may then be [`MembershipChangePlan::Try`]: test that the
/// new voters can store an empty log entry. After that test, the leader calls this again with the
/// entry's index as `trial`.
pub(super) fn plan(
    replica: &Replica,
    now: Time,
    request: &Request,
    trial: Option<Index>,
) -> Result<MembershipChangePlan, Failure> {
    request.check_version(replica.raft().configuration().version())?;
    match LeaderOp::of(request).ok_or_else(|| unknown(request.name()))? {
        LeaderOp::MemberRemove(args) => {
            change_member(replica, now, Change::Remove, &args.member, args.dry_run, trial)
        }
        LeaderOp::MemberPromote(args) => {
            change_member(replica, now, Change::Promote, &args.member, args.dry_run, trial)
        }
        LeaderOp::TransferLeader(args) => transfer(replica, now, args.member.as_deref()),
        LeaderOp::MemberSeats(args) => {
            change_settings(replica, now, &next_seats(replica, args.seats)?)
        }
        LeaderOp::MemberPrune(args) => placement::prune(replica, now, args),
        LeaderOp::MemberSwap(args) => placement::swap(replica, now, args, trial),
        LeaderOp::LeaderZone(args) => placement::prefer_zone(replica, now, args),
        LeaderOp::UpgradeFinalize => {
            change_settings(replica, now, &Change::Version(replica.upgrade().target()?))
        }
    }
}

impl From<NotNow> for Failure {
    fn from(why: NotNow) -> Self {
        match why {
            NotNow::Follower => Self::new(ErrorCode::NoLeader, "this node is not the leader"),
            NotNow::NothingCommitted => {
                let message = "the leader has not committed anything yet";
                Self::new(ErrorCode::NotReady, message).retry_after_ms(100)
            }
            NotNow::OldVersion => {
                let message = "the leader has yet to raise the cluster's old version";
                Self::new(ErrorCode::NotReady, message).retry_after_ms(100)
            }
            NotNow::OtherChange => {
                let message = "another membership change is still in progress";
                Self::new(ErrorCode::Busy, message).retry_after_ms(100)
            }
        }
    }
}

fn change_member(
    replica: &Replica,
    now: Time,
    change: fn(NodeId) -> Change,
    member: &str,
    dry_run: bool,
    trial: Option<Index>,
) -> Result<MembershipChangePlan, Failure> {
    let node = find_member(replica, member)?;
    let change = change(node);
    let Some(next) = replica.raft().configuration().after(&change) else {
        return Err(already_voter(member));
    };
    if matches!(change, Change::Promote(_)) && next.voters().count() > next.seats() {
        let message =
            format!("the cluster already has its configured number of voters ({})", next.seats());
        let failure = Failure::new(ErrorCode::ConditionFailed, message);
        return Err(failure.with_hint("raise that number with distdbctl member seats"));
    }
    let change_report = quorum_report(replica, now, node, &next, trial);
    if !change_report.safe && replica.raft().is_yet_to_hear(now) {
        let message = "the leader was just elected and has not heard from all voters yet";
        return Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(100));
    }
    let needs_trial = trial.is_none()
        && change_report.safe
        && change_report.voters_before != change_report.voters_after
        && replica.raft().check_reserves(now, &next).is_ok();
    if dry_run {
        return Ok(if needs_trial {
            MembershipChangePlan::Try(next)
        } else {
            MembershipChangePlan::Answer(Answered::Member(change_report))
        });
    }
    match replica.raft().check_change() {
        // The raise of an old cluster version may be waiting for this member.
        Err(NotNow::OldVersion) if matches!(change, Change::Remove(_)) => {}
        checked => checked?,
    }
    check_reserves(replica, now, &next)?;
    if !change_report.safe {
        return Err(Failure::new(
            ErrorCode::NoQuorum,
            format!("refused: {}", change_report.summary),
        ));
    }
    if matches!(change, Change::Promote(_)) {
        check_lag(replica, node, member)?;
    }
    if needs_trial {
        return Ok(MembershipChangePlan::Try(next));
    }
    if node == replica.config().node {
        // A leader does not remove itself, because that would leave the cluster leaderless (pitfall
        // M5 in `spec/PROPERTIES.md`). It transfers leadership, and the new leader gets the
        // request.
        return Ok(MembershipChangePlan::Leave);
    }
    Ok(MembershipChangePlan::Configure(
        next,
        Answered::Member(MemberChanged { changed: true, ..change_report }),
    ))
}

fn transfer(
    replica: &Replica,
    now: Time,
    member: Option<&str>,
) -> Result<MembershipChangePlan, Failure> {
    let target = member.map(|member| find_member(replica, member)).transpose()?;
    if target == Some(replica.config().node) {
        return Ok(MembershipChangePlan::Answer(Answered::Transferred(
            replica.config().name.clone(),
        )));
    }
    if target.is_some_and(|target| !replica.raft().configuration().is_voter(target)) {
        return Err(Failure::bad_request("only a voter can become leader"));
    }
    check_reserves(replica, now, replica.raft().configuration())?;
    if let Some((node, member)) = target.zip(member) {
        check_progress(replica, node, member, "the leader")?;
    }
    Ok(MembershipChangePlan::Transfer(target))
}

fn change_settings(
    replica: &Replica,
    now: Time,
    change: &Change,
) -> Result<MembershipChangePlan, Failure> {
    replica.raft().check_change()?;
    let current = replica.raft().configuration();
    let Some(next) = current.after(change) else {
        return Ok(MembershipChangePlan::Answer(settings(current, false)));
    };
    check_reserves(replica, now, &next)?;
    let answer = settings(&next, true);
    Ok(MembershipChangePlan::Configure(next, answer))
}

fn next_seats(replica: &Replica, seats: Option<usize>) -> Result<Change, Failure> {
    let seats = seats.unwrap_or(replica.raft().configuration().seats());
    let wrong = || Failure::bad_request(format!("field `seats`: expected 1 to {SEATS_MAX}"));
    (1..=SEATS_MAX).contains(&seats).then_some(Change::Seats(seats)).ok_or_else(wrong)
}

/// Checks that the disks can store a membership change or a leadership transfer. Full disks keep a
/// reserve for these, but it can run out.
fn check_reserves(replica: &Replica, now: Time, voters: &Configuration) -> Result<(), Failure> {
    let checked = replica.raft().check_reserves(now, voters);
    checked.map_err(|message| disk_full(message, replica.raft().full_for(now)))
}

fn find_member(replica: &Replica, member: &str) -> Result<NodeId, Failure> {
    let is_match = |(node, known): &(NodeId, &Member)| {
        known.name.as_str() == member || node.to_string() == member
    };
    let found = replica.raft().configuration().members().find(is_match).map(|(node, _)| node);
    found.ok_or_else(|| {
        Failure::new(ErrorCode::NotFound, format!("no member is named {member:?}"))
            .with_hint("see distdbctl member list")
    })
}

fn check_lag(replica: &Replica, node: NodeId, member: &str) -> Result<(), Failure> {
    let lag = replica.raft().lag_of(node).unwrap_or(0);
    if lag <= PROMOTE_LAG_MAX {
        return check_progress(replica, node, member, "a voter");
    }
    let message =
        format!("{member} is {lag} entries behind; it can become a voter once it has caught up");
    Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(1_000))
}

/// Fails if the member `node` is connected, but stalled or still catching up with the log. `role`
/// names the member's intended role in the error message: "a voter" or "the leader".
fn check_progress(
    replica: &Replica,
    node: NodeId,
    member: &str,
    role: &str,
) -> Result<(), Failure> {
    let is_overdue = replica.raft().is_overdue(replica.now(), node);
    let least = if is_overdue { MemberProgress::CatchingUp } else { MemberProgress::CaughtUp };
    match replica.raft().progress_of(node).max(least) {
        MemberProgress::CaughtUp | MemberProgress::Down => Ok(()),
        progress @ (MemberProgress::CatchingUp | MemberProgress::Stalled) => {
            let is = progress.in_words();
            let message = format!("{member} is {is}; it can become {role} once it has caught up");
            Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(200))
        }
    }
}

/// Returns why a reachable voter could not help to commit writes, as a phrase such as "is stalled".
/// Returns `None` if it could.
///
/// `trial` is the index of an empty log entry that tests the voters, if one was appended. A voter
/// that has not stored that entry counts as too slow.
pub(super) fn voter_obstacle(
    raft: &Raft,
    now: Time,
    voter: NodeId,
    trial: Option<Index>,
) -> Option<&'static str> {
    let progress = raft.progress_of(voter);
    if progress == MemberProgress::Stalled {
        Some("is stalled")
    } else if !raft.can_store(voter) && raft.check_disks(now).is_ok() {
        // Report this voter's full disk only if the cluster as a whole can still write. Suppose the
        // leader or a majority is out of space. Removing a member may then be the fix, so full
        // disks must not block membership changes.
        Some("has a full disk")
    } else if trial.is_none_or(|entry| raft.has_stored(voter, entry)) {
        None
    } else if progress == MemberProgress::CatchingUp {
        Some("is catching up")
    } else {
        Some("did not store a trial entry in time")
    }
}

/// Reports how changing to the configuration `next` affects the quorum, and whether writes could
/// still be committed.
fn quorum_report(
    replica: &Replica,
    now: Time,
    node: NodeId,
    next: &Configuration,
    trial: Option<Index>,
) -> MemberChanged {
    let before = replica.raft().configuration();
    let voters_before = before.voters().count();
    let voters_after = next.voters().count();
    let quorum_after = next.majority();
    let reachable =
        || next.members().filter(|(id, member)| member.votes && replica.raft().is_heard(now, *id));
    let reachable_after = reachable().count();
    let defects = reachable().filter_map(|(id, member)| {
        Some(format!("{} {}; ", member.name, voter_obstacle(replica.raft(), now, id, trial)?))
    });
    let defects: Vec<_> = defects.collect();
    let safe = voters_after > 0 && reachable_after - defects.len() >= quorum_after;
    let member = before.get(node).expect("it was found there").name.clone();
    let then =
        if safe { "writes go on".to_owned() } else { defects.concat() + "writes would stop" };
    let summary = format!(
        "{member}: voters {voters_before} -> {voters_after}, quorum {} -> {quorum_after}, \
             {reachable_after} of the {voters_after} reachable; {then}",
        before.majority()
    );
    MemberChanged {
        member,
        changed: false,
        voters_before,
        voters_after,
        quorum_after,
        reachable_after,
        safe,
        summary,
    }
}

fn settings(of: &Configuration, changed: bool) -> Answered {
    let seats = of.seats();
    let voters = of.voters().count();
    let version = of.version();
    Answered::Settings(Settings { seats, voters, version, changed })
}
