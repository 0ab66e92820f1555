//! The settings of the cluster: its seats, and its version.
//!
//! Nodes of two neighbouring versions run side by side. The newer ones do nothing that the older
//! ones don't know, until an operator raises the cluster's version, which needs all members.

use crate::cluster::hello::PROTOCOL;
use crate::desk::apply::Origin;
use crate::desk::message::Answered;
use crate::desk::{Desk, Effects};
use crate::identity::{NodeId, NodeName};
use crate::ops::cluster::Settings;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::request::Request;
use crate::raft::configuration::{Change, Configuration, MEMBERS_MAX};
use crate::time::Time;

impl Desk {
    /// Checks that all members know an operation.
    pub(super) fn check_version(&self, request: &Request) -> Result<(), Failure> {
        let (needed, version) = (request.version(), self.raft.version().max(1));
        if needed <= version {
            return Ok(());
        }
        let op = request.name();
        let message = format!("{op} needs version {needed}, but the cluster is at {version}");
        let hint = "upgrade all members, then run distdbctl upgrade finalize";
        Err(Failure::new(ErrorCode::Version, message).with_hint(hint))
    }

    /// The newest version that a member knows; `None` if it is not connected.
    fn version_of(&self, member: NodeId) -> Option<u32> {
        let theirs = self.versions.get(&member).copied();
        if member == self.config.node { Some(PROTOCOL) } else { theirs }
    }

    /// The newest version that any member knows, and those that keep the cluster from it.
    pub(super) fn held_back(&self) -> (u32, Vec<NodeName>) {
        let members = self.raft.configuration().members();
        let newest = members.clone().filter_map(|(id, _)| self.version_of(id)).max();
        let is_ahead = newest > Some(self.raft.version());
        let behind = members.filter(|(id, _)| is_ahead && self.version_of(*id) < newest);
        let mut names: Vec<_> = behind.map(|(_, member)| member.name.clone()).collect();
        names.sort();
        (newest.unwrap_or(PROTOCOL), names)
    }

    /// The change to the newest version, if all members know it.
    pub(super) fn next_version(&self) -> Result<Change, Failure> {
        let (newest, behind) = self.held_back();
        if behind.is_empty() {
            return Ok(Change::Version(newest));
        }
        let names: Vec<_> = behind.iter().map(NodeName::as_str).collect();
        let message = format!("version {newest} is held back by {}", names.join(", "));
        let hint = "upgrade these members, and start or remove those that are down";
        Err(Failure::new(ErrorCode::ConditionFailed, message).with_hint(hint))
    }

    pub(super) fn next_seats(&self, seats: Option<usize>) -> Result<Change, Failure> {
        let seats = seats.unwrap_or(self.raft.configuration().seats());
        let wrong = || Failure::bad_request(format!("field `seats`: expected 1 to {MEMBERS_MAX}"));
        (1..=MEMBERS_MAX).contains(&seats).then_some(Change::Seats(seats)).ok_or_else(wrong)
    }

    /// Proposes a change of the settings. Returns the answer if there is nothing to change.
    pub(super) fn change_settings(
        &mut self,
        now: Time,
        origin: Origin,
        change: &Change,
        effects: &mut Effects,
    ) -> Result<Option<Answered>, Failure> {
        self.raft.check_change()?;
        let Some(next) = self.raft.configuration().after(change) else {
            return Ok(Some(settings(self.raft.configuration(), false)));
        };
        self.check_reserves(now, &next)?;
        let answer = settings(&next, true);
        let entry =
            self.with_raft(effects, |raft, inner| raft.propose_configuration(now, next, inner));
        self.proposed.add(entry, origin, Some(answer));
        Ok(None)
    }
}

fn settings(of: &Configuration, changed: bool) -> Answered {
    let (seats, voters, version) = (of.seats(), of.voters().count(), of.version());
    Answered::Settings(Settings { seats, voters, version, changed })
}
