//! The list of members that `status` shows on a terminal.

use distdb_protocol::ops::status::{MemberProgress, MemberStatus, PeerState, Status};
use distdb_protocol::ops::usage::{Usage, size_text};

use crate::output::table;

const HEADER: [&str; 5] = ["MEMBER", "ROLE", "ZONE", "ADDRESS", "STATE"];
const ZONE_COLUMN: usize = 2;

/// Formats a summary line for the queried node, followed by a table of the members.
pub(super) fn text(status: &Status, members: &[MemberStatus]) -> String {
    let header = HEADER.map(str::to_owned);
    let rows = members.iter().map(|member| row(status, member));
    let mut rows: Vec<_> = [header].into_iter().chain(rows).map(Vec::from).collect();
    if status.zones.is_empty() {
        for row in &mut rows {
            drop(row.remove(ZONE_COLUMN));
        }
    }
    let Status { node, keys, revision, .. } = status;
    let noun = if *keys == 1 { "key" } else { "keys" };
    let lines = table::aligned(&rows);
    let agents = status
        .agents
        .map(|agents| format!("; agents: {} connected, {} away", agents.connected, agents.away));
    let agents = agents.unwrap_or_default();
    let usage = status.usage.as_ref().map(usage_lines).unwrap_or_default();
    format!("As seen by {node}: {keys} {noun}, revision {revision}{agents}\n{usage}\n{lines}")
}

/// Formats what takes the node's space: first the keys, and then what is kept beside them.
fn usage_lines(usage: &Usage) -> String {
    let list = |kinds: &[(&str, u64)]| {
        let kinds = kinds.iter().map(|(kind, bytes)| format!("{kind} {}", size_text(*bytes)));
        kinds.collect::<Vec<_>>().join(", ")
    };
    let keys = list(&[
        ("raft", usage.raft_bytes),
        ("causal", usage.causal_bytes),
        ("broadcast", usage.broadcast_bytes),
    ]);
    let others = list(&[
        ("history", usage.history_bytes),
        ("clients", usage.clients_bytes),
        ("--once IDs", usage.once_bytes),
        ("tombstones", usage.tombstones_bytes),
    ]);
    let quota = usage.quota_bytes.zip(usage.quota_set_by.as_ref());
    let quota =
        quota.map(|(bytes, member)| format!("; quota {}, set by {member}", size_text(bytes)));
    format!("Keys: {keys}{}\nAlso: {others}\n", quota.unwrap_or_default())
}

fn row(status: &Status, member: &MemberStatus) -> [String; 5] {
    let peer = status.peers.iter().find(|peer| peer.name == member.name);
    let is_full =
        peer.map_or(member.name == status.node && status.disk_full, |peer| peer.disk_full);
    let detail = match member.state {
        PeerState::Down => peer.and_then(|peer| peer.reason.as_deref()),
        PeerState::Up | PeerState::Syncing => is_full.then_some("disk full"),
    };
    let progress = peer.map_or(status.progress, |peer| Some(status.progress_of(peer)));
    let state =
        if progress == Some(MemberProgress::Stalled) { "stalled" } else { member.state.as_str() };
    let state = detail.map_or_else(|| state.to_owned(), |detail| format!("{state} ({detail})"));
    // Clusters in broadcast mode have no roles.
    let role = if member.role == "none" { "-" } else { &member.role };
    let zone = match status.zones.iter().find(|zone| zone.members.contains(&member.name)) {
        Some(zone) if zone.preferred => format!("{} (preferred)", zone.name),
        Some(zone) if !zone.name.is_empty() => zone.name.clone(),
        Some(_) | None => "-".to_owned(),
    };
    [member.name.to_string(), role.to_owned(), zone, member.address.clone(), state]
}
