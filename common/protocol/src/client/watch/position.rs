//! The progress of one watch, which decides where it resumes.

use crate::client::error::Error;
use crate::client::watch::delivered_keys::WatchDeliveredKeys;
use crate::identity::ClusterId;
use crate::key::Key;
use crate::modes::Mode;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::watching::{WatchBegun, WatchEvent};

/// The lines of one revision are delivered together, up to so many bytes.
const TOGETHER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Changes that a watch delivers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// All changes of one revision, or a part of a very large one.
    pub events: Vec<WatchEvent>,
    /// Every change of raft mode up to this revision has been delivered.
    pub revision: u64,
    /// The mode of the keys, unless it is raft.
    pub mode: Option<Mode>,
    /// The size of the lines that brought them.
    pub bytes: usize,
}

/// Invariant: every change before `resume` has been delivered, and none after it.
#[derive(Debug, Default)]
pub(super) struct WatchPosition {
    /// `None` until the watch has begun for the first time.
    resume: Option<u64>,
    open: PartlyReceivedRevision,
    delivered: WatchDeliveredKeys,
    /// A revision that was handled up to a key.
    handled: Option<(u64, Key)>,
    /// The mode that numbers the revisions, unless it is raft. We can't resume from such numbers.
    counted_by: Option<Mode>,
    cluster: Option<ClusterId>,
    /// The last revision of raft mode that any node has shown.
    seen: u64,
}

impl WatchPosition {
    /// The first revision that was not completely delivered.
    pub(super) fn resume(&self) -> Option<u64> {
        self.resume
    }

    pub(super) fn pass_over(&mut self, last: Key) {
        self.handled = self.resume.map(|revision| (revision, last));
    }

    /// A node has taken the watch.
    pub(super) fn on_begun(&mut self, begun: &WatchBegun) -> Result<(), Error> {
        if self.cluster.is_some() && begun.cluster.is_some() && self.cluster != begun.cluster {
            let message = "the watched cluster was replaced by another cluster";
            return Err(Failure::bad_request(message).into());
        }
        self.cluster = self.cluster.or(begun.cluster);
        self.counted_by = begun.mode;
        self.resume =
            Some(if begun.mode.is_some() { 1 } else { self.resume.unwrap_or(begun.from) });
        self.open.begin_again();
        self.delivered.begin(begun.state.clone());
        Ok(())
    }

    /// A node is at this revision. Returns the later one that another node has shown, if any.
    pub(super) fn on_shown(&mut self, revision: u64) -> Option<u64> {
        if self.counted_by.is_some() {
            return None;
        }
        self.seen = self.seen.max(revision);
        Some(self.seen).filter(|seen| *seen > revision)
    }

    /// A line with changes of a mode without history.
    pub(super) fn on_unordered(
        &mut self,
        mut events: Vec<WatchEvent>,
        (mode, more, revision): (Mode, bool, u64),
        bytes: usize,
    ) -> Changes {
        self.delivered.take(&mut events, (mode, more, revision));
        Changes { events, revision: self.delivered(), mode: Some(mode), bytes }
    }

    /// A line with changes of raft mode. Returns what is to be delivered, if it is time.
    pub(super) fn on_ordered(
        &mut self,
        events: &[WatchEvent],
        (more, revision): (bool, u64),
        bytes: usize,
    ) -> Option<Changes> {
        self.resume = Some(revision + u64::from(!more));
        self.seen = self.seen.max(revision);
        let mut events = self.open.take(events, bytes, more)?;
        let bytes = std::mem::take(&mut self.open.bytes);
        if !more {
            self.open = PartlyReceivedRevision::default();
        }
        if let Some((_, last)) = self.handled.take_if(|(cut, _)| *cut == revision)
            && let Some(at) = events.iter().position(|event| event.key == last)
        {
            events.drain(..=at);
        }
        Some(Changes { events, revision: self.delivered(), mode: None, bytes })
    }

    /// The node has sent all changes before `resume`.
    pub(super) fn advance(&mut self, resume: u64) {
        if self.counted_by.is_none() {
            self.resume = self.resume.max(Some(resume));
        }
    }

    /// Gives up the changes before `floor`, with a revision that is partly received.
    pub(super) fn skip_to(&mut self, floor: u64) {
        self.open = PartlyReceivedRevision::default();
        self.advance(floor);
    }

    /// The node has ended the watch. Returns whether that is because its keys have moved to raft
    /// mode, where it goes on.
    pub(super) fn on_end(&mut self, resume: u64, why: Option<&Failure>) -> bool {
        self.advance(resume);
        let is_moved = why.is_some_and(|why| why.code == ErrorCode::ModeMismatch);
        if is_moved && self.counted_by.is_some() {
            self.resume = Some(resume);
            return true;
        }
        false
    }

    fn delivered(&self) -> u64 {
        self.resume.unwrap_or(0).saturating_sub(1)
    }
}

/// A partly received revision.
#[derive(Debug, Default)]
struct PartlyReceivedRevision {
    /// What is not delivered yet, and its bytes as they came.
    events: Vec<WatchEvent>,
    bytes: usize,
    /// How many changes were delivered.
    delivered: usize,
    /// How many of these come again: a watch goes on with whole revisions.
    again: usize,
}

impl PartlyReceivedRevision {
    /// Takes the changes of a line. Those to be delivered, if it is time.
    fn take(&mut self, events: &[WatchEvent], bytes: usize, more: bool) -> Option<Vec<WatchEvent>> {
        let known = self.again.min(events.len());
        self.again -= known;
        self.events.extend_from_slice(&events[known..]);
        self.bytes += bytes;
        if more && self.bytes < TOGETHER_BYTES_MAX {
            return None;
        }
        self.delivered += self.events.len();
        Some(std::mem::take(&mut self.events))
    }

    /// The connection is lost: all of the revision comes again.
    fn begin_again(&mut self) {
        *self = Self { delivered: self.delivered, again: self.delivered, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A revision that is too large to be held as a whole is delivered once all the same.
    #[test]
    fn what_was_delivered_of_a_revision_is_not_delivered_again() {
        let events = ["a", "b", "c"].map(|key| {
            let event = json!({ "type": "delete", "key": key, "revision": 5 });
            serde_json::from_value::<WatchEvent>(event).unwrap()
        });
        let mut open = PartlyReceivedRevision::default();
        assert_eq!(open.take(&events[..1], TOGETHER_BYTES_MAX, true), Some(events[..1].to_vec()));
        assert_eq!(open.take(&events[1..2], 0, true), Some(events[1..2].to_vec()));
        open.begin_again();
        assert_eq!(open.take(&events[..2], 1, true), None);
        assert_eq!(open.take(&events[2..], 1, false), Some(events[2..].to_vec()));
    }
}
