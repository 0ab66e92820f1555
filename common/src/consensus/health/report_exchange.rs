//! The health reports that this node has sent and received.
//!
//! A node sends its report to each peer that connects, and to all peers when the report changes. A
//! report of a problem is repeated, and expires at the receiver if the repetitions stop. So a lost
//! message does no lasting harm, and a healthy cluster sends no reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::time::Time;

use crate::consensus::message::{HealthReport, Impairments};

/// An unhealthy node resends its health report every `REPEAT_PER_MEMBER * members`: once a second
/// with 10 members. Each report goes to all peers, so the node's message rate does not grow with
/// the cluster.
const REPEAT_PER_MEMBER: Duration = Duration::from_millis(100);

/// An unhealthy node resends its health report every
/// `REPEAT_PER_MEMBER * max(members, MEMBERS_MIN)`. This minimum keeps a small cluster from
/// resending more than once a second.
const MEMBERS_MIN: u32 = 10;

/// A peer's report of a problem expires after this many resend intervals without a repetition.
///
/// A peer repeats its report for as long as the problem lasts. So silence means that it has
/// recovered, and that the message saying so was lost. A crash is detected separately: it closes
/// the connection before the report expires.
const REPEATS_MISSED_MAX: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct HealthReportExchange {
    /// The connected peers.
    peers: BTreeSet<NodeId>,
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
    pub(super) fn on_peer_up(&mut self, now: Time, peer: NodeId) {
        self.peers.insert(peer);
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
        } else if self.peers.contains(&from) {
            self.received.insert(from, dated);
        }
    }

    /// The current health report of `peer`. Defaults to "healthy" if the peer has reported no
    /// problem.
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

    /// Returns the peers that must be sent this node's health report `own` now, and records the
    /// report as sent.
    ///
    /// That is all peers if the report has changed, or if it reports a problem and is due to be
    /// repeated. Otherwise it is only the newly connected peers.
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
        self.peers.iter().copied().collect()
    }
}

fn repeat_interval(members: usize) -> Duration {
    REPEAT_PER_MEMBER * u32::try_from(members).unwrap_or(0).max(MEMBERS_MIN)
}
