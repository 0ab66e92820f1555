//! The link of one machine, if its bandwidth is limited.

use std::collections::{BTreeMap, VecDeque};

use common::modes::broadcast::message::{Message as Broadcast, RepairMessage};
use common::modes::causal::message::Message as Causal;
use common::node::Message;

/// A shorter message takes no time, unless it waits behind others.
const SHORT_BYTES_MAX: usize = 500;

pub(super) enum Transfer {
    Message(Box<Message>),
    /// A snapshot up to an index, with its frames.
    Snapshot(u64, Vec<u8>),
}

/// The sending and the receiving machine.
pub(super) type Route = (usize, usize);

/// Transfers that stay in order. An earlier lane is served first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Messages,
    /// As in the daemon, acknowledgements are not in it.
    Causal,
    /// As in the daemon, requests for chunks are not in it.
    Broadcast,
    Snapshot,
}

impl Lane {
    fn of(message: &Message) -> Self {
        match message {
            Message::Broadcast(
                Broadcast::SyncRequest { .. }
                | Broadcast::Repair(
                    RepairMessage::Request(_) | RepairMessage::Poll(_) | RepairMessage::End { .. },
                ),
            )
            | Message::Causal(Causal::Ack(_))
            | Message::Raft(_)
            | Message::Notice(_)
            | Message::Probe(_) => Self::Messages,
            Message::Causal(_) => Self::Causal,
            Message::Broadcast(_) => Self::Broadcast,
        }
    }
}

enum ThinDirection {
    Incoming,
    Outgoing,
    Both,
}

pub(crate) struct ThinLink {
    machine: usize,
    direction: ThinDirection,
    /// For each receiver, unless `is_shared`.
    pub(crate) bytes_per_beat: usize,
    /// Whether all receivers share the bandwidth.
    is_shared: bool,
    /// What is under way, with its remaining bytes.
    lanes: BTreeMap<(Route, Lane), VecDeque<(usize, Transfer)>>,
}

impl ThinLink {
    pub(crate) fn to(machine: usize, bytes_per_beat: usize) -> Self {
        let direction = ThinDirection::Incoming;
        Self { machine, direction, bytes_per_beat, is_shared: false, lanes: BTreeMap::new() }
    }

    pub(crate) fn from(machine: usize, bytes_per_beat: usize) -> Self {
        Self { direction: ThinDirection::Outgoing, ..Self::to(machine, bytes_per_beat) }
    }

    pub(crate) fn shared_uplink(machine: usize, bytes_per_beat: usize) -> Self {
        Self { is_shared: true, ..Self::from(machine, bytes_per_beat) }
    }

    pub(crate) fn both_ways(machine: usize, bytes_per_beat: usize) -> Self {
        Self { direction: ThinDirection::Both, ..Self::to(machine, bytes_per_beat) }
    }

    pub(super) fn carries(&self, (from, to): Route) -> bool {
        match self.direction {
            ThinDirection::Incoming => to == self.machine,
            ThinDirection::Outgoing => from == self.machine,
            ThinDirection::Both => to == self.machine || from == self.machine,
        }
    }

    /// The bytes that have yet to cross the link.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.lanes.values().flatten().map(|(bytes, _)| bytes).sum()
    }

    /// The size of a message that has to wait.
    pub(super) fn delays(&self, route: Route, message: &Message) -> Option<usize> {
        let bytes = postcard::to_stdvec(message).expect("it has no unsized part").len();
        let is_busy = self.lanes.get(&(route, Lane::of(message))).is_some_and(|it| !it.is_empty());
        (is_busy || bytes > SHORT_BYTES_MAX).then_some(bytes)
    }

    pub(super) fn send(&mut self, route: Route, bytes: usize, transfer: Transfer) {
        let lane = match &transfer {
            Transfer::Message(message) => Lane::of(message),
            Transfer::Snapshot(..) => Lane::Snapshot,
        };
        self.lanes.entry((route, lane)).or_default().push_back((bytes, transfer));
    }

    /// A connection has ended. A snapshot has its own.
    pub(super) fn drop_messages(&mut self, route: Route) {
        self.lanes.retain(|(its, lane), _| *its != route || *lane == Lane::Snapshot);
    }

    /// What arrives in one heartbeat. `None` is a part of something long.
    pub(super) fn flow(&mut self) -> Vec<(Route, Option<Transfer>)> {
        let mut budgets = BTreeMap::new();
        let mut arrived = Vec::new();
        for ((route, _), queue) in &mut self.lanes {
            let bottleneck = if self.is_shared { self.machine } else { route.1 };
            let left = budgets.entry(bottleneck).or_insert(self.bytes_per_beat);
            while let Some((bytes, _)) = queue.front_mut() {
                let taken = (*left).min(*bytes);
                *left -= taken;
                *bytes -= taken;
                if *bytes > 0 {
                    arrived.push((*route, None));
                    break;
                }
                arrived.push((*route, queue.pop_front().map(|(_, transfer)| transfer)));
            }
        }
        arrived
    }
}
