//! Renders `/metrics`: the gateway's own metrics, and the daemon's metrics under etcd's names.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use distdb_client::tokio::Client;
use distdb_protocol::ops::metrics::{Histogram, Metrics};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::{MemberStatus, Members, PeerState, Status};
use distdb_service::metrics::MetricsPage;
use serde::de::DeserializeOwned;

use crate::api::cluster::{db_bytes, votes};
use crate::api::version;
use crate::metrics;
use crate::node::NodeHandle;
use crate::node::leader_monitor::LeaderPresence;

/// If the daemon does not answer within this time, its metrics are left out of the scrape.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Renders the text of `/metrics`. `node` is `None` while the daemon is not serving.
pub(super) async fn scrape(daemon: &Client, node: Option<&NodeHandle>) -> String {
    let (status, measured, members) = tokio::join!(
        try_request::<Status>(daemon, Request::Status),
        try_request::<Metrics>(daemon, Request::Metrics),
        try_request::<Members>(daemon, Request::Members),
    );
    let is_led = node.is_some_and(|node| node.leader.presence() == LeaderPresence::Known);
    let mut page = metrics::render(node.is_some(), is_led);
    let has_leader = status.as_ref().map_or(is_led, |status| status.leader.is_some());
    let help = "Whether the daemon runs and knows a leader.";
    page.gauge("etcd_server_has_leader", help, u8::from(has_leader));
    if let (Some(status), Some(Metrics { text }), Some(Members { mut members })) =
        (status, measured, members)
    {
        members.retain(|member| member.id != status.id);
        write_member(&status, &mut page);
        write_store(&status, &mut page);
        write_measured(&text, &mut page);
        write_peers(&status, &members, &text, &mut page);
    }
    page.into_text()
}

/// Sends a request to the daemon, which may be down. Returns `None` on any error or timeout.
pub(super) async fn try_request<R: DeserializeOwned>(
    daemon: &Client,
    request: Request,
) -> Option<R> {
    daemon.with_timeout(TIMEOUT).request(Call::new(request)).await.ok()?.0.result
}

fn write_member(status: &Status, page: &mut MetricsPage) {
    let Status { id, role, commit_index, applied_index, .. } = status;
    page.family("etcd_server_id", "gauge", "The member's id.");
    page.sample(format_args!(r#"{{server_id="{:x}"}}"#, id.0), 1);
    page.gauge("etcd_server_is_leader", "Whether it leads.", u8::from(role == "leader"));
    page.gauge("etcd_server_is_learner", "Whether it has no vote.", u8::from(!votes(role)));
    page.gauge("etcd_server_proposals_committed_total", "The last committed entry.", commit_index);
    page.gauge("etcd_server_proposals_applied_total", "The last applied entry.", applied_index);
}

fn write_store(status: &Status, page: &mut MetricsPage) {
    let Some(raft) = &status.raft else { return };
    let (server, cluster) = (version::SERVER, version::CLUSTER);
    page.family("etcd_server_version", "gauge", "The version of etcd that is reported.");
    page.sample(format_args!(r#"{{server_version="{server}"}}"#), 1);
    page.family("etcd_cluster_version", "gauge", "The same for the cluster.");
    page.sample(format_args!(r#"{{cluster_version="{}"}}"#, cluster.trim_end_matches(".0")), 1);
    if let Some(quota) = raft.quota_bytes {
        page.gauge("etcd_server_quota_backend_bytes", "The quota.", quota);
    }
    for name in ["etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"] {
        page.gauge(name, "The used part of the quota.", db_bytes(status));
    }
    page.gauge("etcd_debugging_mvcc_keys_total", "Keys in all modes.", status.keys);
    page.gauge("etcd_debugging_mvcc_current_revision", "The latest revision.", status.revision);
    page.gauge("etcd_debugging_mvcc_compact_revision", "The oldest revision kept.", raft.floor);
}

/// Copies some of the daemon's metrics, given as Prometheus `text`, to `page` under etcd's names.
fn write_measured(text: &str, page: &mut MetricsPage) {
    page.family("etcd_server_leader_changes_seen_total", "counter", "New leaders.");
    for (rest, value) in samples(text, "distdb_leader_changes_total") {
        page.sample(rest, value);
    }
    let help = "Time to write and sync the log.";
    page.family("etcd_disk_wal_fsync_duration_seconds", "histogram", help);
    for (rest, value) in samples(text, "distdb_disk_sync_duration_seconds") {
        page.sample(rest, value);
    }
    let name = "process_resident_memory_bytes";
    if let Some(((_, daemon), own)) = samples(text, name).next().zip(resident_bytes()) {
        page.gauge(name, "Memory of the daemon and this gateway together.", daemon + own);
    }
}

fn write_peers(status: &Status, peers: &[MemberStatus], text: &str, page: &mut MetricsPage) {
    static ROUND_TRIPS: Mutex<BTreeMap<u64, Histogram>> = Mutex::new(BTreeMap::new());
    let mut known = ROUND_TRIPS.lock().unwrap_or_else(PoisonError::into_inner);
    // Empty the map of round-trip histograms. The loop below puts back those of the current peers,
    // so the histograms of removed members are dropped.
    let before = std::mem::take(&mut *known);
    let latest: BTreeMap<_, _> = samples(text, r#"distdb_delay_seconds{part="link","#).collect();
    let help = "The daemon's latest round trip to a peer, sampled at each scrape.";
    page.family("etcd_network_peer_round_trip_time_seconds", "histogram", help);
    for MemberStatus { id, name, state, .. } in peers {
        let mut histogram = before.get(&id.0).copied().unwrap_or_default();
        if *state != PeerState::Down
            && let Some(seconds) = latest.get(format!(r#"peer="{name}"}}"#).as_str())
            && let Ok(took) = Duration::try_from_secs_f64(*seconds)
        {
            histogram.add(took);
        }
        page.histogram(&format!(r#"To="{:x}""#, id.0), &histogram);
        known.insert(id.0, histogram);
    }
    page.family("etcd_network_active_peers", "gauge", "Whether a peer is connected.");
    for MemberStatus { id, state, .. } in peers {
        let labels = format!(r#"{{Local="{:x}",Remote="{:x}"}}"#, status.id.0, id.0);
        page.sample(labels, u8::from(*state != PeerState::Down));
    }
}

/// Finds the samples in Prometheus `text` whose lines begin with `start`. Yields the rest of each
/// sample's name and labels, and its value.
fn samples<'a>(text: &'a str, start: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    let lines = text.lines().filter_map(move |line| line.strip_prefix(start)?.rsplit_once(' '));
    lines.filter_map(|(rest, value)| Some((rest, value.parse().ok()?)))
}

fn resident_bytes() -> Option<f64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.split_once("VmRSS:")?.1.split_whitespace().next()?;
    Some(kib.parse::<f64>().ok()? * 1024.0)
}
