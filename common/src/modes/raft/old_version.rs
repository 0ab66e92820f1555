//! What raft mode does while the cluster's version is below [`PROTOCOL_MIN`].
//!
//! Such a node votes, replicates and applies, but is not ready and takes no writes. This one gate
//! lets all other code assume that version. It opens once the raise is committed. Nobody proposes
//! or requests the raise before the node has found it harmless (`node::raise_checks`):
//!
//! - A leader of this release proposes the raise by itself (`Raft::raise_old_version`).
//! - A leader of release 0.8.0 does not, so its followers request `upgrade finalize`. No other
//!   leader gets that request, because it could raise the version further. So the request goes
//!   straight to a connected leader that is known to run 0.8.0, and its answer is ignored.
//!
//! The gate follows the committed version, because an uncommitted raise can be truncated.

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::Time;

use crate::cluster::hello::PROTOCOL_MIN;
use crate::modes::raft::message::Ask;
use crate::modes::raft::replica::Replica;
use crate::modes::raft::responder::RaftResponder;
use crate::modes::raft::{Effects, RaftMode};

impl RaftMode {
    pub(crate) fn has_old_version(&self) -> bool {
        self.replica.has_old_version()
    }

    /// Takes the node's verdict on the raise in the current state: the groups that the raise must
    /// make administrators, or why it must wait. The node calls this before each flush.
    pub(crate) fn set_raise_verdict(&mut self, verdict: Result<Vec<String>, Failure>) {
        self.replica.raise_verdict = Some(verdict);
    }

    /// At the leader: proposes the raise of an old cluster version, if the verdict allows it.
    pub(super) fn propose_raise(&mut self, now: Time, effects: &mut Effects) {
        // An entry of an earlier leader that is not applied yet could change the verdict.
        let raft = self.raft();
        let has_applied_all = raft.leads_since().is_some_and(|own| raft.applied_index() >= own.0);
        if self.has_old_version()
            && has_applied_all
            && let Some(Ok(admins)) = self.replica.raise_verdict.clone()
        {
            self.replica
                .with_raft(effects, |raft, inner| raft.raise_old_version(now, admins, inner));
        }
    }

    /// Asks a leader of release 0.8.0 to raise an old cluster version.
    pub(super) fn request_raise(&mut self, effects: &mut Effects) {
        if self.replica.has_old_version()
            && matches!(self.replica.raise_verdict, Some(Ok(_)))
            && let Some(leader) = self.replica.leader_of_previous_release()
        {
            let finalize = Ask::Lead(Box::new(Request::UpgradeFinalize));
            let out = &mut RaftResponder::early(&self.replica, effects);
            self.clients.forward_own(leader, finalize, out);
        }
    }
}

impl Replica {
    /// Whether the committed cluster version has yet to be raised. A new member has no version
    /// until it has received the log.
    pub(super) fn has_old_version(&self) -> bool {
        (1..PROTOCOL_MIN).contains(&self.raft().version())
    }

    /// Fails while the cluster's version has yet to be raised, and says what holds that up.
    pub(super) fn check_raised(&self) -> Result<(), Failure> {
        if !self.has_old_version() {
            return Ok(());
        }
        let raft = self.raft();
        let name = &self.config().name;
        let version = raft.version();
        let mut message = format!(
            "the cluster is at version {version}, and {name} serves once that is raised to \
             {PROTOCOL_MIN}"
        );
        let others = raft.configuration().members().filter(|(id, _)| *id != self.config().node);
        let down = others.filter(|(id, _)| !raft.is_connected(*id));
        let down: Vec<_> = down.map(|(_, member)| member.name.as_str()).collect();
        if let Some(Err(obstacle)) = &self.raise_verdict {
            message += &format!("; {}", obstacle.message);
            message.extend(obstacle.hint.iter().map(|hint| format!("; {hint}")));
        } else if self.leader_of_previous_release().is_some() && !down.is_empty() {
            let down = down.join(", ");
            message += &format!(
                "; the leader runs 0.8.0, and waits for {down}; start or remove these members, or \
                 move the leadership to an upgraded voter with distdbctl member transfer"
            );
        } else if let Err(reason) = raft.check_disks(self.now()) {
            message += &format!("; {reason}");
        }
        Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(100))
    }
}
