//! The settings of the cluster: its seats, and its version.
//!
//! Nodes of two neighbouring versions run side by side. The newer ones do nothing that the older
//! ones don't know, until an operator raises the cluster's version, which needs all members.

use bytes::Bytes;

use crate::cluster::hello::PROTOCOL;
use crate::cluster::upgrade::Upgrade;
use crate::identity::NodeId;
use crate::kv::command::{Command, Proposal};
use crate::ops::cluster::Settings;
use crate::ops::failure::Failure;
use crate::ops::request::Request;
use crate::ops::version::Feature;
use crate::raft::configuration::{Change, Configuration, MEMBERS_MAX};
use crate::raft_mode::apply::Origin;
use crate::raft_mode::message::Answered;
use crate::raft_mode::{Effects, RaftMode};
use crate::time::Time;

impl RaftMode {
    /// Checks that all members know a request. Writes are left to the leader: this node may not have
    /// heard yet that the version was raised.
    pub(super) fn check_version(&self, request: &Request) -> Result<(), Failure> {
        if request.is_write() { Ok(()) } else { request.check_version(self.raft.version().max(1)) }
    }

    /// Checks that the leader can read a request. It would take any bytes into its log.
    pub(super) fn check_leader(&self, leader: NodeId, feature: &Feature) -> Result<(), Failure> {
        self.version_of(leader).map_or(Ok(()), |version| feature.check(version))
    }

    /// At the leader: checks that all members know a write. The entry that raises the version need
    /// not be committed, since the write can only be committed after it.
    pub(super) fn check_command(&self, command: &Bytes) -> Result<(), Failure> {
        let version = self.raft.configuration().version();
        let proposal = (version < PROTOCOL).then(|| Proposal::read(command)).flatten();
        let Some(Command::Asked(request)) = proposal.map(|it| it.command) else { return Ok(()) };
        request.check_version(version)
    }

    /// The newest version that a member knows; `None` if it is not connected.
    fn version_of(&self, member: NodeId) -> Option<u32> {
        let theirs = self.versions.get(&member).copied();
        if member == self.config.node { Some(PROTOCOL) } else { theirs }
    }

    pub(super) fn upgrade(&self) -> Upgrade {
        let members = self.raft.configuration().members();
        Upgrade::of(self.raft.version(), members.map(|(id, it)| (&it.name, self.version_of(id))))
    }

    /// The change to the newest version, if all members know it.
    pub(super) fn next_version(&self) -> Result<Change, Failure> {
        self.upgrade().target().map(Change::Version)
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
