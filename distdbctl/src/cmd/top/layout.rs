//! Lays out the screen of `top` as lines of plain text that fit in 80 columns.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::ops::metrics::{Activity, HeldLock, Histogram};
use distdb_protocol::ops::status::{MemberProgress, MemberStatus, PeerState, Status};
use serde::Serialize;
use textwrap::core::display_width;

use crate::cmd::top::{ClusterSample, TopNodeReport};
use crate::cmd::trace::event::{NodeNames, TraceEvent};
use crate::output::answer::or_dash;

/// The column headings of the member table in `top`. `WIDTHS` has the width of each column from
/// `WRITES/S` on.
const HEADER: &str = "NODE ROLE STATE WRITES/S AVG 99% READS/S AVG 99% LAG DISK";
const WIDTHS: [usize; 8] = [9, 6, 6, 8, 6, 6, 6, 5];

/// The width, in characters, of a row in the member table of `top`, not counting the node's name.
const ROW_WIDTH: usize = 69;

/// How many lines below the member table of `top` are taken by headings, blank lines and the status
/// line. The remaining height is shared by the lists of prefixes, locks and events.
const OTHER_LINES: usize = 5;

/// One member's row in the table of `distdbctl top`. The read and write rates count the requests
/// that this member's own clients have sent since the previous refresh.
#[derive(Debug, Serialize)]
pub(super) struct TopMemberRow {
    node: NodeName,
    role: String,
    state: &'static str,
    suspected_by: Vec<NodeName>,
    /// The peers whose messages don't reach this member, although the opposite direction works (a
    /// one-way link).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    does_not_hear: Vec<NodeName>,
    writes: Option<RequestRate>,
    reads: Option<RequestRate>,
    lag: Option<u64>,
    disk_used_percent: Option<f64>,
}

#[derive(Debug, Clone, Copy, Serialize)]
struct RequestRate {
    per_second: f64,
    mean_ms: Option<f64>,
    /// The 99th percentile of the latency, rounded up to a histogram bucket's bound. `None` if
    /// there were no requests, or if it exceeds the highest bound.
    p99_ms: Option<f64>,
}

pub(super) fn rows(cluster: &ClusterSample) -> Vec<TopMemberRow> {
    cluster.own.members.members.iter().map(|member| row(cluster, member)).collect()
}

fn row(cluster: &ClusterSample, member: &MemberStatus) -> TopMemberRow {
    let report = cluster.reports.get(&member.name);
    let before = cluster.before.get(&member.name);
    let rate = |of: fn(&Activity) -> Histogram| {
        let now = &report?.activity;
        let before = &before?.activity;
        // The microseconds between the node's previous and current report. The node's clock is
        // reset by a restart, so the difference may not be positive; no request rate is shown then.
        let us = now.now_us.checked_sub(before.now_us).filter(|us| *us > 0)?;
        let new = of(now).since(&of(before));
        let count = new.count() as f64;
        let is_any = new.count() > 0;
        Some(RequestRate {
            per_second: count * 1e6 / us as f64,
            mean_ms: is_any.then(|| new.sum_us as f64 / 1e3 / count),
            p99_ms: new.p99_us().filter(|_| is_any).map(|us| us as f64 / 1e3),
        })
    };
    let views = cluster.reports.iter().filter_map(|(name, report)| {
        Some((name, report.status.peers.iter().find(|peer| peer.name == member.name)?))
    });
    let suspecting = views.clone().filter(|(_, peer)| {
        peer.state == PeerState::Down
            || peer.suspicion.as_ref().is_some_and(|suspicion| suspicion.suspected)
    });
    let suspected_by: Vec<_> = suspecting.map(|(name, _)| name.clone()).collect();
    let unheard = views.clone().filter(|(_, peer)| peer.is_one_way());
    let does_not_hear = unheard.map(|(name, _)| name.clone()).collect();
    let state = match (member.state, report) {
        (PeerState::Up, None) => "silent",
        (PeerState::Up, Some(_)) if !suspected_by.is_empty() => "suspect",
        (PeerState::Up | PeerState::Syncing, Some(report)) if report.status.disk_full => "full",
        (PeerState::Syncing, Some(report))
            if report.status.progress == Some(MemberProgress::Stalled) =>
        {
            "stalled"
        }
        (state, _) => state.as_str(),
    };
    TopMemberRow {
        node: member.name.clone(),
        role: member.role.clone(),
        state,
        suspected_by,
        does_not_hear,
        writes: rate(|activity| activity.writes),
        reads: rate(|activity| activity.reads),
        lag: views.filter_map(|(_, peer)| peer.behind()).max(),
        disk_used_percent: report.map(|report| (100.0 - report.activity.disk_free * 100.0).ceil()),
    }
}

pub(super) fn lines(cluster: &ClusterSample, (width, height): (usize, usize)) -> Vec<String> {
    let Status { node, leader, term, keys, revision, raft, .. } = &cluster.own.status;
    let leader = match leader {
        Some(name) => format!("leader {name}, term {term}"),
        None if raft.is_some() => format!("no leader, term {term}"),
        None => "broadcast mode".to_owned(),
    };
    let rows = rows(cluster);
    let up = rows.iter().filter(|row| row.state != "down").count();
    let all = rows.len();
    let add = |sum, rate: RequestRate| sum + rate.per_second;
    let writes = rows.iter().filter_map(|row| row.writes).fold(0.0, add);
    let reads = rows.iter().filter_map(|row| row.reads).fold(0.0, add);
    let mut lines = vec![
        format!("{leader}, {up} of {all} up, as {node} sees it"),
        format!("{writes:.0} writes/s, {reads:.0} reads/s, {keys} keys, revision {revision}"),
        String::new(),
    ];
    lines.extend(members(&rows, width));
    lines.extend(findings(cluster));
    let rows_max = (height.saturating_sub(lines.len() + OTHER_LINES) / 2).max(3);
    lines.push(String::new());
    lines.extend(prefixes_and_locks(cluster, width, rows_max));
    lines.extend([String::new(), "LAST EVENTS".to_owned()]);
    lines.extend(events(cluster, rows_max));
    lines.iter().map(|line| cut(line.trim_end(), width)).collect()
}

fn members(rows: &[TopMemberRow], width: usize) -> Vec<String> {
    let longest = rows.iter().map(|row| row.node.as_str().len()).fold("NODE".len(), usize::max);
    let name_width = longest.min(width.saturating_sub(ROW_WIDTH).max(8));
    let line = |cells: Vec<String>| {
        let start = format!(
            "{:name_width$} {:9}{:7}",
            cut_inside(&cells[0], name_width),
            cells[1],
            cells[2]
        );
        cells[3..]
            .iter()
            .zip(WIDTHS)
            .fold(start, |line, (cell, width)| format!("{line}{cell:>width$}"))
    };
    let mut lines = vec![line(HEADER.split(' ').map(str::to_owned).collect())];
    for row in rows {
        let role = if row.role == "candidate" { "electing" } else { &row.role };
        let words = [row.node.as_str(), role, row.state].map(str::to_owned);
        let lag = row.lag.map(|lag| if lag < 100_000 { lag.to_string() } else { ">99k".into() });
        let rest = [lag, row.disk_used_percent.map(|used| format!("{used}%"))].map(or_dash);
        lines.push(line([&words[..], &cells(row.writes), &cells(row.reads), &rest].concat()));
    }
    lines.extend(rows.iter().filter(|row| !row.suspected_by.is_empty()).map(|row| {
        let names: Vec<_> = row.suspected_by.iter().map(NodeName::as_str).collect();
        format!("! {} is suspected by {}", row.node, names.join(", "))
    }));
    lines.extend(rows.iter().filter(|row| !row.does_not_hear.is_empty()).map(|row| {
        let names: Vec<_> = row.does_not_hear.iter().map(NodeName::as_str).collect();
        format!("! one-way link: {} does not hear {}", row.node, names.join(", "))
    }));
    lines
}

/// Returns one warning line for each slow disk or link, even if several nodes report it.
fn findings(cluster: &ClusterSample) -> Vec<String> {
    let mut lines = BTreeMap::new();
    for Fact { what, is, .. } in cluster.reports.values().flat_map(|report| &report.findings) {
        let measured = is.rsplit_once(" takes ").or_else(|| is.rsplit_once(" has been "));
        let subject = measured.map_or(is.as_str(), |(subject, _)| subject);
        let words: BTreeSet<&str> = subject.split(' ').collect();
        lines.entry((what, words)).or_insert_with(|| format!("! {what}: {is}"));
    }
    lines.into_values().collect()
}

fn cells(rate: Option<RequestRate>) -> [String; 3] {
    let time = |ms: f64| match ms {
        ..9.95 => format!("{ms:.1}ms"),
        ..999.5 => format!("{ms:.0}ms"),
        _ => format!("{:.0}s", ms / 1e3),
    };
    let mean = rate.and_then(|rate| rate.mean_ms).map(time);
    let p99 =
        rate.filter(|_| mean.is_some()).map(|rate| rate.p99_ms.map_or(">5s".to_owned(), time));
    [rate.map(|rate| format!("{:.0}", rate.per_second)), mean, p99].map(or_dash)
}

/// Lays out the busiest prefixes and the held locks as two tables, side by side.
fn prefixes_and_locks(cluster: &ClusterSample, width: usize, rows_max: usize) -> Vec<String> {
    let mut rates = BTreeMap::<&str, f64>::new();
    for (prefix, rate) in cluster.reports.values().flat_map(|report| &report.activity.prefixes) {
        *rates.entry(if prefix.is_empty() { "(all keys)" } else { prefix }).or_default() += rate;
    }
    let mut rates: Vec<_> = rates.into_iter().collect();
    rates.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    let Activity { locks, locks_held, .. } = &cluster.own.activity;
    let left = (width * 2 / 5).saturating_sub(8);
    let prefix = |(name, rate): &(&str, f64)| {
        format!("{}{rate:>8.1}", cut(&format!("{name}{:left$}", ""), left))
    };
    let lock = |HeldLock { name, holder, waiting }: &HeldLock| {
        let name = cut_inside(name.as_str(), width / 4);
        let holder = cut(holder, width / 5);
        format!("{name} by {holder}, {waiting} wait")
    };
    let line = |at| {
        let prefix = rates.get(at).map_or(" ".repeat(left + 8), prefix);
        format!("{prefix}   {}", locks.get(at).map(lock).unwrap_or_default())
    };
    let header = format!("{:left$}{:>8}   LOCKS HELD: {locks_held}", "BUSIEST PREFIXES", "REQ/S");
    [header].into_iter().chain((0..rows_max.min(rates.len().max(locks.len()))).map(line)).collect()
}

/// Returns a line for each of the members' latest events, newest first, up to `rows_max`.
fn events(cluster: &ClusterSample, rows_max: usize) -> Vec<String> {
    let mut events = Vec::new();
    for TopNodeReport { news, activity, .. } in cluster.reports.values() {
        let read = |line: &serde_json::Value| TraceEvent::read(line.clone(), Some(activity.now_us));
        events.extend(news.iter().rev().filter_map(read));
    }
    events.sort_by_key(|event| event.age_us);
    let mut names = NodeNames::of(&events);
    names.add(&cluster.own.members);
    let line = |event: &TraceEvent| {
        let age = match event.age_us? / 1_000_000 {
            seconds @ ..120 => format!("{seconds}s"),
            seconds @ ..7_200 => format!("{}m", seconds / 60),
            seconds => format!("{}h", seconds / 3_600),
        };
        Some(format!("{age:>5} ago  {} {}", event.node, names.sentence(event)?))
    };
    events.iter().filter_map(line).take(rows_max).collect()
}

/// Truncates `text` to `width` terminal columns, and replaces control characters with spaces.
pub(super) fn cut(text: &str, width: usize) -> String {
    let mut text: String = text.replace(char::is_control, " ").chars().take(width).collect();
    while display_width(&text) > width {
        text.pop();
    }
    text
}

/// Shortens `text` to `width` by replacing its middle with `~`. The end is kept, because names
/// often differ only there.
fn cut_inside(text: &str, width: usize) -> String {
    let Some(excess) = text.chars().count().checked_sub(width + 1) else { return text.to_owned() };
    let end: String = text.chars().skip(width / 2 + excess + 2).collect();
    format!("{}~{end}", cut(text, width / 2))
}
