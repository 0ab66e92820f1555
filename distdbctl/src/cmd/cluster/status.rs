//! `status`, `members` and `nodes`.

mod comparison;
mod overview;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args as ClapArgs;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::agents::AGENT;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{
    MemberProgress, MemberStatus, PeerState, PeerStatus, RaftStatus, Status, Suspicion,
};
use distdb_protocol::ops::urls::{ListedMember, MemberList};

use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::{self, CliNodeClient, decode, sockets};
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput, or_dash};

#[derive(Debug, ClapArgs)]
pub(crate) struct StatusArgs {
    /// Query every node on this machine; also exit 7 if their states differ at the same log index
    #[arg(long)]
    pub(crate) all: bool,
}

/// The columns of `status`. Add new ones at the end, because scripts may rely on the positions.
const STATUS_COLUMNS: [&str; 28] = [
    "node",
    "state",
    "role",
    "leader",
    "term",
    "revision",
    "keys",
    "state_hash",
    "peers_up",
    "address",
    "reason",
    "commit_index",
    "applied_index",
    "last_index",
    "snapshot_index",
    "leader_contact_ms",
    "disk",
    "peers_lag",
    "peers_down",
    "conflicts",
    "waiting",
    "unacked",
    "cluster_version",
    "held_back_by",
    "zone",
    "zone_voters",
    "agents_connected",
    "agents_away",
];

/// The columns that `--all` shows on a terminal without `-v`.
const BRIEF_COLUMNS: [&str; 7] = ["node", "role", "leader", "revision", "keys", "peers_up", "zone"];

const NODE_COLUMNS: [&str; 9] = [
    "name",
    "state",
    "address",
    "last_contact_ms",
    "lag",
    "reason",
    "suspicion",
    "hears_us",
    "unacked",
];

pub(crate) fn status() -> PreparedRequest {
    PreparedRequest::new(Request::Status, |status: Status| to_output(vec![status]))
}

/// Runs `status` without `--all`. Scripts get the row of one node; a terminal gets the whole
/// cluster, as that node sees it.
pub(crate) fn status_of_one(
    globals: &GlobalFlags,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let is_ambiguous = |error: CliError| error.code == CliErrorCode::Own(LocalErrorCode::Ambiguous);
    if output.is_for_people() && sockets::one(globals).is_err_and(is_ambiguous) {
        return status_of_all(globals, output);
    }
    let mut client = CliNodeClient::new(globals)?;
    let found: Status = decode::result(&status().send(&mut client)?)?;
    // Show only this node's status, without the member list, in two cases. One is output for a
    // script. The other is an agent (a node that only forwards requests) that is connected to no
    // member, and so can't fetch the list.
    if !output.is_for_people() || found.role == AGENT && found.peers.is_empty() {
        return show(vec![found], &[], output);
    }
    let MemberList { members, .. } = client.call(&Request::Members)?;
    let members: Vec<_> = members.into_iter().map(|listed| listed.member).collect();
    output.answer(&CommandOutput::new(
        TextOutput::Prose(verdict(std::slice::from_ref(&found), &[])),
        (),
    ))?;
    let overview = CommandOutput::new(TextOutput::Plain(overview::text(&found, &members)), ());
    let exit = output.answer(&overview.fail_unless(has_no_issues(&found)))?;
    if output.is_verbose() { output.answer(&to_output(vec![found])) } else { Ok(exit) }
}

/// Runs `status --all`: queries every node that has a socket on this machine.
pub(crate) fn status_of_all(
    globals: &GlobalFlags,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let (names, sockets): (Vec<_>, Vec<_>) = sockets::all(globals)?.into_iter().unzip();
    let answers = client::call_each::<Status>(globals, &sockets, &Request::Status, globals.timeout);
    let mut found = Vec::new();
    let mut found_at = Vec::new();
    let mut issues = Vec::new();
    for ((name, socket), answer) in names.iter().zip(sockets).zip(answers) {
        match answer {
            Ok(status) => {
                found.push(status);
                found_at.push(socket);
            }
            Err(error) => issues.push(format!("{name}: {error}")),
        }
    }
    issues.extend(comparison::difference(globals, &found_at, &found));
    show(found, &issues, output)
}

/// Prints a table of the nodes' statuses. Scripts get all columns; a terminal gets a summary line
/// such as `OK` or `DEGRADED` above the table. `issues` are further problems to report, such as a
/// node that did not answer.
fn show(
    found: Vec<Status>,
    issues: &[String],
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let is_ok = issues.is_empty() && found.iter().all(has_no_issues);
    if output.is_for_people() {
        output.answer(&CommandOutput::new(TextOutput::Prose(verdict(&found, issues)), ()))?;
    } else {
        for issue in issues {
            output.note(issue);
        }
    }
    let table = if output.is_for_people() && !output.is_verbose() {
        CommandOutput::each(table(&BRIEF_COLUMNS, &found), found)
    } else {
        to_output(found)
    };
    output.answer(&table.fail_unless(is_ok))
}

/// Summarizes the nodes' statuses in one line that starts with `OK`, `DEGRADED` or `NOT READY`.
/// `others` are further problems to include, such as a node that did not answer.
fn verdict(found: &[Status], others: &[String]) -> String {
    let all: BTreeSet<_> = found.iter().flat_map(issues).chain(others.iter().cloned()).collect();
    if let (true, Some(status)) = (all.is_empty(), found.first()) {
        return format!("OK: {}{}", status.reason, upgrade(status).unwrap_or_default());
    }
    let word = if found.iter().any(|status| status.ready) { "DEGRADED" } else { "NOT READY" };
    format!("{word}: {}. See distdbctl explain", Vec::from_iter(all).join("; "))
}

/// Describes each problem in one node's status, such as a full disk or an unreachable peer.
fn issues(status: &Status) -> Vec<String> {
    let full = |name| format!("the disk of {name} is full");
    let is = |name, progress: MemberProgress| format!("{name} is {}", progress.in_words());
    let peers = status.peers.iter().map(|peer| match peer.state {
        PeerState::Up => peer.disk_full.then(|| full(&peer.name)),
        PeerState::Syncing => Some(if peer.disk_full {
            full(&peer.name)
        } else {
            is(&peer.name, status.progress_of(peer))
        }),
        PeerState::Down => Some(format!("{} is unreachable", peer.name)),
    });
    let unready = (!status.ready).then(|| format!("{}: {}", status.node, status.reason));
    let lag = own_lag(status).map(|progress| is(&status.node, progress));
    let own = [unready.or(lag), status.disk_full.then(|| full(&status.node))];
    own.into_iter().chain(peers).flatten().collect()
}

fn has_no_issues(status: &Status) -> bool {
    issues(status).is_empty()
}

/// Describes an unfinished upgrade, as a suffix for the verdict. Returns `None` if there is none.
fn upgrade(status: &Status) -> Option<String> {
    // `upgrade finalize` is no remedy for a version that the node does not serve.
    let raft = status.raft.as_ref().filter(|raft| raft.node_version <= raft.cluster_version + 1)?;
    let version = raft.cluster_version;
    let names = raft.held_back_by.iter();
    if raft.held_back_by.is_empty() {
        let next = || format!("; at version {version} until distdbctl upgrade finalize");
        return (raft.node_version > version).then(next);
    }
    Some(format!("; held at version {version} by {}", join_or_dash(names.map(NodeName::to_string))))
}

/// Builds the full table for the statuses, with a failing exit code if any of them shows a problem.
fn to_output(found: Vec<Status>) -> CommandOutput<Status> {
    let text = table(&STATUS_COLUMNS, &found);
    let is_ok = found.iter().all(has_no_issues);
    CommandOutput::each(text, found).fail_unless(is_ok)
}

/// Builds the table that `status` prints, with one row per node. The trailing columns about zones
/// and agents (nodes that only forward requests) are left out unless the cluster uses them, so
/// existing scripts see unchanged output.
fn table(columns: &'static [&'static str], found: &[Status]) -> TextOutput {
    let has_zones = found.iter().any(|status| !status.zones.is_empty());
    let has_agents = found.iter().any(|status| status.agents.is_some());
    let end = if has_zones { "agents_connected" } else { "zone" };
    let shows_all = has_agents && columns.contains(&"agents_connected");
    let columns =
        &columns[..columns.iter().take_while(|column| shows_all || **column != end).count()];
    let row = |status: &Status| {
        let cells = STATUS_COLUMNS.iter().zip(status_row(status));
        cells.filter(|(column, _)| columns.contains(column)).map(|(_, cell)| cell).collect()
    };
    TextOutput::Table(columns, found.iter().map(row).collect())
}

fn status_row(status: &Status) -> Vec<String> {
    let up = status.peers.iter().filter(|peer| peer.state == PeerState::Up).count();
    let leader = status.leader.as_ref().map_or("-", NodeName::as_str);
    vec![
        status.node.to_string(),
        own_state(status).as_str().to_owned(),
        status.role.clone(),
        leader.to_owned(),
        status.term.to_string(),
        status.revision.to_string(),
        status.keys.to_string(),
        status.state_hash.clone(),
        format!("{up}/{}", status.peers.len()),
        status.address.clone(),
        status.reason.clone(),
        status.commit_index.to_string(),
        status.applied_index.to_string(),
        status.last_index.to_string(),
        status.snapshot_index.to_string(),
        or_dash(status.leader_contact_ms),
        if status.disk_full { "full" } else { "ok" }.to_owned(),
        join_or_dash(status.peers.iter().map(|peer| format!("{}={}", peer.name, peer.lag))),
        join_or_dash(status.peers.iter().filter(|peer| peer.state == PeerState::Down).map(down)),
        or_dash(status.causal.as_ref().map(|causal| causal.conflicts)),
        or_dash(status.causal.as_ref().map(|causal| causal.waiting)),
        join_or_dash(status.peers.iter().filter_map(unacked)),
        or_dash(status.raft.as_ref().and_then(RaftStatus::known_version)),
        join_or_dash(
            status.raft.iter().flat_map(|raft| &raft.held_back_by).map(NodeName::to_string),
        ),
        or_dash(status.zone.as_ref()),
        join_or_dash(
            status.zones.iter().map(|zone| format!("{}={}", zone.name, zone.voters.len())),
        ),
        or_dash(status.agents.map(|agents| agents.connected)),
        or_dash(status.agents.map(|agents| agents.away)),
    ]
}

/// Formats `PEER=N`, where N is the number of writes that the peer has not acknowledged yet.
fn unacked(peer: &PeerStatus) -> Option<String> {
    peer.unacked.map(|unacked| format!("{}={unacked}", peer.name))
}

fn join_or_dash(texts: impl Iterator<Item = String>) -> String {
    let texts: Vec<_> = texts.collect();
    if texts.is_empty() { "-".to_owned() } else { texts.join(", ") }
}

fn down(peer: &PeerStatus) -> String {
    match &peer.reason {
        Some(reason) => format!("{} ({reason})", peer.name),
        None => peer.name.to_string(),
    }
}

fn own_state(status: &Status) -> PeerState {
    if status.ready && own_lag(status).is_none() { PeerState::Up } else { PeerState::Syncing }
}

/// Returns the node's replication progress, or `None` if it has caught up or reports none.
fn own_lag(status: &Status) -> Option<MemberProgress> {
    status.progress.filter(|progress| *progress != MemberProgress::CaughtUp)
}

pub(crate) fn members() -> PreparedRequest {
    PreparedRequest::new(Request::Members, |MemberList { members, .. }: MemberList| {
        const WITH_URLS: &[&str] =
            &["name", "id", "address", "role", "state", "client_urls", "link", "zone"];
        const WITHOUT_URLS: &[&str] = &["name", "id", "address", "role", "state", "link"];
        // Optional columns appear only if needed, so that the output for other clusters stays
        // compatible. `client_urls` needs a gateway, and `link` a one-way link. `zone` needs zones;
        // it is the last column, and brings the other two with it.
        let has_zones = members.iter().any(|listed| listed.zone.is_some());
        let has_urls = has_zones || members.iter().any(|listed| !listed.client_urls.is_empty());
        let has_one_way = has_zones || members.iter().any(|listed| listed.one_way);
        let row = |listed: &ListedMember| {
            let urls = Some(listed.client_urls.join(",")).filter(|urls| !urls.is_empty());
            let link = has_one_way.then(|| or_dash(listed.one_way.then_some("one-way")));
            let row = member_row(&listed.member).into_iter();
            let zone = has_zones.then(|| or_dash(listed.zone.as_ref()));
            row.chain(has_urls.then(|| or_dash(urls))).chain(link).chain(zone).collect()
        };
        let columns = if has_urls { WITH_URLS } else { WITHOUT_URLS };
        let columns = &columns
            [..5 + [has_urls, has_one_way, has_zones].map(usize::from).iter().sum::<usize>()];
        let is_ok = members.iter().all(|listed| listed.member.state == PeerState::Up);
        CommandOutput::each(TextOutput::Table(columns, members.iter().map(row).collect()), members)
            .fail_unless(is_ok)
    })
}

fn member_row(member: &MemberStatus) -> Vec<String> {
    vec![
        member.name.to_string(),
        member.id.to_string(),
        member.address.clone(),
        member.role.clone(),
        member.state.as_str().to_owned(),
    ]
}

/// Prepares `nodes`, which lists a node and its peers as that node sees them.
pub(crate) fn nodes() -> PreparedRequest {
    PreparedRequest::new(Request::Status, |status: Status| {
        let own = PeerStatus {
            name: status.node.clone(),
            address: status.address.clone(),
            state: own_state(&status),
            last_contact_ms: Some(0),
            lag: 0,
            reason: None,
            suspicion: None,
            unacked: None,
            disk_full: false,
        };
        let is_ok = has_no_issues(&status);
        let nodes: Vec<_> = [own].into_iter().chain(status.peers).collect();
        let text = TextOutput::Table(&NODE_COLUMNS, nodes.iter().map(node_row).collect());
        CommandOutput::each(text, nodes).fail_unless(is_ok)
    })
}

fn node_row(node: &PeerStatus) -> Vec<String> {
    vec![
        node.name.to_string(),
        node.state.as_str().to_owned(),
        node.address.clone(),
        or_dash(node.last_contact_ms),
        node.lag.to_string(),
        or_dash(node.reason.as_ref()),
        or_dash(node.suspicion.as_ref().map(suspicion)),
        node.suspicion.as_ref().map_or("-", hears_us).to_owned(),
        or_dash(node.unacked),
    ]
}

/// Formats the failure detector's suspicion level and, for a suspected peer, how long it has been
/// suspected.
fn suspicion(suspicion: &Suspicion) -> String {
    let level = format!("{:.1}", suspicion.level);
    match (suspicion.suspected, suspicion.since_ms) {
        (false, _) => level,
        (true, None) => format!("{level} suspected"),
        (true, Some(ms)) => {
            let since = humantime::format_duration(Duration::from_secs(ms / 1_000));
            format!("{level} suspected {since}")
        }
    }
}

fn hears_us(suspicion: &Suspicion) -> &'static str {
    match suspicion.hears_us {
        None => "-",
        Some(true) => "yes",
        Some(false) => "no",
    }
}

#[cfg(test)]
mod tests;
