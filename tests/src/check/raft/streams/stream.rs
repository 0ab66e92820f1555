//! Checks one watch on one node, from its request to its last line.

use distdb_protocol::ops::Id;
use distdb_protocol::ops::access::By;
use distdb_protocol::ops::bytes::join;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::range_watch::{KeyMeta, RangeEvent};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::{EventKinds, Events, WatchLine};
use distdb_store::kv::history::Event;
use distdb_store::kv::store::Item;

use crate::check::raft::ledger::CommittedLedger;

/// A watch that has begun.
#[derive(Debug)]
pub(super) struct CheckedWatch {
    asked: WatchParameters,
    /// The first revision that may still get events.
    next: u64,
    /// How many events of that revision were sent in lines with `more`.
    partial: usize,
}

/// A request for a watch, in any of its forms.
#[derive(Debug)]
pub(super) struct WatchParameters {
    id: Option<Id>,
    span: Span,
    from: Option<u64>,
    previous: bool,
    kinds: EventKinds,
    /// Only `watch_range` gets metadata, and ignores the other modes.
    is_range: bool,
}

/// The revisions that a node has.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RetainedRevisions {
    pub(super) floor: u64,
    pub(super) revision: u64,
}

impl CheckedWatch {
    pub(super) fn is_among(&self, names: &[Id]) -> bool {
        self.asked.id.as_ref().is_some_and(|id| names.contains(id))
    }

    /// The last revision that it is known to have.
    pub(super) fn position(&self) -> u64 {
        self.next.saturating_sub(1)
    }

    pub(super) fn on_line(
        &mut self,
        ledger: &CommittedLedger,
        line: &WatchLine,
        kept: RetainedRevisions,
    ) -> Result<(), String> {
        let (WatchLine::Events { id, .. }
        | WatchLine::Progress { id, .. }
        | WatchLine::End { id, .. }) = line;
        if *id != self.asked.id {
            return Err(format!("{self:?} gets a line for {id:?}"));
        }
        let current = self.position().min(kept.revision)..=kept.revision;
        match line {
            WatchLine::Events { mode: Some(_), .. } if !self.asked.is_range => Ok(()),
            WatchLine::Events { mode: None, events, revision, more, .. }
                if (self.next..=kept.revision).contains(revision) =>
            {
                self.on_events(ledger, events, *revision, *more)
            }
            // A watch from a future revision is told the node's.
            WatchLine::Progress { progress, .. }
                if current.contains(progress)
                    || *progress <= kept.revision && self.asked.from == Some(self.next) =>
            {
                self.reach(ledger, *progress)
            }
            WatchLine::End { resume, error, .. }
                if (self.next..=self.next.max(kept.revision + 1)).contains(resume) =>
            {
                self.check_sent(ledger, resume.saturating_sub(1))?;
                error
                    .iter()
                    .try_for_each(|failure| self.asked.check_failure(failure, *resume, kept))
            }
            WatchLine::Events { .. } | WatchLine::Progress { .. } | WatchLine::End { .. } => {
                Err(format!("{self:?} gets {line:?} from a node with {kept:?}"))
            }
        }
    }

    fn on_events(
        &mut self,
        ledger: &CommittedLedger,
        events: &Events,
        revision: u64,
        more: bool,
    ) -> Result<(), String> {
        self.reach(ledger, revision.saturating_sub(1))?;
        let mut due = self.asked.changes(ledger, revision, revision).skip(self.partial);
        for event in events.complete() {
            let change = due.next();
            if !change.is_some_and(|change| self.asked.is_sent_as(ledger, change, &event)) {
                return Err(format!("{self:?} gets {event:?} instead of {change:?}"));
            }
        }
        let sent = self.partial + events.len();
        if sent == 0 || !more && due.next().is_some() {
            return Err(format!("{self:?} gets only {sent} events of revision {revision}"));
        }
        (self.next, self.partial) = if more { (revision, sent) } else { (revision + 1, 0) };
        Ok(())
    }

    /// The node says that it has sent all changes up to `revision`.
    pub(super) fn reach(&mut self, ledger: &CommittedLedger, revision: u64) -> Result<(), String> {
        self.check_sent(ledger, revision)?;
        self.next = self.next.max(revision + 1);
        Ok(())
    }

    pub(super) fn check_sent(&self, ledger: &CommittedLedger, upto: u64) -> Result<(), String> {
        match self.asked.changes(ledger, self.next, upto).next() {
            Some(Event { key, revision, .. }) => {
                Err(format!("{self:?} lacks {key} of revision {revision}, at {upto}"))
            }
            None => Ok(()),
        }
    }
}

impl WatchParameters {
    pub(super) fn of(call: &Call) -> Option<Self> {
        if let Request::Watch(watch) = &call.request {
            Some(Self {
                id: call.id.clone(),
                span: watch.selection.clone().into(),
                from: watch.from,
                previous: watch.previous,
                kinds: watch.events.unwrap_or(EventKinds::ALL),
                is_range: false,
            })
        } else if let Request::WatchRange(watch) = &call.request {
            Some(Self {
                id: call.id.clone(),
                span: watch.span.clone(),
                from: watch.from,
                previous: watch.previous,
                kinds: watch.events.unwrap_or(EventKinds::ALL),
                is_range: true,
            })
        } else {
            assert!(!call.request.is_watch(), "every form of watch is judged");
            None
        }
    }

    /// Returns the watch if it has begun in raft mode. The node took the request at some time
    /// between `before` and `kept`.
    pub(super) fn on_reply(
        self,
        outcome: &Result<Reply, Failure>,
        before: RetainedRevisions,
        kept: RetainedRevisions,
    ) -> Result<Option<CheckedWatch>, String> {
        match outcome {
            Ok(Reply::Watch(begun)) if begun.mode.is_none() => {
                let revision = begun.revision.ok_or("the reply has no revision")?;
                kept.check_current(revision, before)?;
                if begun.from != self.from.unwrap_or(revision + 1) || begun.from < before.floor {
                    return Err(format!("{self:?} gets {begun:?} from a node with {before:?}"));
                }
                Ok(Some(CheckedWatch { asked: self, next: begun.from, partial: 0 }))
            }
            Ok(Reply::Watch(_)) if !self.is_range => Ok(None),
            Ok(reply) => Err(format!("{self:?} gets {reply:?}")),
            Err(failure) => {
                self.check_failure(failure, self.from.unwrap_or(u64::MAX), kept).map(|()| None)
            }
        }
    }

    /// `next` is the first revision that the watch needs.
    fn check_failure(
        &self,
        failure: &Failure,
        next: u64,
        kept: RetainedRevisions,
    ) -> Result<(), String> {
        let is_compacted =
            failure.floor.is_some_and(|floor| next < floor.get() && floor.get() <= kept.floor);
        if failure.code == ErrorCode::Compacted && !is_compacted {
            return Err(format!("{next} is refused, and history begins at {}", kept.floor));
        }
        if failure.code == ErrorCode::ModeMismatch && self.is_range {
            return Err(format!("{self:?} depends on the modes: {failure}"));
        }
        Ok(())
    }

    fn changes<'a>(
        &'a self,
        ledger: &'a CommittedLedger,
        from: u64,
        upto: u64,
    ) -> impl Iterator<Item = &'a Event> {
        let all = ledger.changes(from, upto);
        all.filter(|change| {
            self.kinds.contains(change.kind) && self.span.contains(change.key.as_str())
        })
    }

    fn is_sent_as(&self, ledger: &CommittedLedger, change: &Event, sent: &RangeEvent) -> bool {
        let event = &sent.event;
        let value = join(event.value.clone(), event.value_b64.clone());
        let previous = join(event.previous.clone(), event.previous_b64.clone());
        // Snapshots lack the values that the changes at the compaction revision have replaced.
        let is_forgotten = previous == Ok(None) && ledger.was_floor(change.revision);
        let before = change.before.as_ref().filter(|_| self.previous && !is_forgotten);
        (event.kind, &event.key, event.revision) == (change.kind, &change.key, change.revision)
            && event.by == By::of(change.author.actor.as_ref())
            && value == Ok(change.after.as_ref().map(Item::value))
            && previous == Ok(before.map(Item::value))
            && self.is_meta_of(sent.meta, change.after.as_ref())
            && self.is_meta_of(sent.previous_meta, before)
    }

    fn is_meta_of(&self, meta: Option<KeyMeta>, item: Option<&Item>) -> bool {
        let item = item.filter(|_| self.is_range);
        meta.map(|meta| (meta.create_revision, meta.mod_revision, meta.version, meta.lease))
            == item.map(|item| (item.create_revision, item.mod_revision, item.version, item.lease))
    }
}

impl RetainedRevisions {
    /// The node was at `revision` at some time since `before`.
    pub(super) fn check_current(self, revision: u64, before: Self) -> Result<(), String> {
        let had = before.revision..=self.revision;
        if had.contains(&revision) {
            return Ok(());
        }
        Err(format!("{revision} is called current, but the node was at {had:?}"))
    }
}
