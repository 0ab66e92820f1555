//! The link to one machine, if its bandwidth is limited.

use std::collections::{BTreeMap, VecDeque};

use common::node::{Input, Message};

/// A shorter message takes no time, unless it waits behind others.
const SHORT_BYTES_MAX: usize = 500;

pub(super) enum Transfer {
    Input(Box<Input>),
    /// A snapshot up to an index, with its frames.
    Snapshot(u64, Vec<u8>),
}

pub(crate) struct ThinLink {
    pub(super) machine: usize,
    pub(crate) bytes_per_beat: usize,
    /// What is under way with its remaining bytes: by sender, and apart for its snapshot.
    connections: BTreeMap<(usize, bool), VecDeque<(usize, Transfer)>>,
}

impl ThinLink {
    pub(crate) fn new(machine: usize, bytes_per_beat: usize) -> Self {
        Self { machine, bytes_per_beat, connections: BTreeMap::new() }
    }

    /// The size of a message that has to wait.
    pub(super) fn delays(&self, from: usize, message: &Message) -> Option<usize> {
        let bytes = postcard::to_stdvec(message).expect("it has no unsized part").len();
        let is_busy = self.connections.get(&(from, false)).is_some_and(|it| !it.is_empty());
        (is_busy || bytes > SHORT_BYTES_MAX).then_some(bytes)
    }

    pub(super) fn send(&mut self, from: usize, bytes: usize, transfer: Transfer) {
        let is_snapshot = matches!(transfer, Transfer::Snapshot(..));
        self.connections.entry((from, is_snapshot)).or_default().push_back((bytes, transfer));
    }

    /// What arrives in one heartbeat, and from whom. `None` is a part of something long.
    pub(super) fn flow(&mut self) -> Vec<(usize, Option<Transfer>)> {
        let mut left = self.bytes_per_beat;
        let mut arrived = Vec::new();
        for ((from, _), queue) in &mut self.connections {
            while let Some((bytes, _)) = queue.front_mut() {
                let taken = left.min(*bytes);
                left -= taken;
                *bytes -= taken;
                if *bytes > 0 {
                    arrived.push((*from, None));
                    break;
                }
                arrived.push((*from, queue.pop_front().map(|(_, transfer)| transfer)));
            }
        }
        arrived
    }
}
