//! The health reports that this node has sent and received.
//!
//! A node sends its report to each peer that connects, and to all peers when the report changes. A
//! report of a problem is repeated, and expires at the receiver if the repetitions stop. So a lost
//! message does no lasting harm, and a healthy cluster sends no reports.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::NodeId;
use crate::ops::status::MemberProgress;
use crate::raft::message::{HealthReport, Impairments};
use crate::time::Time;

/// An unhealthy node resends its health report every `REPEAT_PER_MEMBER * members`: once a second
/// with 10 members. Each report goes to all peers, so the node's message rate does not grow with
/// the cluster.
const REPEAT_PER_MEMBER: Duration = Duration::from_millis(100);

/// The lower bound on the member count when computing how often a health report is resent. It keeps
/// small clusters from resending more than once a second.
const MEMBERS_MIN: u32 = 10;

/// An unhealthy peer resends its health report periodically. If this many reports in a row fail to
/// arrive, the peer counts as healthy again. It can't be dead, because its connection would have
/// been closed by then.
const REPEATS_MISSED_MAX: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct HealthReportExchange {
    /// The connected peers that support health reports, each with the newest cluster version that
    /// it supports.
    peers: BTreeMap<NodeId, u32>,
    /// The newly connected peers that have not been sent this node's health report yet.
    new: Vec<NodeId>,
    /// The health report that this node last sent to all peers.
    sent: Option<DatedReport>,
    /// The reports of the peers that have a problem.
    received: BTreeMap<NodeId, DatedReport>,
}

#[derive(Debug)]
struct DatedReport {
    report: HealthReport,
    impairments: Impairments,
    /// When the health report was sent or received.
    at: Time,
}

impl DatedReport {
    fn is_bad(&self) -> bool {
        self.report != HealthReport::SOUND || self.impairments != Impairments::default()
    }
}

impl HealthReportExchange {
    /// Registers a connected peer, which counts as catching up until its first report arrives.
    pub(super) fn on_peer_up(&mut self, now: Time, peer: NodeId, version: u32) {
        self.peers.insert(peer, version);
        self.new.push(peer);
        let unknown = HealthReport { progress: MemberProgress::CatchingUp, ..HealthReport::SOUND };
        self.on_report(now, peer, unknown, Impairments::default());
    }

    pub(super) fn on_peer_down(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.new.retain(|other| *other != peer);
        self.received.remove(&peer);
    }

    pub(super) fn on_report(
        &mut self,
        now: Time,
        from: NodeId,
        report: HealthReport,
        impairments: Impairments,
    ) {
        let dated = DatedReport { report, impairments, at: now };
        if !dated.is_bad() {
            self.received.remove(&from);
        } else if self.peers.contains_key(&from) {
            self.received.insert(from, dated);
        }
    }

    pub(super) fn version_of(&self, peer: NodeId) -> Option<u32> {
        self.peers.get(&peer).copied()
    }

    /// The report of `peer`. A peer that has reported no problem counts as healthy, and so does one
    /// whose version has no reports.
    pub(super) fn of(&self, peer: NodeId) -> HealthReport {
        self.received.get(&peer).map_or(HealthReport::SOUND, |dated| dated.report)
    }

    pub(super) fn impairments_of(&self, peer: NodeId) -> Option<&Impairments> {
        self.received.get(&peer).map(|dated| &dated.impairments)
    }

    /// Whether a timer is needed: to repeat this node's report that it is unhealthy, or to expire
    /// such a report from a peer.
    pub(super) fn is_running(&self) -> bool {
        let is_bad = self.sent.as_ref().is_some_and(DatedReport::is_bad);
        is_bad && !self.peers.is_empty() || !self.received.is_empty()
    }

    /// Drops the health reports that peers have stopped repeating, and returns those peers.
    pub(super) fn expire(&mut self, now: Time, members: usize) -> Vec<NodeId> {
        let lifetime = repeat_interval(members) * REPEATS_MISSED_MAX;
        let expired = self.received.extract_if(.., |_, dated| now.since(dated.at) >= lifetime);
        expired.map(|(peer, _)| peer).collect()
    }

    /// Returns the peers to which this node's health report `own` must be sent now, and records it
    /// as sent. All peers get a changed report, and the periodic repetition of an unhealthy one.
    /// Otherwise only newly connected peers get it.
    pub(super) fn due(
        &mut self,
        now: Time,
        own: HealthReport,
        impairments: &Impairments,
        members: usize,
    ) -> Vec<NodeId> {
        let repeat = repeat_interval(members);
        let new = std::mem::take(&mut self.new);
        let is_current = |sent: &DatedReport| {
            let is_same = sent.report == own && sent.impairments == *impairments;
            is_same && (!sent.is_bad() || now.since(sent.at) < repeat)
        };
        if self.sent.as_ref().is_some_and(is_current) {
            return new;
        }
        self.sent = Some(DatedReport { report: own, impairments: impairments.clone(), at: now });
        self.peers.keys().copied().collect()
    }
}

fn repeat_interval(members: usize) -> Duration {
    REPEAT_PER_MEMBER * u32::try_from(members).unwrap_or(0).max(MEMBERS_MIN)
}
