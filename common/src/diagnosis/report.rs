//! What a node reports about itself and its cluster.

use distdb_protocol::identity::NodeId;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::admin::Explain;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::status::{
    Check, Hello, Limits, MemberProgress, Members, PeerCredentials, PeerState, Status, Suspicion,
};
use distdb_protocol::ops::urls::{ListedMember, MemberList};
use distdb_protocol::ops::{self, line};
use distdb_protocol::sizes;
use distdb_protocol::time::Time;

use crate::diagnosis::zones;
use crate::modes::raft::RaftMode;
use crate::node::{HostFacts, Node};

impl Node {
    /// Returns the answer to `hello`. `peer` has the client's credentials, and `has_faults` says
    /// whether the driver supports fault injection.
    pub fn greet(&self, has_faults: bool, peer: Option<PeerCredentials>) -> Hello {
        let features = match self.raft_mode {
            Some(_) => [Mode::Broadcast, Mode::Causal, Mode::Raft].as_slice(),
            None => &[Mode::Broadcast],
        };
        let features = features.iter().map(|mode| mode.as_str());
        let has_fences = ops::version::FENCES.is_in(self.cluster_version());
        let features = features.chain(has_fences.then_some(ops::fences::FEATURE));
        let features = features.chain(has_faults.then_some("faults")).map(str::to_owned).collect();
        Hello {
            protocol: ops::PROTOCOL,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.config.name.clone(),
            cluster: self.cluster(),
            features,
            limits: Limits {
                line_bytes: sizes::LINE_BYTES_MAX,
                nesting: line::NESTING_MAX,
                outstanding: ops::OUTSTANDING_MAX,
                key_bytes: sizes::KEY_BYTES_MAX,
                value_bytes: match self.config.mode {
                    Mode::Raft => sizes::RAFT_VALUE_BYTES_MAX,
                    Mode::Causal | Mode::Broadcast => sizes::VALUE_BYTES_MAX,
                },
            },
            peer,
        }
    }

    /// Returns the answers to `status`, `members` and `explain`, each with the operation's name.
    pub fn overview(&self, now: Time) -> [(&'static str, Result<Reply, Failure>); 3] {
        self.overview_with(now, HostFacts::default())
    }

    /// Returns the answers to `status`, `members` and `explain`, each with the operation's name.
    /// They include `host`: what the daemon knows about its files and network links.
    pub fn overview_with(
        &self,
        now: Time,
        host: HostFacts,
    ) -> [(&'static str, Result<Reply, Failure>); 3] {
        let status = self.status_with(now, &host);
        let explain = self.explain(now, &Explain::new(), host);
        [
            ("status", Ok(Reply::Status(Box::new(status)))),
            ("members", Ok(self.member_list())),
            ("explain", Ok(Reply::Explain(Box::new(explain)))),
        ]
    }

    /// Returns the answer to `status`. It includes `host`: what the daemon knows about its files
    /// and network links.
    pub fn status_with(&self, now: Time, host: &HostFacts) -> Status {
        let Check { ok: ready, reason } = self.readiness(now, host).serves;
        let mut status =
            Status { ready, reason, wal_bytes: host.wal_bytes, ..self.status_of_modes(now) };
        status.usage = Some(self.usage());
        let gives_advice = self.raft_mode.is_none() && host.out_of_service.is_none();
        let advice = || self.raise_held_by().or_else(|| self.membership.upgrade_advice());
        if gives_advice && let Some(advice) = advice() {
            status.reason = format!("{}; {advice}", status.reason);
        }
        for peer in status.peers.iter_mut().filter(|peer| peer.state == PeerState::Down) {
            peer.reason = peer.reason.take().or_else(|| host.link_errors.get(&peer.name).cloned());
        }
        let deaf = self
            .other_members()
            .zip(&mut status.peers)
            .filter(|(member, _)| self.is_deaf(member.id));
        for (_, peer) in deaf {
            let calm = Suspicion { level: 0.0, suspected: false, since_ms: None, hears_us: None };
            peer.suspicion.get_or_insert(calm).hears_us = Some(false);
        }
        status
    }

    /// Returns the answer to `status`, without what the daemon knows about its files and network
    /// links.
    pub fn status(&self, now: Time) -> Status {
        self.status_with(now, &HostFacts::default())
    }

    fn status_of_modes(&self, now: Time) -> Status {
        let mut status = self.broadcast.status(now, &self.membership);
        let Some(raft_mode) = &self.raft_mode else { return status };
        raft_mode.report(now, &mut status);
        let own = self.config.node;
        let members = raft_mode.raft().configuration();
        status.zone = members.zone_of(own).map(Into::into);
        status.zones = zones::list(members);
        status.progress = if self.is_ready() && self.is_working(own) {
            Some(MemberProgress::CaughtUp)
        } else {
            self.progress_of(own)
        };
        // An empty broadcast store has the hash zero, so it does not change the combined hash.
        let causal_hash = self.causal.as_ref().map_or(0, |causal| causal.store().hash());
        let hash = raft_mode.state_hash() ^ self.broadcast.state_hash() ^ causal_hash;
        status.state_hash = format!("{hash:016x}");
        for peer in &mut status.peers {
            if let Some(node) = raft_mode.raft().configuration().named(&peer.name) {
                peer.state = self.peer_state(raft_mode, node);
                if self.progress_of(node) == Some(MemberProgress::Stalled) {
                    status.stalled.push(peer.name.clone());
                }
                if let Some(causal) = &self.causal {
                    peer.suspicion = causal.suspicion_of(now, node);
                    peer.unacked = Some(causal.lag_of(node));
                }
            }
        }
        if let Some(causal) = &self.causal {
            status.keys += causal.store().keys();
            status.stored_bytes += causal.store().bytes();
            status.causal = Some(causal.status());
        }
        status
    }

    pub(super) fn members(&self) -> Members {
        let mut members = self.broadcast.members(&self.membership);
        if let Some(raft_mode) = &self.raft_mode {
            for member in &mut members.members {
                raft_mode.raft().role_of(member.id).clone_into(&mut member.role);
                member.state = if member.id != self.config.node {
                    self.peer_state(raft_mode, member.id)
                } else if self.is_ready() && self.is_working(member.id) {
                    PeerState::Up
                } else {
                    PeerState::Syncing
                };
            }
        }
        members
    }

    /// Returns the answer to a `members` request.
    pub fn member_list(&self) -> Reply {
        let urls = self.raft_mode.as_ref().map(|raft_mode| &raft_mode.state().client_urls);
        let listed = self.members().members.into_iter().map(|member| {
            let client_urls =
                urls.and_then(|urls| urls.get(&member.id)).cloned().unwrap_or_default();
            let was_deaf = self.causal.as_ref().is_some_and(|causal| causal.was_deaf(member.id));
            let one_way = member.state == PeerState::Down && (was_deaf || self.is_deaf(member.id));
            let has_left =
                self.raft_mode.as_ref().is_some_and(|raft_mode| raft_mode.has_left(member.id));
            let stale_urls = has_left && !client_urls.is_empty();
            let zone = self.raft().and_then(|raft| raft.configuration().zone_of(member.id));
            ListedMember::from_fields(
                member,
                client_urls,
                one_way,
                stale_urls,
                zone.map(Into::into),
            )
        });
        Reply::MemberList(MemberList::from_fields(listed.collect()))
    }

    pub(super) fn progress_of(&self, member: NodeId) -> Option<MemberProgress> {
        Some(self.raft()?.progress_of(member))
    }

    /// Returns whether status reports show `member` as working.
    ///
    /// A member that is down or stalled is not working. Neither is one that lags behind the Raft
    /// log, provided that there is a leader and some keys use raft mode. If the cluster does not
    /// run Raft at all, every member counts as working.
    pub(crate) fn is_working(&self, member: NodeId) -> bool {
        self.raft_mode.as_ref().is_none_or(|raft_mode| match raft_mode.raft().progress_of(member) {
            MemberProgress::CaughtUp => true,
            MemberProgress::CatchingUp => {
                raft_mode.raft().leader().is_none() || !self.uses_raft_mode()
            }
            MemberProgress::Stalled | MemberProgress::Down => false,
        })
    }

    /// Returns the state to report for the member `node`, in a cluster that runs Raft. A connected
    /// member is `Syncing` while it is behind or still a learner, and `Up` otherwise.
    pub(crate) fn peer_state(&self, raft_mode: &RaftMode, node: NodeId) -> PeerState {
        let is_behind = !self.is_working(node)
            || self.has_broadcast_keys() && !self.broadcast.is_peer_ready(node);
        if !self.is_connected(node) {
            PeerState::Down
        } else if is_behind || !raft_mode.raft().configuration().is_voter_or_observer(node) {
            PeerState::Syncing
        } else {
            PeerState::Up
        }
    }

    /// Returns a one-line summary of the node's state, for `systemctl status`.
    pub fn summary(&self) -> String {
        if let Some(reason) = self.membership.wait_reason() {
            return format!("not ready yet: {reason}");
        }
        let (up, all) = self.members_up();
        let Some(raft_mode) = &self.raft_mode else {
            let what = if self.is_ready() { "serves" } else { "not ready yet" };
            return format!("{what}, {up} of {all} members up");
        };
        let leader = raft_mode
            .raft()
            .leader()
            .and_then(|leader| raft_mode.raft().configuration().get(leader));
        let leader =
            leader.map_or("no leader".to_owned(), |member| format!("leader {}", member.name));
        let term = raft_mode.raft().term();
        let applied = raft_mode.raft().applied_index();
        format!("{leader}, term {term}, applied {applied}, {up} of {all} reachable")
    }
}
