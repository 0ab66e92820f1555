//! Describes the events and messages of causal mode as text.

use common::modes::causal::message::{Ack, Beat, Message, SyncChunk};
use distdb_protocol::clock::{Dot, VectorClock};
use distdb_store::causal::write::Write;

use super::{Names, value};

impl Names {
    /// Formats the id of a causal write, such as `5.n1` for the fifth write of n1.
    pub fn dot(&self, dot: Dot) -> String {
        format!("{}.{}", dot.counter, self.of(dot.node))
    }

    fn dots(&self, dots: impl IntoIterator<Item = Dot>) -> String {
        let dots: Vec<_> = dots.into_iter().map(|dot| self.dot(dot)).collect();
        format!("[{}]", dots.join(" "))
    }

    /// Formats a vector clock as the last write of each node, such as `[5.n1 7.n2]`.
    pub fn clock(&self, clock: &VectorClock) -> String {
        self.dots(clock.iter())
    }

    fn causal_write(&self, write: &Write) -> String {
        let Write { dot, past, key, replaces, value: held, .. } = write;
        let held = held.as_ref().map_or("deleted".to_owned(), value);
        let past = self.dots(past.clone());
        let replaces = self.dots(replaces.clone());
        format!("{} {key}={held} past {past} replaces {replaces}", self.dot(*dot))
    }

    fn ack(&self, ack: &Ack) -> String {
        let beyond = self.dots(ack.beyond.clone());
        format!("{} beyond {beyond}", self.clock(&ack.clock))
    }

    pub(super) fn causal_message(&self, message: &Message) -> String {
        match message {
            Message::Writes { writes, is_urgent } => {
                let writes: Vec<_> = writes.iter().map(|write| self.causal_write(write)).collect();
                format!("Writes {}{}", writes.join("; "), if *is_urgent { ", urgent" } else { "" })
            }
            Message::Ack(ack) => format!("Ack {}", self.ack(ack)),
            Message::Beat(Beat { ack, ready, hears, .. }) => {
                let ready = if *ready { "ready" } else { "not ready" };
                let hears: Vec<_> = hears.iter().map(|(id, _)| self.of(*id)).collect();
                format!("Beat {}, {ready}, hears {}", self.ack(ack), hears.join(" "))
            }
            Message::Want(ack) => format!("Want {}", self.ack(ack)),
            Message::Behind => "Behind".to_owned(),
            Message::SyncAsk { session } => format!("SyncAsk {session}"),
            Message::SyncTree { session, clock, .. } => {
                format!("SyncTree {session} {}", self.clock(clock))
            }
            Message::SyncBranches { session, branches } => {
                format!("SyncBranches {session} of {}", branches.len())
            }
            Message::SyncLeaves { session, leaves } => {
                format!("SyncLeaves {session} of {}", leaves.len())
            }
            Message::SyncFetch { session, after, .. } => {
                format!("SyncFetch {session} behind {after:?}")
            }
            Message::SyncChunk(SyncChunk { session, entries, last, .. }) => {
                let done = if last.is_none() { ", done" } else { "" };
                format!("SyncChunk {session} of {} versions{done}", entries.len())
            }
            Message::SyncRefused { session } => format!("SyncRefused {session}"),
        }
    }
}
