//! The status that a node reports to operators about itself and its peers.

use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::modes::{ModeRow, Rule};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::status::{Check, MemberStatus, Members, PeerState, PeerStatus, Status};
use distdb_protocol::time::{Time, millis};

use crate::cluster::members::Member;
use crate::cluster::membership::Membership;
use crate::modes::broadcast::BroadcastReplica;

/// The role that the status shows for every member, because broadcast mode has no roles.
const ROLE: &str = "none";

impl BroadcastReplica {
    /// The state of this node and its peers.
    pub(crate) fn status(&self, now: Time, membership: &Membership) -> Status {
        let status_of =
            |member: &Member| self.peer_status(member, membership.silence(now, member.id));
        let peers = membership.other_members().map(status_of);
        Status {
            node: self.config.name.clone(),
            id: self.config.node,
            cluster: membership.cluster(),
            address: membership.address().to_owned(),
            incarnation: self.incarnation.0,
            role: ROLE.to_owned(),
            leader: None,
            leader_contact_ms: None,
            term: 0,
            commit_index: 0,
            applied_index: 0,
            last_index: 0,
            snapshot_index: 0,
            revision: self.clock,
            state_hash: format!("{:016x}", self.state_hash()),
            ready: self.ready,
            reason: self.reason(),
            modes: [ModeRow::new(String::new(), Rule::Broadcast)].into(),
            peers: peers.collect(),
            keys: self.store.keys(),
            tombstones: self.store.tombstones(),
            stored_bytes: self.store.bytes(),
            log_bytes: 0,
            wal_bytes: 0,
            disk_full: self.disk_full,
            causal: None,
            raft: None,
            progress: None,
            stalled: Vec::new(),
            zone: None,
            zones: Vec::new(),
            agents: None,
            clock_set_back: None,
            history_limits: None,
            usage: None,
        }
    }

    fn peer_status(&self, member: &Member, silence: Option<Duration>) -> PeerStatus {
        PeerStatus {
            name: member.name.clone(),
            address: member.address.clone(),
            state: self.peer_state(member.id),
            last_contact_ms: silence.map(millis),
            lag: self.links.missed(member.id),
            disk_full: self.links.get(member.id).is_some_and(|link| link.disk_full),
            reason: None,
            suspicion: None,
            unacked: None,
        }
    }

    /// The names of the members whose disks are full, this node first.
    pub(crate) fn full_disks(&self) -> Vec<&str> {
        let own = self.disk_full.then_some(self.config.name.as_str());
        let peers = self.links.iter().filter(|(_, link)| link.disk_full);
        own.into_iter().chain(peers.map(|(_, link)| link.name.as_str())).collect()
    }

    fn peer_state(&self, peer: NodeId) -> PeerState {
        match self.links.get(peer) {
            Some(link) if link.ready => PeerState::Up,
            Some(_) => PeerState::Syncing,
            None => PeerState::Down,
        }
    }

    /// All members, this node included.
    pub(crate) fn members(&self, membership: &Membership) -> Members {
        let state = |id| match (id == self.config.node, self.ready) {
            (true, true) => PeerState::Up,
            (true, false) => PeerState::Syncing,
            (false, _) => self.peer_state(id),
        };
        let members = membership.members().iter().map(|member| MemberStatus {
            id: member.id,
            name: member.name.clone(),
            address: member.address.clone(),
            role: ROLE.to_owned(),
            state: state(member.id),
            key: member.keys.current.to_string(),
            next_key: member.keys.next.map(|key| key.to_string()),
        });
        Members { members: members.collect() }
    }

    /// The number of members that this node knows to be ready, including itself.
    pub(crate) fn members_up(&self) -> usize {
        self.links.ready().count() + usize::from(self.ready)
    }

    fn reason(&self) -> String {
        if self.ready {
            let up = self.members_up();
            let all = self.roster.others.len() + usize::from(!self.roster.is_removed);
            format!("serving its own copy; {up} of {all} members are up")
        } else {
            self.sync_reason()
        }
    }

    /// Whether the node is ready, and why.
    pub(crate) fn readiness(&self) -> Check {
        Check { ok: self.ready, reason: self.reason() }
    }

    /// Returns an error if the node was removed, or is not ready: an incomplete copy is never
    /// served.
    pub(crate) fn check_ready(&self) -> Result<(), Failure> {
        if self.roster.is_removed {
            let message = format!("{} is no longer a member", self.config.name);
            return Err(Failure::new(ErrorCode::Removed, message));
        }
        if self.ready {
            return Ok(());
        }
        let why = format!("{} is not ready yet: {}", self.config.name, self.sync_reason());
        let retry_after_ms = self.config.heartbeat_interval.as_millis();
        Err(Failure::new(ErrorCode::NotReady, why)
            .retry_after_ms(u64::try_from(retry_after_ms).unwrap_or(u64::MAX))
            .with_hint("run distdbctl wait synced"))
    }

    /// Whether a peer is connected and ready.
    pub(crate) fn is_peer_ready(&self, peer: NodeId) -> bool {
        self.peer_state(peer) == PeerState::Up
    }
}
