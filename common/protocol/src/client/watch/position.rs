//! The progress of one watch, which decides where it resumes.

use crate::client::error::Error;
use crate::client::watch::delivered_keys::WatchDeliveredKeys;
use crate::identity::ClusterId;
use crate::key::Key;
use crate::modes::Mode;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::watching::{WatchBegun, WatchEvent};

/// The most bytes of one revision that are buffered so that its changes are delivered together. A
/// larger revision is delivered in parts.
const BUFFERED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A batch of changes that a watch delivers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// All changes of one revision, or a part of a very large one.
    pub events: Vec<WatchEvent>,
    /// Every change of raft mode up to this revision has been delivered.
    pub revision: u64,
    /// The mode of the changed keys; `None` for raft mode.
    pub mode: Option<Mode>,
    /// The size in bytes of the protocol lines that carried these changes.
    pub bytes: usize,
}

/// How far one watch has got.
///
/// Invariant: every change before the revision `resume` has been delivered, and no later revision
/// has.
#[derive(Debug, Default)]
pub(super) struct WatchPosition {
    /// `None` until the watch has begun for the first time.
    resume: Option<u64>,
    partial: PartlyReceivedRevision,
    delivered: WatchDeliveredKeys,
    /// A revision that the caller has already handled in part, and the last key that it handled.
    handled_up_to: Option<(u64, Key)>,
    /// The mode that numbers the watch's revisions; `None` for raft mode. A watch can't resume from
    /// the revision numbers of another mode.
    counting_mode: Option<Mode>,
    cluster: Option<ClusterId>,
    /// The highest raft-mode revision that any node has reported to this watch.
    seen: u64,
}

impl WatchPosition {
    /// The first revision that was not completely delivered.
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

    /// Records that the current node is at `revision`. If the watch has already seen a later
    /// revision, returns that revision.
    pub(super) fn on_node_revision(&mut self, revision: u64) -> Option<u64> {
        if self.counting_mode.is_some() {
            return None;
        }
        self.seen = self.seen.max(revision);
        Some(self.seen).filter(|seen| *seen > revision)
    }

    /// Handles a line of changes from a mode without history, and returns the changes to deliver.
    pub(super) fn on_unordered(
        &mut self,
        mut events: Vec<WatchEvent>,
        (mode, more, revision): (Mode, bool, u64),
        bytes: usize,
    ) -> Changes {
        self.delivered.keep_new_events(&mut events, (mode, more, revision));
        Changes { events, revision: self.delivered_revision(), mode: Some(mode), bytes }
    }

    /// Handles a line of raft-mode changes. Returns the changes to deliver, or `None` while they
    /// are buffered until the rest of their revision arrives.
    pub(super) fn on_ordered(
        &mut self,
        events: &[WatchEvent],
        (more, revision): (bool, u64),
        bytes: usize,
    ) -> Option<Changes> {
        self.resume = Some(revision + u64::from(!more));
        self.seen = self.seen.max(revision);
        let mut events = self.partial.take(events, bytes, more)?;
        let bytes = std::mem::take(&mut self.partial.bytes);
        if !more {
            self.partial = PartlyReceivedRevision::default();
        }
        if let Some((_, last)) = self.handled_up_to.take_if(|(cut, _)| *cut == revision)
            && let Some(at) = events.iter().position(|event| event.key == last)
        {
            events.drain(..=at);
        }
        Some(Changes { events, revision: self.delivered_revision(), mode: None, bytes })
    }

    /// Records that the node has sent all changes before the revision `resume`.
    pub(super) fn advance(&mut self, resume: u64) {
        if self.counting_mode.is_none() {
            self.resume = self.resume.max(Some(resume));
        }
    }

    /// Skips all changes before the compaction revision `floor`, and discards any partly received
    /// revision.
    pub(super) fn skip_to(&mut self, floor: u64) {
        self.partial = PartlyReceivedRevision::default();
        self.advance(floor);
    }

    /// Handles the end of the watch on the node. Returns `true` if it ended because its keys have
    /// moved to raft mode, where the watch continues.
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

/// The buffer for a revision whose changes span several lines.
#[derive(Debug, Default)]
struct PartlyReceivedRevision {
    /// The changes that are not delivered yet. `bytes` is the size of the lines that carried them.
    events: Vec<WatchEvent>,
    bytes: usize,
    /// How many changes of this revision were already delivered.
    delivered: usize,
    /// How many delivered changes the node has yet to send again after a reconnection. A watch
    /// always resumes at the start of a revision.
    repeats_to_skip: usize,
}

impl PartlyReceivedRevision {
    /// Buffers the changes of a line. Returns the buffered changes for delivery once the revision
    /// is complete or the buffer is full.
    fn take(&mut self, events: &[WatchEvent], bytes: usize, more: bool) -> Option<Vec<WatchEvent>> {
        let known = self.repeats_to_skip.min(events.len());
        self.repeats_to_skip -= known;
        self.events.extend_from_slice(&events[known..]);
        self.bytes += bytes;
        if more && self.bytes < BUFFERED_BYTES_MAX {
            return None;
        }
        self.delivered += self.events.len();
        Some(std::mem::take(&mut self.events))
    }

    /// Resets the buffer after a reconnection, when the node sends the whole revision again.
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
            serde_json::from_value::<WatchEvent>(event).unwrap()
        });
        let mut partial = PartlyReceivedRevision::default();
        assert_eq!(
            partial.take(&events[..1], BUFFERED_BYTES_MAX, true),
            Some(events[..1].to_vec())
        );
        assert_eq!(partial.take(&events[1..2], 0, true), Some(events[1..2].to_vec()));
        partial.begin_again();
        assert_eq!(partial.take(&events[..2], 1, true), None);
        assert_eq!(partial.take(&events[2..], 1, false), Some(events[2..].to_vec()));
    }
}
