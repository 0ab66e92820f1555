//! The connections between the nodes of a script, and the messages in flight on them.

use std::collections::{BTreeMap, BTreeSet};

use common::node::Message;

use super::Outcome;

/// From which node, to which.
type Route = (String, String);

#[derive(Debug, Clone)]
pub(super) enum DurablePacket {
    Message(Box<Message>),
    /// The frames of a snapshot of Raft.
    Snapshot(Vec<u8>),
    /// The snapshot up to this index has arrived.
    SnapshotTaken(u64),
    /// The sender has closed the connection.
    Close,
}

/// Invariant: `flight` and `cut` have both directions of a pair, or neither.
#[derive(Debug, Default)]
pub(super) struct ScriptNetwork {
    /// Has an entry for each direction of each connection.
    flight: BTreeMap<Route, Vec<DurablePacket>>,
    late: BTreeMap<Route, Vec<DurablePacket>>,
    /// Where the script allows no connection.
    cut: BTreeSet<Route>,
}

impl ScriptNetwork {
    pub(super) fn is_open(&self, one: &str, other: &str) -> bool {
        self.flight.contains_key(&route(one, other))
    }

    /// Returns whether there is a new connection.
    pub(super) fn open(&mut self, one: &str, other: &str) -> bool {
        let is_new = !self.is_open(one, other) && !self.cut.contains(&route(one, other));
        if is_new {
            self.flight.extend(
                [route(one, other), route(other, one)].map(|direction| (direction, Vec::new())),
            );
        }
        is_new
    }

    /// Returns whether there was a connection.
    pub(super) fn close(&mut self, one: &str, other: &str) -> bool {
        self.flight.remove(&route(other, one));
        self.flight.remove(&route(one, other)).is_some()
    }

    pub(super) fn cut(&mut self, one: &str, other: &str) {
        self.cut.extend([route(one, other), route(other, one)]);
    }

    pub(super) fn repair(&mut self, one: &str, other: &str) {
        self.cut.retain(|cut| *cut != route(one, other) && *cut != route(other, one));
    }

    pub(super) fn repair_all(&mut self) {
        self.cut.clear();
    }

    /// Returns whether there is a connection to send it on.
    pub(super) fn send(&mut self, from: &str, to: &str, packet: DurablePacket) -> bool {
        self.flight.get_mut(&route(from, to)).map(|packets| packets.push(packet)).is_some()
    }

    /// Where something is in flight.
    pub(super) fn busy(&self) -> Vec<Route> {
        let busy = self.flight.iter().filter(|(_, packets)| !packets.is_empty());
        busy.map(|(route, _)| route.clone()).collect()
    }

    /// Removes what is in flight. It fails if there is nothing: the script would test nothing.
    pub(super) fn take(&mut self, from: &str, to: &str) -> Outcome<Vec<DurablePacket>> {
        let packets = self.flight.get_mut(&route(from, to)).filter(|packets| !packets.is_empty());
        Ok(std::mem::take(packets.ok_or(format!("nothing is in flight from {from} to {to}"))?))
    }

    pub(super) fn copy(&mut self, from: &str, to: &str) -> Outcome {
        let packets = self.take(from, to)?;
        self.flight.insert(route(from, to), packets.clone());
        self.late.entry(route(from, to)).or_default().extend(packets);
        Ok(())
    }

    pub(super) fn delay(&mut self, from: &str, to: &str) -> Outcome {
        let packets = self.take(from, to)?;
        self.late.entry(route(from, to)).or_default().extend(packets);
        Ok(())
    }

    pub(super) fn take_late(&mut self, from: &str, to: &str) -> Outcome<Vec<DurablePacket>> {
        let packets = self.late.remove(&route(from, to)).filter(|_| self.is_open(from, to));
        Ok(packets.ok_or(format!("nothing can arrive late from {from} at {to}"))?)
    }
}

fn route(from: &str, to: &str) -> Route {
    (from.to_owned(), to.to_owned())
}
