//! The health reports that this node has sent and received.
//!
//! A report goes to each peer when it connects, and to all when it changes. A bad one is repeated,
//! and expires otherwise. So a lost message does no lasting harm, and a sound cluster sends
//! nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::NodeId;
use crate::ops::status::MemberProgress;
use crate::raft::message::{HealthReport, Impairments};
use crate::time::Time;

/// A bad report is repeated after this time for each member, which bounds a node's message rate.
const REPEAT_PER_MEMBER: Duration = Duration::from_millis(100);

/// Smaller clusters repeat it as if they had this many.
const MEMBERS_MIN: u32 = 10;

/// A report expires if so many repetitions are missing. By then, a silent link is given up.
const REPEATS_MISSED_MAX: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct HealthReportExchange {
    /// The connected peers that know reports, and the newest version of each.
    peers: BTreeMap<NodeId, u32>,
    /// The peers that have not been sent a report yet.
    new: Vec<NodeId>,
    /// The last report to all of them.
    sent: Option<DatedReport>,
    /// The peers' bad reports.
    received: BTreeMap<NodeId, DatedReport>,
}

#[derive(Debug)]
struct DatedReport {
    report: HealthReport,
    impairments: Impairments,
    /// When it was sent, or arrived.
    at: Time,
}

impl DatedReport {
    fn is_bad(&self) -> bool {
        self.report != HealthReport::SOUND || self.impairments != Impairments::default()
    }
}

impl HealthReportExchange {
    /// A peer counts as catching up until its first report arrives.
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

    /// A peer of an older version counts as sound.
    pub(super) fn of(&self, peer: NodeId) -> HealthReport {
        self.received.get(&peer).map_or(HealthReport::SOUND, |it| it.report)
    }

    pub(super) fn impairments_of(&self, peer: NodeId) -> Option<&Impairments> {
        self.received.get(&peer).map(|it| &it.impairments)
    }

    /// Whether a report has to be repeated, or can expire.
    pub(super) fn is_running(&self) -> bool {
        let is_bad = self.sent.as_ref().is_some_and(DatedReport::is_bad);
        is_bad && !self.peers.is_empty() || !self.received.is_empty()
    }

    /// Drops the expired reports, and returns their senders.
    pub(super) fn expire(&mut self, now: Time, members: usize) -> Vec<NodeId> {
        let lifetime = repeat_interval(members) * REPEATS_MISSED_MAX;
        let expired = self.received.extract_if(.., |_, it| now.since(it.at) >= lifetime);
        expired.map(|(peer, _)| peer).collect()
    }

    /// The peers that get this node's `own` report now.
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
