//! Collects the daemon's findings for `status` and `explain`: low memory, slow disks and links,
//! members whose disks have lost entries, and why links are down.

use std::sync::atomic::Ordering;
use std::time::Duration;

use common::node::HostFacts;
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::ops::status::{Check, Health, MemberProgress};

use crate::driver::{Driver, shutdown};
use crate::peers::link::round_trip::PeerLinkTimings;
use crate::process::memory::MemoryShortage;

/// `explain` reports a disk whose sync takes this long, as does the alert `DistdbDiskSlow`.
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// `explain` reports a link whose round trip takes this long. Links between continents take less.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(250);

/// `explain` reports a link as saturated if it is busy for this long without a break. Sending a
/// single 1 MB value at 5 Mbit/s stays below this limit.
///
/// Round-trip times alone would miss saturation if a router on the path has a short queue.
const SATURATED: Duration = Duration::from_secs(3);

/// This node's measurements of another member's disk and link.
pub(super) struct MemberTimingMeasurements {
    pub(super) name: NodeName,
    pub(super) timing: PeerLinkTimings,
    pub(super) has_fallen_back: bool,
}

impl Driver {
    pub(super) fn host_facts(&self) -> HostFacts {
        let shared = self.peers.shared();
        let members = self.node.other_members();
        let errors = members
            .filter_map(|member| Some((member.name.clone(), shared.link_errors.of(member.id)?)));
        let mut host = HostFacts::default();
        host.wal_bytes = self.storage.wal_bytes();
        host.lacks_space_for_snapshot = shared.lacks_space.load(Ordering::Relaxed);
        host.warnings = self.findings();
        host.warnings.extend(self.forgotten_flag());
        let better = shared.addresses.better();
        host.warnings
            .extend(better.map(|better| Fact { ok: true, ..fact("address", better.obstacle) }));
        let is_stopping = self.shutdown.is_some();
        host.out_of_service =
            is_stopping.then(|| shutdown::refusal().message).or_else(|| self.fencing.reason());
        host.unknown_member = shared.formation.unknown.address(&self.view.borrow());
        host.link_errors = errors.collect();
        let running =
            |member: MemberTimingMeasurements| Some((member.name, member.timing.running_sync?));
        host.running_syncs = self.measured().into_iter().filter_map(running).collect();
        host
    }

    /// Logs once when this node stalls (can't store or apply Raft entries), and once when it has
    /// caught up again.
    pub(super) fn log_progress(&mut self, own: NodeId) {
        let progress = self.node.raft().map(|raft| raft.progress_of(own));
        let is_logged = &mut self.housekeeping.is_stall_logged;
        if progress == Some(MemberProgress::Stalled) && !std::mem::replace(is_logged, true) {
            tracing::warn!("this node is stalled; distdbctl explain shows why");
        } else if progress == Some(MemberProgress::CaughtUp) && std::mem::take(is_logged) {
            tracing::info!("this node has caught up");
        }
    }

    /// The answer to a `ready` request. `/readyz` and the metric `distdb_ready` report the same.
    pub(super) fn ready(&self) -> Check {
        self.node.ready(self.now(), &self.host_facts())
    }

    /// Answers a `health` request. Besides the core's own checks, it fails if two processes run as
    /// the same member, if a second cluster runs, or if an advertised address can't be reached.
    pub(super) fn health(&self) -> Health {
        let health = self.node.health_with(self.now(), &self.host_facts());
        let second_clusters = self.peers.shared().formation.proven_foreign.current();
        self.twins().chain(second_clusters).chain(self.address_faults()).fold(
            health,
            |health, fault| Health {
                ok: false,
                reason: format!("{fault}; {}", health.reason),
                ..health
            },
        )
    }

    /// A message for each advertised address that can't be reached, or is still being checked.
    fn address_faults(&self) -> impl Iterator<Item = String> {
        let findings = &self.peers.shared().addresses;
        let own = self.node.header().node;
        let in_doubt = findings.unchecked().filter(|ip| self.peers.any_link_uses_other_ip(*ip));
        let in_doubt =
            in_doubt.map(|ip| format!("{own} is checking whether peers reach it at {ip}"));
        let others = self.node.other_members().filter_map(move |member| {
            let name = &member.name;
            let address = findings.unreachable(member)?;
            Some(format!("{own} can't reach {name} at its advertised address {address}"))
        });
        findings.own().or(in_doubt).into_iter().chain(others)
    }

    /// A message for each running twin (a second process with the same identity) of another member.
    pub(super) fn twins(&self) -> impl Iterator<Item = String> {
        self.peers.shared().twins.current().into_iter().map(|twin| {
            format!(
                "{} has a twin (a clone, or a copy of its data directory), and the process at {} \
                 stays out; stop both, and replace the node",
                twin.name, twin.address
            )
        })
    }

    /// Returns this node's measurements of each other member.
    pub(super) fn measured(&self) -> Vec<MemberTimingMeasurements> {
        let now = self.now();
        let raft = self.node.raft();
        let of = |id: NodeId, name: &NodeName| MemberTimingMeasurements {
            name: name.clone(),
            timing: self.peers.timing(id),
            has_fallen_back: raft.is_some_and(|raft| raft.has_fallen_back(now, id)),
        };
        self.node.other_members().map(|member| of(member.id, &member.name)).collect()
    }

    /// Returns the problems that this daemon has found, for `distdbctl explain` and `top`. Examples
    /// are low memory, a member's slow disk, or a slow link. Empty if all is well.
    pub(super) fn findings(&self) -> Vec<Fact> {
        let own = self.node.header().node;
        let mut facts = Vec::from_iter(self.fencing.finding(&own));
        facts.extend(self.twins().map(|is| fact("twin", is)));
        facts.extend(self.address_faults().map(|is| fact("address", is)));
        facts.extend(self.forming_facts());
        facts.extend(self.registry.borrow().turned_away());
        facts.extend(MemoryShortage::current().map(|shortage| low_memory(&own, shortage)));
        facts.extend(slow_disk(&own, self.node.sync_time(self.now())));
        for MemberTimingMeasurements { name, timing, has_fallen_back } in self.measured() {
            facts.extend(timing.sync.and_then(|sync| slow_disk(&name, sync)));
            if let Some(took) = timing.round_trip.filter(|took| *took >= SLOW_ROUND_TRIP) {
                let ms = took.as_millis();
                let is = format!("a round trip between {own} and {name} takes {ms} ms");
                facts.push(fact("slow link", is));
            }
            facts.extend(saturated_link(&own, &name, timing.sending));
            facts.extend(saturated_link(&name, &own, timing.receiving));
            if has_fallen_back {
                let is = format!(
                    "{name} has lost entries that it had acknowledged, and was sent them again; \
                     its data directory may be an old copy"
                );
                facts.push(fact("lost entries", is));
            }
        }
        facts
    }
}

fn low_memory(name: &NodeName, shortage: MemoryShortage) -> Fact {
    let used = shortage.resident_bytes >> 20;
    let limit = shortage.limit_bytes >> 20;
    let is = format!(
        "{name} uses {used} of {limit} MiB, and may need twice that for a snapshot; add memory, \
         or delete keys and lower --quota and --history-size on all members"
    );
    fact("memory", is)
}

fn slow_disk(name: &NodeName, sync: Duration) -> Option<Fact> {
    let is = format!("a sync on {name} takes {} ms", sync.as_millis());
    (sync >= SLOW_SYNC).then(|| fact("slow disk", is))
}

fn saturated_link(from: &NodeName, to: &NodeName, busy: Duration) -> Option<Fact> {
    let is = format!("the link from {from} to {to} has been saturated for {} s", busy.as_secs());
    (busy >= SATURATED).then(|| fact("slow link", is))
}

fn fact(what: &str, is: String) -> Fact {
    Fact { what: what.to_owned(), is, ok: false }
}
