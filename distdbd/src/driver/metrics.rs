//! The node's metrics, in Prometheus' text format. They are computed at the time of a scrape, so
//! there is no registry. No label holds a key, which would flood the collector (O7). `alerts.yml`
//! has the alerting rules.

use std::time::{Duration, Instant};

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::metrics::{Activity, HeldLock};
use distdb_protocol::ops::status::{MemberProgress, PeerState, PeerStatus, Status};
use distdb_protocol::time::micros;
use distdb_service::metrics::MetricsPage;
use nix::time::{ClockId, clock_gettime};

use crate::disk;
use crate::driver::Driver;
use crate::driver::diagnostics::MemberTimingMeasurements;
use crate::process::memory::{self, MemoryShortage};

/// The error codes for which the metrics count failed requests. Errors that are the client's own
/// fault are left out.
const FAILURES: [ErrorCode; 10] = [
    ErrorCode::NoLeader,
    ErrorCode::NoQuorum,
    ErrorCode::NotReady,
    ErrorCode::Removed,
    ErrorCode::LeaderLost,
    ErrorCode::Timeout,
    ErrorCode::Overloaded,
    ErrorCode::Quota,
    ErrorCode::Corrupt,
    ErrorCode::Internal,
];

/// The most rows sent to `distdbctl top` for each of two tables: the busiest key prefixes, and the
/// held locks.
const ROWS_MAX: usize = 32;
/// `distdbctl top` gets at most this many bytes of a lock holder's value.
const HOLDER_BYTES_MAX: usize = 64;

impl Driver {
    pub(super) fn metrics(&self) -> String {
        let mut page = MetricsPage::default();
        let status = self.node.status(self.now());
        let help = "The version. If it differs between nodes, finish the upgrade.";
        page.family("distdb_build_info", "gauge", help);
        page.sample(format_args!("{{version=\"{}\"}}", env!("CARGO_PKG_VERSION")), 1);
        self.add_cluster_metrics(&status, &mut page);
        add_progress_metrics(&status, &mut page);
        add_agent_metrics(&status, &mut page);
        self.add_delay_metrics(&mut page);
        self.add_data_metrics(&status, &mut page);
        self.add_request_metrics(&mut page);
        self.add_machine_metrics(&status, &mut page);
        page.into_text()
    }

    fn add_cluster_metrics(&self, status: &Status, page: &mut MetricsPage) {
        let help = "Whether this node serves clients. If 0, run distdbctl explain.";
        page.gauge("distdb_ready", help, u8::from(self.ready().ok));
        if let Some(raft_mode) = self.node.raft_mode() {
            let help = "Whether a leader is known. If 0, start the members that are down.";
            page.gauge("distdb_has_leader", help, u8::from(status.leader.is_some()));
            let help = "Whether this node leads. To move that, run distdbctl member transfer.";
            page.gauge("distdb_is_leader", help, u8::from(status.role == "leader"));
            let help =
                "New leaders. If frequent, check disks and network, or raise --election-timeout.";
            page.counter("distdb_leader_changes_total", help, self.clients.meter.leader_changes);
            let help =
                "1 if a vote is to move, or a voter flaps. If present, run distdbctl health.";
            if raft_mode.raft().pending_vote(self.now()).is_some() {
                page.gauge("distdb_vote_pending", help, 1);
            }
            let differs =
                self.node.causal().is_some_and(|causal| causal.differing_peer().is_some());
            let help = "Whether its data differs from its peers'. If 1, run distdbctl explain.";
            page.gauge(
                "distdb_diverged",
                help,
                u8::from(differs || !raft_mode.is_in_good_standing()),
            );
        }
        let formation = &self.peers.shared().formation;
        if [&formation.foreign, &formation.proven_foreign]
            .iter()
            .any(|found| !found.current().is_empty())
        {
            let help = "1 if a second cluster was detected. If present, run distdbctl explain.";
            page.gauge("distdb_second_cluster", help, 1);
        }
        let mut add_peer_gauge = |name, help, value: fn(&PeerStatus) -> Option<u64>| {
            page.family(name, "gauge", help);
            for (peer, value) in
                status.peers.iter().filter_map(|peer| Some((&peer.name, value(peer)?)))
            {
                page.sample(format_args!("{{peer=\"{peer}\"}}"), value);
            }
        };
        let help = "Whether a peer is connected. If 0, start it, or check the network.";
        add_peer_gauge("distdb_peer_up", help, |peer| {
            Some(u64::from(peer.state != PeerState::Down))
        });
        let help =
            "Writes that a connected peer lacks. If it stays high, check its disk and network.";
        add_peer_gauge("distdb_peer_lag_writes", help, PeerStatus::behind);
    }

    fn add_delay_metrics(&self, page: &mut MetricsPage) {
        let help = "This node's running sync, and each peer's disk and round trip. If high, run \
                    distdbctl explain.";
        page.family("distdb_delay_seconds", "gauge", help);
        page.sample("{part=\"running_sync\"}", self.node.syncing_for(self.now()).as_secs_f64());
        let mut measured = self.measured();
        for MemberTimingMeasurements { name, timing, .. } in &measured {
            let parts = [("disk", timing.sync), ("link", timing.round_trip)];
            for (part, took) in parts.into_iter().filter_map(|(part, took)| Some((part, took?))) {
                page.sample(
                    format_args!("{{part=\"{part}\",peer=\"{name}\"}}"),
                    took.as_secs_f64(),
                );
            }
        }
        measured.retain(|member| member.has_fallen_back);
        if !measured.is_empty() {
            let help = "Peers that have lost acknowledged entries. If any, run distdbctl explain.";
            page.family("distdb_peer_lost_entries", "gauge", help);
            for member in &measured {
                page.sample(format_args!("{{peer=\"{}\"}}", member.name), 1);
            }
        }
    }

    fn add_data_metrics(&self, status: &Status, page: &mut MetricsPage) {
        let help = "Keys in all modes. If it only grows, find the writer with distdbctl top.";
        page.gauge("distdb_keys", help, status.keys);
        if let Some(raft) = &status.raft {
            let help = "The used part of the quota. If near it, delete keys or raise --quota.";
            page.gauge("distdb_quota_used_bytes", help, raft.quota_used_bytes);
            let help = "The quota. If it is below --quota, use a larger disk.";
            page.gauge("distdb_quota_bytes", help, raft.quota_bytes.unwrap_or(u64::MAX));
            let help = "Leases. If it only grows, find their owner with distdbctl lease list.";
            page.gauge("distdb_leases", help, raft.leases);
            let help = "Clients that hold or wait for a lock. If many, find it with distdbctl top.";
            page.gauge("distdb_lock_claims", help, raft.claims);
        }
        if let Some(causal) = &status.causal {
            let help = "Keys with concurrent values. If above 0, run distdbctl conflicts list.";
            page.gauge("distdb_conflicts", help, causal.conflicts);
        }
        if status.modes.iter().any(|row| row.mode == Mode::Causal) {
            let help = "Causal writes that only this node has, after 5 s or without a connection. \
                        If above 0, keep its data, and check its links.";
            let unsent = self.node.overdue_causal_writes(self.now());
            page.gauge("distdb_unsent_causal_writes", help, unsent);
        }
        if let Some(age) = self.node.backup_age(self.now()) {
            let help = "Time since the last backup. If high, check the job that makes them.";
            page.gauge("distdb_backup_age_seconds", help, age.as_secs());
        }
    }

    fn add_request_metrics(&self, page: &mut MetricsPage) {
        let meter = &self.clients.meter;
        let help = "Time to answer a read. If high, look for \"slow request\" in the log.";
        page.family("distdb_read_duration_seconds", "histogram", help).histogram("", &meter.reads);
        let help = "Time to answer a write. If high, look for \"slow request\" in the log.";
        page.family("distdb_write_duration_seconds", "histogram", help)
            .histogram("", &meter.writes);
        let help = "Requests that took longer than --slow-request. The log says where.";
        page.counter("distdb_slow_requests_total", help, meter.slow);
        let help = "Requests that the node could not serve. If it grows, run distdbctl explain.";
        page.family("distdb_request_failures_total", "counter", help);
        for code in FAILURES {
            let count = meter.failures.get(&code).unwrap_or(&0);
            page.sample(format_args!("{{code=\"{code}\"}}"), count);
        }
        let (connections, connections_max, refused) = self.clients.connections();
        let help = "Connected clients. If near the limit, find who leaks them with ss -xp.";
        page.gauge("distdb_connections", help, connections);
        let help = "The limit of clients. If too low, raise LimitNOFILE or ulimit -n.";
        page.gauge("distdb_connections_max", help, connections_max);
        let help = "Clients over the limit, of which a user gets a quarter. If it grows, raise it.";
        page.counter("distdb_connections_refused_total", help, refused);
    }

    fn add_machine_metrics(&self, status: &Status, page: &mut MetricsPage) {
        let help = "Time to write and sync the log. If high, give the node a faster disk.";
        page.family("distdb_disk_sync_duration_seconds", "histogram", help)
            .histogram("", &self.clients.meter.syncs);
        if let Some(ratio) = disk::free_ratio(self.storage.disk().path()) {
            let help = "The free part of the data's disk. If low, free space or delete keys.";
            page.gauge("distdb_disk_free_ratio", help, ratio);
        }
        let help = "Whether writes are refused for lack of space. If 1, free space or delete keys.";
        page.gauge("distdb_disk_full", help, u8::from(status.disk_full));
        let help = "Whether the node's files were deleted. If 1, run distdbctl explain at once.";
        page.gauge("distdb_files_lost", help, u8::from(self.fencing.has_lost_files()));
        let help = "1 if this node or another member has a twin. If present, run distdbctl health.";
        if self.fencing.has_twin() || self.twins().next().is_some() {
            page.gauge("distdb_twin", help, 1);
        }
        let clock = Duration::from_millis(self.node.unix_ms(self.now()));
        let help = "The node's wall clock. If it is wrong, check the machine's time service.";
        page.gauge("distdb_clock_seconds", help, clock.as_secs_f64());
        let help = "Time since the daemon started. If it keeps falling to 0, read its log.";
        page.gauge("distdb_uptime_seconds", help, self.origin.elapsed().as_secs());
        if let Ok(cpu) = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID) {
            let help = "CPU time. If near a whole core, find the load with distdbctl top.";
            page.counter("process_cpu_seconds_total", help, Duration::from(cpu).as_secs_f64());
        }
        if let Some(bytes) = memory::resident_bytes() {
            let help = "Memory in use. If too high, lower --quota or --history-size.";
            page.gauge("process_resident_memory_bytes", help, bytes);
        }
        if MemoryShortage::current().is_some() {
            let help = "1 if it uses over half of its memory. If present, run distdbctl explain.";
            page.gauge("distdb_memory_low", help, 1);
        }
    }

    /// Collects the request rates, busiest prefixes and held locks that `distdbctl top` shows.
    pub(super) fn activity(&self) -> Activity {
        let meter = &self.clients.meter;
        let mut locks = Vec::new();
        let mut locks_held = 0;
        if let Some(all) = self.node.raft_mode().map(|raft_mode| &raft_mode.state().locks) {
            locks_held = all.names_held().count();
            locks.extend(all.names_held().take(ROWS_MAX).map(|name| {
                let held = all.held(name);
                let value = held.first.map_or(&[][..], |(_, claim)| claim.value.as_bytes());
                let holder = String::from_utf8_lossy(&value[..value.len().min(HOLDER_BYTES_MAX)]);
                HeldLock { name: name.clone(), holder: holder.into(), waiting: held.waiting }
            }));
        }
        Activity {
            now_us: micros(self.origin.elapsed()),
            reads: meter.reads,
            writes: meter.writes,
            // If the disk's size is unknown, report it as entirely free: this field has no value
            // for "unknown".
            disk_free: disk::free_ratio(self.storage.disk().path()).unwrap_or(1.0),
            prefixes: meter.busiest(Instant::now(), ROWS_MAX),
            locks,
            locks_held,
        }
    }
}

/// Adds metrics that show which members are catching up or stalled, including this node.
fn add_progress_metrics(status: &Status, page: &mut MetricsPage) {
    if status.progress == Some(MemberProgress::Stalled) {
        page.gauge(
            "distdb_stalled",
            "1 if this node is stalled. If present, run distdbctl explain.",
            1,
        );
    }
    let peers = status.peers.iter().map(|peer| (&peer.name, status.progress_of(peer)));
    let own = status.progress.map(|progress| (&status.node, progress));
    let mut behind: Vec<_> = own.into_iter().chain(peers).collect();
    behind
        .retain(|(_, state)| matches!(state, MemberProgress::CatchingUp | MemberProgress::Stalled));
    if !behind.is_empty() {
        let help = "Members that are catching up or stalled. If any, run distdbctl explain there.";
        page.family("distdb_member_behind", "gauge", help);
    }
    for (name, progress) in behind {
        let state = progress.in_words().replace(' ', "_");
        page.sample(format_args!("{{member=\"{name}\",state=\"{state}\"}}"), 1);
    }
}

fn add_agent_metrics(status: &Status, page: &mut MetricsPage) {
    let Some(agents) = status.agents else { return };
    let help = "The cluster's agents. If any are away, run distdbctl member agents.";
    page.family("distdb_agents", "gauge", help);
    page.sample("{state=\"connected\"}", agents.connected);
    page.sample("{state=\"away\"}", agents.away);
}
