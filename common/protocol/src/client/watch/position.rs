//! The progress of one watch, which decides where it resumes.

use crate::client::error::Error;
use crate::client::watch::delivered_keys::WatchDeliveredKeys;
use crate::identity::ClusterId;
use crate::key::Key;
use crate::modes::Mode;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::range_watch::{KeyMeta, RangeEvent};
use crate::ops::watching::{Events, WatchBegun, WatchEvent};

/// The most bytes of one revision that are buffered so that its changes are delivered together. A
/// larger revision is delivered in parts.
const BUFFERED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A batch of changes that a watch delivers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The changes. In raft mode, these are all changes of one revision, unless the revision is so
    /// large that it is delivered in parts.
    pub events: Vec<WatchEvent>,
    /// In raft mode, the key's metadata after each of `events`. Only `watch_range` reports it, and
    /// only for a put.
    pub metas: Vec<Option<KeyMeta>>,
    /// The watch has delivered all changes to raft-mode keys up to this revision.
    pub revision: u64,
    /// The replication mode of the changed keys if it is causal or broadcast; `None` for raft mode.
    pub mode: Option<Mode>,
    /// The size in bytes of the protocol lines that carried these changes.
    pub bytes: usize,
}

/// The progress of one watch, which decides where the watch resumes after a reconnection.
///
/// Invariant: revisions below `resume` are completely delivered to the application, and higher ones
/// not at all. Revision `resume` itself may be partly delivered.
#[derive(Debug, Default)]
pub(super) struct WatchPosition {
    /// The revision from which the watch resumes after a reconnection; `None` until a node has
    /// first accepted the watch.
    resume: Option<u64>,
    partial: PartlyReceivedRevision,
    delivered: WatchDeliveredKeys,
    /// Where the application left off, if it restarts the watch partway through a revision: that
    /// revision, and the last key that it handled. The revision's changes up to and including that
    /// key are skipped.
    handled_up_to: Option<(u64, Key)>,
    /// Set if the watched keys are in causal or broadcast mode; `None` in raft mode. When it is
    /// set, the node's revisions come from a local counter, so the watch can't resume from them.
    counting_mode: Option<Mode>,
    cluster: Option<ClusterId>,
    /// The highest Raft revision that any node has reported to this watch. It is used to detect a
    /// node that is behind.
    seen: u64,
}

impl WatchPosition {
    /// Returns the revision from which the watch resumes after a reconnection: the first one that
    /// it has not completely delivered.
    pub(super) fn resume(&self) -> Option<u64> {
        self.resume
    }

    pub(super) fn pass_over(&mut self, last: Key) {
        self.handled_up_to = self.resume.map(|revision| (revision, last));
    }

    /// Handles a node's confirmation of the watch. Fails if the node belongs to another cluster
    /// than the watch's earlier nodes.
    pub(super) fn on_begun(&mut self, begun: &WatchBegun) -> Result<(), Error> {
        if self.cluster.is_some() && begun.cluster.is_some() && self.cluster != begun.cluster {
            let message = "the watched cluster was replaced by another cluster";
            return Err(Failure::bad_request(message).into());
        }
        self.cluster = self.cluster.or(begun.cluster);
        self.counting_mode = begun.mode;
        self.resume =
            Some(if begun.mode.is_some() { 1 } else { self.resume.unwrap_or(begun.from) });
        self.partial.begin_again();
        self.delivered.begin(begun.state.clone());
        Ok(())
    }

    /// Records the Raft revision that the connected node reports, and checks whether that node is
    /// behind. If it is, returns the highest revision that the watch has seen, which the node has
    /// yet to reach.
    pub(super) fn on_node_revision(&mut self, revision: u64) -> Option<u64> {
        if self.counting_mode.is_some() {
            return None;
        }
        self.seen = self.seen.max(revision);
        Some(self.seen).filter(|seen| *seen > revision)
    }

    /// Handles a batch of watch events in causal or broadcast mode, which keep no history. Returns
    /// the changes to deliver, without those that the node only repeats after a reconnection.
    pub(super) fn on_unordered(
        &mut self,
        mut events: Vec<WatchEvent>,
        (mode, more, revision): (Mode, bool, u64),
        bytes: usize,
    ) -> Changes {
        self.delivered.keep_new_events(&mut events, (mode, more, revision));
        let revision = self.delivered_revision();
        Changes { events, metas: Vec::new(), revision, mode: Some(mode), bytes }
    }

    /// Handles a batch of watch events in raft mode. A revision may span several batches, which are
    /// buffered. Returns the changes to deliver, or `None` while the rest of the revision is
    /// awaited.
    pub(super) fn on_ordered(
        &mut self,
        events: &Events,
        (more, revision): (bool, u64),
        bytes: usize,
    ) -> Option<Changes> {
        self.resume = Some(revision + u64::from(!more));
        self.seen = self.seen.max(revision);
        let mut events = self.partial.take(events.complete().collect(), bytes, more)?;
        let bytes = std::mem::take(&mut self.partial.bytes);
        if !more {
            self.partial = PartlyReceivedRevision::default();
        }
        if let Some((_, last)) = self.handled_up_to.take_if(|(cut, _)| *cut == revision)
            && let Some(at) = events.iter().position(|change| change.event.key == last)
        {
            events.drain(..=at);
        }
        let (events, metas) = events.into_iter().map(|change| (change.event, change.meta)).unzip();
        Some(Changes { events, metas, revision: self.delivered_revision(), mode: None, bytes })
    }

    /// Records that the watch has received all changes before the Raft revision `resume`, so that
    /// it resumes from there after a reconnection.
    pub(super) fn advance(&mut self, resume: u64) {
        if self.counting_mode.is_none() {
            self.resume = self.resume.max(Some(resume));
        }
    }

    /// Moves the watch forward to `floor`, the oldest revision that the node has kept after a
    /// compaction. Discards the buffered part of an incomplete revision.
    pub(super) fn skip_to(&mut self, floor: u64) {
        self.partial = PartlyReceivedRevision::default();
        self.advance(floor);
    }

    /// Handles the node's message that it has ended the watch, which may continue at the revision
    /// `resume`. Returns `true` if the watch ended because its keys switched to raft mode. The
    /// caller must then restart it.
    pub(super) fn on_end(&mut self, resume: u64, why: Option<&Failure>) -> bool {
        self.advance(resume);
        let is_moved = why.is_some_and(|why| why.code == ErrorCode::ModeMismatch);
        if is_moved && self.counting_mode.is_some() {
            self.resume = Some(resume);
            return true;
        }
        false
    }

    fn delivered_revision(&self) -> u64 {
        self.resume.unwrap_or(0).saturating_sub(1)
    }
}

/// Collects the watch events of a revision that arrives in several protocol lines, so that they can
/// be delivered together.
#[derive(Debug, Default)]
struct PartlyReceivedRevision {
    /// The watch events that are held back until the rest of their revision arrives. The field
    /// `bytes` is the size of the protocol lines that carried them.
    events: Vec<RangeEvent>,
    bytes: usize,
    /// How many changes of the current revision the application has already received. It is nonzero
    /// if the revision was too large to buffer, and so is delivered in parts.
    delivered: usize,
    /// How many incoming changes to drop as duplicates. After a reconnection, the node resends the
    /// incomplete revision from its start, including the changes that were already delivered.
    repeats_to_skip: usize,
}

impl PartlyReceivedRevision {
    /// Buffers a batch of watch events. `more` says that further batches of the same revision
    /// follow. Returns all buffered events once the revision is complete or the buffer is full.
    fn take(
        &mut self,
        events: Vec<RangeEvent>,
        bytes: usize,
        more: bool,
    ) -> Option<Vec<RangeEvent>> {
        let known = self.repeats_to_skip.min(events.len());
        self.repeats_to_skip -= known;
        self.events.extend(events.into_iter().skip(known));
        self.bytes += bytes;
        if more && self.bytes < BUFFERED_BYTES_MAX {
            return None;
        }
        self.delivered += self.events.len();
        Some(std::mem::take(&mut self.events))
    }

    /// Empties the event buffer after a reconnection. If the connection broke partway through a
    /// revision, the node resends all events of that revision. Those that the application already
    /// has will be skipped.
    fn begin_again(&mut self) {
        *self =
            Self { delivered: self.delivered, repeats_to_skip: self.delivered, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A revision that is too large to buffer is still delivered exactly once.
    #[test]
    fn what_was_delivered_of_a_revision_is_not_delivered_again() {
        let events = ["a", "b", "c"].map(|key| {
            let event = json!({ "type": "delete", "key": key, "revision": 5 });
            serde_json::from_value::<RangeEvent>(event).unwrap()
        });
        let mut partial = PartlyReceivedRevision::default();
        assert_eq!(
            partial.take(events[..1].to_vec(), BUFFERED_BYTES_MAX, true),
            Some(events[..1].to_vec())
        );
        assert_eq!(partial.take(events[1..2].to_vec(), 0, true), Some(events[1..2].to_vec()));
        partial.begin_again();
        assert_eq!(partial.take(events[..2].to_vec(), 1, true), None);
        assert_eq!(partial.take(events[2..].to_vec(), 1, false), Some(events[2..].to_vec()));
    }
}
