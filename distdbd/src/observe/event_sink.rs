//! Passes the core's events to logs, the flight recorder and the trace file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use common::observe::{CausalEvent, Event, Observed};
use common::storage::is_full;
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops;
use distdb_protocol::ops::admin::Recent;

use crate::observe::flight_recorder::FlightRecorder;
use crate::observe::trace_file::TraceFile;

/// Passes each event of the core to the log, the flight recorder and the trace file.
#[derive(Debug)]
pub(crate) struct DiagnosticEventSink {
    node: NodeName,
    id: NodeId,
    recorder: FlightRecorder,
    trace: Option<TraceFile>,
    names: NodeNameCache,
}

/// The names of other nodes, for log messages. Each name has the sequence number of its last
/// mention, so that the oldest can be evicted.
#[derive(Debug, Default)]
struct NodeNameCache {
    known: BTreeMap<NodeId, (NodeName, u64)>,
    mentions: u64,
}

impl NodeNameCache {
    /// The most node names that are cached for log messages: far more than a cluster has members.
    /// Once a name is evicted, log messages show the node's id instead.
    const MAX: usize = 4_096;

    fn learn(&mut self, event: &Event) {
        if let Event::Link { peer: id, name, .. } | Event::Member { id, name, .. } = event {
            self.mentions += 1;
            self.known.insert(*id, (name.clone(), self.mentions));
            if self.known.len() > Self::MAX {
                let oldest = self.known.values().map(|(_, mention)| *mention).min();
                self.known.retain(|_, (_, mention)| Some(*mention) != oldest);
            }
        }
    }

    fn of(&self, id: &NodeId) -> String {
        self.known.get(id).map_or_else(|| id.to_string(), |(name, _)| name.to_string())
    }
}

impl DiagnosticEventSink {
    pub(crate) fn new(node: NodeName, id: NodeId, trace: Option<&Path>) -> io::Result<Self> {
        let trace = trace.map(TraceFile::open).transpose()?;
        Ok(Self {
            node,
            id,
            recorder: FlightRecorder::default(),
            trace,
            names: NodeNameCache::default(),
        })
    }

    /// The Lamport clock in the last line that the trace file had at startup. The node continues
    /// its clock from there. 0 if there is no trace file.
    pub(crate) fn clock(&self) -> u64 {
        self.trace.as_ref().map_or(0, |trace| trace.clock)
    }

    /// Passes `events` to the log, the trace file and the flight recorder (the in-memory buffer of
    /// recent events). Returns true if any event changes state that other tasks may need to know,
    /// such as a peer link, a Raft role or the membership.
    ///
    /// # Errors
    ///
    /// Fails if the trace file can't be written. A full disk is no error: it only ends the trace.
    pub(crate) fn observe(&mut self, at: Duration, events: Vec<Observed>) -> io::Result<bool> {
        let written =
            self.trace.as_mut().map(|trace| trace.write((&self.node, self.id), at, &events));
        match written {
            Some(Err(error)) if is_full(&error) => {
                tracing::error!(%error, "can't write the trace; continuing without it");
                self.trace = None;
            }
            Some(outcome) => outcome?,
            None => {}
        }
        let mut has_changed = false;
        for observed in events {
            self.names.learn(&observed.event);
            log(&self.names, &observed.event);
            has_changed |= observed.event.is_news();
            self.recorder.take(at, observed);
        }
        Ok(has_changed)
    }

    /// Returns the newest events from the in-memory event buffer, within the age and count that
    /// `recent` requests.
    pub(crate) fn recent(&self, now: Duration, recent: Recent) -> ops::trace::Trace {
        self.recorder.query((&self.node, self.id), now, recent)
    }

    /// Returns the last `limit` events about links, roles and members.
    pub(crate) fn state_changes(&self, limit: usize) -> Vec<serde_json::Value> {
        self.recorder.state_changes((&self.node, self.id), limit)
    }
}

/// Logs changes of state. Events of single writes are only logged at level trace.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are about raft mode")]
fn log(names: &NodeNameCache, event: &Event) {
    let of = |peer| names.of(peer);
    match event {
        Event::Start { incarnation } => tracing::info!(incarnation = incarnation.0, "started"),
        Event::Link { peer, name, incarnation } => {
            tracing::info!(%name, id = %peer, incarnation = incarnation.0, "peer connected");
        }
        Event::Unlink { peer, reason } => {
            tracing::warn!(peer = of(peer), reason, "peer disconnected");
        }
        Event::Miss { from, writes } => {
            tracing::warn!(peer = of(from), writes, "missed writes from a peer; fetching its keys");
        }
        Event::ImplausibleWallClock { unix_us } => tracing::warn!(
            unix_time = unix_us / 1_000_000,
            "the wall clock is wrong, so this node's new broadcast writes can lose against those \
             that it made before its restart; set the clock"
        ),
        Event::BecomeReady { how, keys } => tracing::info!(?how, keys, "ready to serve"),
        Event::DonorBehind { donor } => {
            tracing::info!(peer = of(donor), "the sync source is behind");
        }
        Event::Repair { changed } => tracing::info!(changed, "ended a merge of peers' keys"),
        Event::Member { id, name, address } => {
            tracing::info!(%name, %id, address, "learned of a member");
        }
        Event::RaiseHeld { reason } => tracing::warn!("the version is not raised: {reason}"),
        Event::NameTaken { id, name } => {
            tracing::warn!(%name, %id, "refused a node: its name is taken");
        }
        Event::RequestSync { donor, session, chunk } => {
            tracing::debug!(peer = of(donor), session, chunk, "requesting a chunk");
        }
        Event::ServeSync { to, session, chunk, entries, done } => {
            tracing::debug!(peer = of(to), session, chunk, entries, done, "sending a chunk");
        }
        Event::MergeChunk { donor, session, entries, won, done } => {
            tracing::debug!(peer = of(donor), session, entries, won, done, "merged a chunk");
        }
        Event::Causal(event) => log_causal(names, event),
        other => log_raft(names, other),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the rest is about single writes")]
fn log_raft(names: &NodeNameCache, event: &Event) {
    let of = |peer| names.of(peer);
    match event {
        Event::BecomePreCandidate { term } => tracing::info!(term, "no contact with a leader"),
        Event::BecomeCandidate { term, .. } => tracing::info!(term, "starting an election"),
        Event::HandleRequestVote { from, term, ballot, granted, .. } => {
            tracing::debug!(peer = of(from), term, ?ballot, granted, "received a vote request");
        }
        Event::BecomeLeader { term } => tracing::info!(term, "became leader"),
        Event::StepDown { term } => tracing::info!(term, "stepped down to follower"),
        Event::LoseQuorum { term } => tracing::warn!(term, "lost contact with the majority"),
        Event::Follow { term, leader } => {
            tracing::info!(term, peer = of(leader), "following a leader");
        }
        Event::ProposeConfiguration { index, .. } => {
            tracing::info!(index, "membership change proposed");
        }
        Event::Members { index, voters } => tracing::info!(index, voters, "membership changed"),
        Event::Contradiction { from, index } => {
            tracing::error!(
                peer = of(from),
                index,
                "a leader's log conflicts with committed entries"
            );
        }
        Event::TakeSnapshot { index } => tracing::info!(index, "writing a snapshot"),
        Event::SendSnapshot { to } => tracing::info!(peer = of(to), "sending a snapshot"),
        Event::InstallSnapshot { last } => {
            tracing::info!(index = last.index.0, "installed a snapshot");
        }
        Event::JoinRefused { reason } => tracing::warn!(reason, "request to join was refused"),
        Event::Removed => tracing::warn!("this node is no longer a member of the cluster"),
        Event::Transfer { to } => tracing::info!(peer = of(to), "transferring leadership"),
        Event::Diverged { index } => {
            tracing::error!(
                index,
                "state has diverged from the other members; no longer serving; see \
                 `distdbctl explain`"
            );
        }
        Event::SlowDisk { ms, majority_ms } => {
            tracing::warn!(ms, majority_ms, "the disk is much slower than those of other voters");
        }
        Event::FellBack { member, acknowledged } => tracing::error!(
            peer = of(member),
            acknowledged,
            "a member has lost entries that it had acknowledged; sending them again. Was its data \
             directory restored from a copy?"
        ),
        Event::Forget { name, down_ms } => {
            tracing::warn!(%name, down_ms, "removing an absent member because of --forget-after");
        }
        Event::DiskFull { is_full: true } => {
            tracing::error!("the disk is full; refusing writes until space is freed");
        }
        Event::DiskFull { is_full: false } => tracing::info!("the disk has free space again"),
        _ => tracing::trace!(?event),
    }
}

fn log_causal(names: &NodeNameCache, event: &CausalEvent) {
    let of = |peer| names.of(peer);
    match event {
        CausalEvent::Suspect { peer } => {
            tracing::warn!(peer = of(peer), "peer is suspected to have failed");
        }
        CausalEvent::Trust { peer } => {
            tracing::info!(peer = of(peer), "peer is no longer suspected");
        }
        CausalEvent::BeginStateSync { donor } => {
            tracing::info!(peer = of(donor), "copying missing causal keys");
        }
        CausalEvent::EndStateSync { donor, keys } => {
            tracing::info!(peer = of(donor), keys, "finished copying missing causal keys");
        }
        CausalEvent::AbandonStateSync { donor, reason } => {
            tracing::warn!(peer = of(donor), reason, "could not copy missing causal keys");
        }
        CausalEvent::ServeWithoutDonor => {
            tracing::warn!("no member can supply the causal keys; serving this node's own copy");
        }
        CausalEvent::GiveState { to, .. } => tracing::info!(peer = of(to), "sending causal keys"),
        CausalEvent::StatesDiffer { peer } => {
            tracing::error!(
                peer = of(peer),
                "a peer has seen the same writes but holds different keys: one of the two has \
                 lost data; keeping the keys of both"
            );
        }
        CausalEvent::TakeCausalSnapshot { position } => {
            tracing::info!(position, "writing a snapshot of the causal keys");
        }
        CausalEvent::Originate { .. }
        | CausalEvent::ApplyWrite { .. }
        | CausalEvent::Hold { .. }
        | CausalEvent::Detail(_) => tracing::trace!(?event),
    }
}
