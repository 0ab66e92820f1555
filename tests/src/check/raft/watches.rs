//! Watches: a client gets exactly the committed changes to its keys, from its start revision up to
//! the revision that it has reached. This holds even if it moves between nodes, across crashes and
//! snapshots. It gets each change once, in order, and in whole revisions. A progress notification
//! follows all earlier events.
//!
//! Source: NoGap, Unique, Ordered, Atomic, ProgressNeverAhead of `spec/Watch.tla`; pitfalls W1, W3,
//! W5, W7, W9.

use distdb_protocol::ops::bytes::join;
use distdb_protocol::ops::watching::{Events, Joined, WatchEvent};
use distdb_store::kv::history::Event;
use distdb_store::kv::store::Item;

use super::ledger::CommittedLedger;

/// The events that a watching client received in one stretch, which must have no gap. A new segment
/// begins when the watch fails and the client starts again.
#[derive(Debug)]
pub struct WatchSegment {
    prefix: String,
    from: u64,
    /// The first revision that the client has yet to receive.
    pub next: u64,
    /// Whether the watch is still running. If so, it must have received all changes by the end of
    /// the run.
    pub is_live: bool,
    lines: Vec<(u64, Vec<WatchEvent>)>,
    /// Of a revision that takes several lines.
    joined: Joined,
    /// What it was told that is of a revision already behind it.
    late: Option<u64>,
    /// Where history began when it could not go on, if that was not behind it.
    denied: Option<u64>,
}

impl WatchSegment {
    /// Creates the segment of a watch on `prefix` that starts at the revision `from`.
    pub fn new(prefix: &str, from: u64) -> Self {
        let prefix = prefix.to_owned();
        let next = from;
        Self {
            prefix,
            from,
            next,
            is_live: false,
            lines: Vec::new(),
            joined: Joined::default(),
            late: None,
            denied: None,
        }
    }

    /// Records a line with `events` of `revision`. `more` says that further lines of that revision
    /// follow.
    pub fn hear(&mut self, revision: u64, events: &Events, more: bool) {
        if revision < self.next {
            self.late = self.late.or(Some(revision));
        }
        if let Some(all) = self.joined.take(events, more) {
            self.lines.push((revision, all));
            self.reach(revision + 1);
        }
    }

    /// Records that the watch was refused as compacted. `floor` is the first revision that history
    /// still has.
    pub fn refuse(&mut self, floor: u64) {
        self.denied = self.denied.or(Some(floor).filter(|floor| self.next >= *floor));
    }

    /// Records that the client has left its node. An incomplete revision is discarded, because the
    /// next node sends it again.
    pub fn leave(&mut self) {
        self.is_live = false;
        self.joined = Joined::default();
    }

    /// Records that the client has received all revisions before `next`.
    pub fn reach(&mut self, next: u64) {
        self.next = self.next.max(next);
    }
}

pub(super) fn judge<'a>(
    ledger: &CommittedLedger,
    all: impl Iterator<Item = &'a WatchSegment>,
) -> Result<(), String> {
    for segment in all {
        if let Some(floor) = segment.denied {
            return Err(format!("{} is refused, and history begins at {floor}", segment.next));
        }
        if let Some(revision) = segment.late {
            return Err(format!("{revision} is told when all before is: {segment:?}"));
        }
        let upto = if segment.is_live { ledger.revision() } else { segment.next - 1 };
        let changes = ledger.changes(segment.from, upto);
        let changes: Vec<&Event> =
            changes.filter(|change| change.key.as_str().starts_with(&segment.prefix)).collect();
        let mut lines = segment.lines.iter();
        for changes in changes.chunk_by(|one, next| one.revision == next.revision) {
            let is_it = |(revision, events): &(u64, Vec<WatchEvent>)| {
                *revision == changes[0].revision
                    && events.len() == changes.len()
                    && events
                        .iter()
                        .zip(changes)
                        .all(|(event, change)| is_told(ledger, event, change))
            };
            let line = lines.next();
            if !line.is_some_and(is_it) {
                return Err(format!("{changes:?} was told as {line:?} from {}", segment.from));
            }
        }
        if let Some(line) = lines.next() {
            return Err(format!("{line:?} is told, and was never"));
        }
    }
    Ok(())
}

fn is_told(ledger: &CommittedLedger, event: &WatchEvent, change: &Event) -> bool {
    let value = join(event.value.clone(), event.value_b64.clone());
    let before = join(event.previous.clone(), event.previous_b64.clone());
    (event.kind, &event.key, event.revision) == (change.kind, &change.key, change.revision)
        && value.is_ok_and(|value| value == change.after.as_ref().map(Item::value))
        && before.is_ok_and(|before| {
            let is_forgotten = before.is_none() && ledger.was_floor(change.revision);
            is_forgotten || before == change.before.as_ref().map(Item::value)
        })
}
