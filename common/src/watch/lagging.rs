//! Watches that are catching up: they get changes from history, as fast as their clients read.

use std::collections::BTreeSet;
use std::ops::Range;

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::watching::Piece;
use distdb_store::kv::history::History;
use distdb_store::kv::state::State;

use crate::step::{Answer, Change, RequestId};
use crate::watch::catch_up_plan::{HistoryPosition, WatchCatchUpPlan};
use crate::watch::newest::UnsentWatchKeyQueue;
use crate::watch::{OpenWatch, Watches, metas_of};

/// The most changes that the lagging watches of one connection examine before the node turns to
/// other work.
pub(super) const CATCH_UP_EVENTS: usize = 4_096;

/// The output, in bytes, after which the node stops serving the lagging watches of one connection,
/// and turns to other work.
pub(super) const CATCH_UP_BYTES: usize = 256 * 1024;

/// The work done for one connection's lagging watches in the current time slice. When it reaches a
/// limit, the node turns to other work.
#[derive(Debug, Default)]
struct WatchCatchUpSlice {
    looked_at: usize,
    sent_bytes: usize,
}

impl WatchCatchUpSlice {
    fn is_over(&self) -> bool {
        self.looked_at >= CATCH_UP_EVENTS || self.sent_bytes >= CATCH_UP_BYTES
    }
}

impl Watches {
    /// Activates the watches that were waiting for a start revision at or below `revision`. They
    /// begin by catching up from history.
    pub(super) fn start_future_watches(&mut self, revision: u64) {
        while let Some((from, request)) = self.future.first().copied()
            && from <= revision
        {
            self.future.remove(&(from, request));
            self.catching_up.insert(request);
        }
    }

    pub(super) fn fall_behind(&mut self, request: RequestId, from: u64) {
        let open = self.all.get_mut(&request).expect("it is live");
        open.next = Some(HistoryPosition::at(from));
        self.live.entry(Mode::Raft).or_default().remove(request, open);
        self.catching_up.insert(request);
    }

    /// Returns the connections whose watches are waiting for the client to read. The node must be
    /// notified once such a client has read its pending output.
    ///
    /// A watch waits if it is lagging, or if it has sent much output that may still be unread.
    pub fn catching_up(&self) -> BTreeSet<u64> {
        let lagging = self.unsent.values().flat_map(UnsentWatchKeyQueue::lagging_watches);
        let all = self.catching_up.iter().chain(&self.awaiting_read).copied().chain(lagging);
        all.map(|request| request.connection).collect()
    }

    /// Whether any watch that is catching up needs one of `revisions` next.
    pub(crate) fn lags_within(&self, revisions: &Range<u64>) -> bool {
        let mut all = self.catching_up.iter().filter_map(|request| self.all[request].next);
        all.any(|next| revisions.contains(&next.revision))
    }

    /// Sends the next changes to the watches of `connection` that are catching up. Returns the
    /// watches that can't continue, because their next revision has been compacted.
    pub fn catch_up(
        &mut self,
        connection: u64,
        history: &History,
        send: impl FnMut(RequestId, Answer),
    ) -> Vec<RequestId> {
        self.catch_up_from(connection, |_| (history, None), send)
    }

    /// Sends the next changes to the lagging watches of `connection`. Returns the watches that
    /// can't continue, because their next revision is compacted.
    ///
    /// `source(revision)` supplies the history from which to read `revision`. That may be an older
    /// copy, which lacks the newest changes. If `source` also supplies the `State` that owns this
    /// history, changes can be looked up by key instead of scanned.
    pub(crate) fn catch_up_from<'a>(
        &mut self,
        connection: u64,
        source: impl Fn(u64) -> (&'a History, Option<&'a State>),
        mut send: impl FnMut(RequestId, Answer),
    ) -> Vec<RequestId> {
        let id = |sequence| RequestId { connection, sequence };
        let of_connection = self.catching_up.range(id(0)..=id(u64::MAX)).copied();
        let mut lost = Vec::new();
        let mut slice = WatchCatchUpSlice::default();
        for request in of_connection.collect::<Vec<_>>() {
            let open = self.all.get_mut(&request).expect("it catches up");
            while let Some(next) = open.next.filter(|_| !slice.is_over()) {
                let (history, state) = source(next.revision);
                if next.revision < history.floor() {
                    lost.push(request);
                    break;
                }
                slice.looked_at += state.map_or(0, |state| open.plan(state, next));
                open.next = open.send(history, next, &mut slice, |line| send(request, line));
                if open.next.is_some() {
                    break;
                }
                let end = state.map(|state| state.revision).filter(|end| *end < self.position);
                open.next = end.map(|end| HistoryPosition::at(end + 1));
                open.plan = None;
            }
            if open.next.is_none() {
                self.catching_up.remove(&request);
                self.live.entry(Mode::Raft).or_default().add(request, open);
            }
        }
        lost
    }
}

impl OpenWatch {
    /// Determines which changes in history this lagging watch must examine, unless that is already
    /// known. Returns the cost of doing so, as an equivalent number of scanned changes.
    fn plan(&mut self, state: &State, next: HistoryPosition) -> usize {
        if self.plan.is_some() {
            return 0;
        }
        let span = self.filter.span.clone().unwrap_or_else(|| self.watch.selection.clone().into());
        let (plan, cost) = WatchCatchUpPlan::plan(state, &span, next.revision);
        self.plan = Some(Box::new(plan));
        cost
    }

    /// Sends this lagging watch its changes from the position `from` on, until the work limit in
    /// `slice` is reached. Returns where to continue, or `None` at the end of `history`.
    fn send(
        &self,
        history: &History,
        from: HistoryPosition,
        slice: &mut WatchCatchUpSlice,
        mut send: impl FnMut(Answer),
    ) -> Option<HistoryPosition> {
        let mut piece = Piece::default();
        let mut revision = from.revision;
        let all = WatchCatchUpPlan::default();
        let mut line = |piece: &mut Piece, revision, more| {
            let bytes = piece.bytes();
            if bytes > 0 {
                send(self.watch.line(Mode::Raft, piece.take(), revision, more));
            }
            bytes
        };
        for (at, event) in self.plan.as_deref().unwrap_or(&all).follow(history, from) {
            if at.revision != revision {
                slice.sent_bytes += line(&mut piece, revision, false);
                revision = at.revision;
            }
            if piece.is_empty() && slice.is_over() {
                return Some(at);
            }
            let is_wanted = self.filter.wants(event.kind, &event.key)
                && self.watch.selection.contains(&event.key);
            if is_wanted && !self.filter.add_to(&mut piece, &Change::of(event), metas_of(event)) {
                slice.sent_bytes += line(&mut piece, revision, true);
                return Some(at);
            }
            slice.looked_at += 1;
        }
        slice.sent_bytes += line(&mut piece, revision, false);
        None
    }
}
