//! Requests that only the leader does itself: changes of the members and of the leader.

use crate::identity::NodeId;
use crate::ops::admin::{OfMember, TransferLeader};
use crate::ops::cluster::MemberChanged;
use crate::ops::failure::{ErrorCode, Failure, disk_full};
use crate::ops::request::Request;
use crate::ops::rules::unknown;
use crate::ops::served::LeaderOp;
use crate::raft::configuration::{Change, Configuration, Member};
use crate::raft::{NotNow, Way};
use crate::raft_mode::apply::Origin;
use crate::raft_mode::forward::refused;
use crate::raft_mode::message::Answered;
use crate::raft_mode::{Effects, RaftMode};
use crate::time::Time;

/// A learner that lacks more entries than this is not promoted, not even on request: it could not
/// vote for anything until it has them (M6).
const PROMOTE_LAG_MAX: u64 = 1_000;

impl From<NotNow> for Failure {
    fn from(why: NotNow) -> Self {
        match why {
            NotNow::Follower => Self::new(ErrorCode::NoLeader, "this node is not the leader"),
            NotNow::NothingCommitted => {
                let message = "the leader has not committed anything yet";
                Self::new(ErrorCode::NotReady, message).retry_after_ms(100)
            }
            NotNow::OtherChange => {
                let message = "another membership change is still in progress";
                Self::new(ErrorCode::Busy, message).retry_after_ms(100)
            }
        }
    }
}

impl RaftMode {
    /// Handles a request that only the leader can do, for a client of any node.
    pub(super) fn do_lead(
        &mut self,
        now: Time,
        origin: Origin,
        request: Request,
        effects: &mut Effects,
    ) {
        let Some(op) = LeaderOp::of(&request) else {
            return self.respond(origin, refused(unknown(request.name())), Way::Early, effects);
        };
        let outcome = match op {
            LeaderOp::MemberRemove(it) => {
                self.change_member(now, origin, Change::Remove, it, effects)
            }
            LeaderOp::MemberPromote(it) => {
                self.change_member(now, origin, Change::Promote, it, effects)
            }
            LeaderOp::TransferLeader(TransferLeader { member }) => {
                self.transfer(now, origin, member.as_deref(), effects)
            }
            LeaderOp::MemberSeats(it) => self
                .next_seats(it.seats)
                .and_then(|it| self.change_settings(now, origin, &it, effects)),
            LeaderOp::UpgradeFinalize => {
                self.next_version().and_then(|it| self.change_settings(now, origin, &it, effects))
            }
        };
        match outcome {
            Ok(Some(answered)) => self.respond(origin, answered, Way::Late, effects),
            Ok(None) => {} // Answered when it is done.
            Err(failure) => self.respond(origin, refused(failure), Way::Early, effects),
        }
    }

    /// If this node leads: shuts out a node that the log does not have.
    pub(crate) fn expel(&mut self, now: Time, node: NodeId, effects: &mut Effects) {
        self.with_raft(effects, |raft, inner| raft.expel(now, node, inner));
    }

    fn change_member(
        &mut self,
        now: Time,
        origin: Origin,
        change: fn(NodeId) -> Change,
        OfMember { member, dry_run }: &OfMember,
        effects: &mut Effects,
    ) -> Result<Option<Answered>, Failure> {
        let node = self.member_called(member)?;
        let change = change(node);
        let Some(next) = self.raft.configuration().after(&change) else {
            return Err(Failure::bad_request(format!("{member} is already a voter")));
        };
        if matches!(change, Change::Promote(_)) && next.voters().count() > next.seats() {
            let message = format!("all {} seats are taken", next.seats());
            let failure = Failure::new(ErrorCode::ConditionFailed, message);
            return Err(failure.with_hint("add one with distdbctl member seats"));
        }
        let told = self.consequences(now, node, &next);
        if !told.safe && self.raft.is_yet_to_hear(now) {
            let message = "the leader was just elected and has not heard from all voters yet";
            return Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(100));
        }
        if *dry_run {
            return Ok(Some(Answered::Member(told)));
        }
        self.raft.check_change()?;
        self.check_reserves(now, &next)?;
        if !told.safe {
            return Err(Failure::new(ErrorCode::NoQuorum, format!("refused: {}", told.summary)));
        }
        if matches!(change, Change::Promote(_)) {
            self.check_lag(node, member)?;
        }
        if node == self.config.node {
            // "... a leader that is removed": it hands over first, and the new leader gets the
            // request (M5).
            self.hand_over(now, None, effects)?;
            return Ok(Some(Answered::NotLeader));
        }
        let entry =
            self.with_raft(effects, |raft, inner| raft.propose_configuration(now, next, inner));
        self.proposed.add(
            entry,
            origin,
            Some(Answered::Member(MemberChanged { changed: true, ..told })),
        );
        Ok(None)
    }

    /// Full disks still have room to remove a member or to move the leader, but not without end.
    pub(super) fn check_reserves(&self, now: Time, voters: &Configuration) -> Result<(), Failure> {
        let checked = self.raft.check_reserves(now, voters);
        checked.map_err(|message| disk_full(message, self.raft.full_for(now)))
    }

    pub(super) fn member_called(&self, member: &str) -> Result<NodeId, Failure> {
        let is_it = |(node, known): &(NodeId, &Member)| {
            known.name.as_str() == member || node.to_string() == member
        };
        let found = self.raft.configuration().members().find(is_it).map(|(node, _)| node);
        found.ok_or_else(|| {
            Failure::new(ErrorCode::NotFound, format!("no member is named {member:?}"))
                .with_hint("see distdbctl member list")
        })
    }

    fn check_lag(&self, node: NodeId, member: &str) -> Result<(), Failure> {
        let lag = self.raft.lag_of(node).unwrap_or(0);
        if lag <= PROMOTE_LAG_MAX {
            return Ok(());
        }
        let message =
            format!("{member} is {lag} entries behind; it becomes a voter once it has caught up");
        Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(1_000))
    }

    /// How a change of the members affects the quorum.
    fn consequences(&self, now: Time, node: NodeId, next: &Configuration) -> MemberChanged {
        let before = self.raft.configuration();
        let voters_before = before.voters().count();
        let (voters_after, quorum_after) = (next.voters().count(), next.majority());
        let reachable_after = next.voters().filter(|voter| self.raft.is_heard(now, *voter)).count();
        let safe = voters_after > 0 && reachable_after >= quorum_after;
        let member = before.get(node).expect("it was found there").name.clone();
        let then = if safe { "writes go on" } else { "writes would stop" };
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
}
