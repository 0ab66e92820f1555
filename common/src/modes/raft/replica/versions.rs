//! Checks requests against the cluster version, and against the versions that the peers support.

use bytes::Bytes;
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::version::{FENCES, VersionGatedFeature};
use distdb_store::kv::command::Proposal;

use super::Replica;
use crate::cluster::hello::{PROTOCOL, PROTOCOL_MIN};
use crate::cluster::upgrade::UpgradeReadiness;

impl Replica {
    /// Checks that the cluster version supports a request. Whether it has all that a write needs is
    /// left to the leader, because this node may not have heard yet that the version was raised.
    pub(in crate::modes::raft) fn check_version(&self, request: &Request) -> Result<(), Failure> {
        if request.is_write() {
            self.check_raised()
        } else {
            request.check_version(self.raft.version())
        }
    }

    /// Checks that the leader's release supports `feature`. An older leader would append the write
    /// to its log without understanding it.
    pub(in crate::modes::raft) fn check_leader(
        &self,
        leader: NodeId,
        feature: &VersionGatedFeature,
    ) -> Result<(), Failure> {
        self.version_of(leader).map_or(Ok(()), |version| feature.check(version))
    }

    /// At the leader: checks that the cluster version is high enough for a write. It uses the
    /// newest version in the log, even if that upgrade is uncommitted, because the write can only
    /// commit after the upgrade.
    pub(in crate::modes::raft) fn check_command(&self, command: &Bytes) -> Result<(), Failure> {
        let version = self.raft.configuration().version();
        if version < PROTOCOL_MIN {
            return self.check_raised();
        }
        let proposal = (version < PROTOCOL).then(|| Proposal::read(command)).flatten();
        let Some(proposal) = proposal else { return Ok(()) };
        if !proposal.fences.is_empty() {
            FENCES.check(version)?;
        }
        proposal.command.request().map_or(Ok(()), |request| request.check_version(version))
    }

    pub(in crate::modes::raft) fn upgrade(&self) -> UpgradeReadiness {
        let members = self.raft.configuration().members();
        UpgradeReadiness::of(
            self.raft.version(),
            members.map(|(id, member)| (&member.name, self.version_of(id))),
        )
    }

    /// The newest cluster version that a member supports; `None` if it is not connected.
    fn version_of(&self, member: NodeId) -> Option<u32> {
        let theirs = self.versions.get(&member).copied();
        if member == self.config.node { Some(PROTOCOL) } else { theirs }
    }

    /// The leader, if it is connected and runs release 0.8.0.
    pub(in crate::modes::raft) fn leader_of_previous_release(&self) -> Option<NodeId> {
        self.raft.leader().filter(|leader| self.version_of(*leader) == Some(PROTOCOL_MIN))
    }
}
