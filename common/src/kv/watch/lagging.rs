//! Watches that are catching up: they get changes from history, as fast as their clients read.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::kv::history::History;
use crate::kv::state::State;
use crate::kv::watch::newest::Notes;
use crate::kv::watch::catch_up_plan::{Position, Route};
use crate::kv::watch::{Follower, Watches, metas_of};
use crate::modes::Mode;
use crate::ops::watching::Piece;
use crate::protocol::Change;
use crate::protocol::{Answer, RequestId};

/// The most changes that are checked at a time for the watches of one connection, so that other
/// work is not delayed.
pub(super) const CATCH_UP_EVENTS: usize = 4_096;

/// The most bytes that they are sent at a time.
pub(super) const CATCH_UP_BYTES: usize = 256 * 1024;

/// The work done for a connection at a time.
#[derive(Debug, Default)]
struct TimeSlice {
    looked_at: usize,
    told: usize,
}

impl TimeSlice {
    fn is_over(&self) -> bool {
        self.looked_at >= CATCH_UP_EVENTS || self.told >= CATCH_UP_BYTES
    }
}

impl Watches {
    /// Wakes watches whose first revision has been reached. They catch up, or are live at once.
    pub(super) fn awake(&mut self, revision: u64) {
        while let Some((from, request)) = self.future.first().copied()
            && from <= revision
        {
            self.future.remove(&(from, request));
            self.catching_up.insert(request);
        }
    }

    pub(super) fn fall_behind(&mut self, request: RequestId, from: u64) {
        let follower = self.all.get_mut(&request).expect("it is live");
        follower.next = Some(Position::at(from));
        self.live.entry(Mode::Raft).or_default().remove(request, follower);
        self.catching_up.insert(request);
    }

    /// The connections of watches that are catching up, or must know whether their clients read.
    pub fn catching_up(&self) -> BTreeSet<u64> {
        let lacking = self.notes.values().flat_map(Notes::lacking);
        let all = self.catching_up.iter().chain(&self.asking).copied().chain(lacking);
        all.map(|request| request.connection).collect()
    }

    /// Whether a watch continues at one of these revisions.
    pub(crate) fn lags_within(&self, revisions: &Range<u64>) -> bool {
        let mut all = self.catching_up.iter().filter_map(|request| self.all[request].next);
        all.any(|next| revisions.contains(&next.revision))
    }

    /// Sends the next changes to the watches of a connection that are catching up. Returns those
    /// that can't go on because their next revision is no longer kept.
    pub fn catch_up(
        &mut self,
        connection: u64,
        history: &History,
        tell: impl FnMut(RequestId, Answer),
    ) -> Vec<RequestId> {
        self.catch_up_from(connection, |_| (history, None), tell)
    }

    /// The same. `source` has the history for a revision, which may end before the latest one, and
    /// its state, in which changes are found by their keys.
    pub(crate) fn catch_up_from<'a>(
        &mut self,
        connection: u64,
        source: impl Fn(u64) -> (&'a History, Option<&'a State>),
        mut tell: impl FnMut(RequestId, Answer),
    ) -> Vec<RequestId> {
        let id = |sequence| RequestId { connection, sequence };
        let of_it = self.catching_up.range(id(0)..=id(u64::MAX)).copied();
        let (mut lost, mut turn) = (Vec::new(), TimeSlice::default());
        for request in of_it.collect::<Vec<_>>() {
            let follower = self.all.get_mut(&request).expect("it catches up");
            while let Some(next) = follower.next.filter(|_| !turn.is_over()) {
                let (history, state) = source(next.revision);
                if next.revision < history.floor() {
                    lost.push(request);
                    break;
                }
                turn.looked_at += state.map_or(0, |state| follower.plan(state, next));
                follower.next = follower.send(history, next, &mut turn, |line| tell(request, line));
                if follower.next.is_some() {
                    break;
                }
                let end = state.map(|state| state.revision).filter(|end| *end < self.position);
                (follower.next, follower.route) = (end.map(|end| Position::at(end + 1)), None);
            }
            if follower.next.is_none() {
                self.catching_up.remove(&request);
                self.live.entry(Mode::Raft).or_default().add(request, follower);
            }
        }
        lost
    }
}

impl Follower {
    /// Gives it a route, unless it has one. Returns the cost.
    fn plan(&mut self, state: &State, next: Position) -> usize {
        if self.route.is_some() {
            return 0;
        }
        let span = self.shape.span.clone().unwrap_or_else(|| self.watch.selection.clone().into());
        let (route, cost) = Route::plan(state, &span, next.revision);
        self.route = Some(Box::new(route));
        cost
    }

    /// Sends changes while the time slice lasts. Returns where it goes on, if history has more.
    fn send(
        &self,
        history: &History,
        from: Position,
        turn: &mut TimeSlice,
        mut tell: impl FnMut(Answer),
    ) -> Option<Position> {
        let (mut piece, mut revision, all) = (Piece::default(), from.revision, Route::default());
        let mut line = |piece: &mut Piece, revision, more| {
            let bytes = piece.bytes();
            if bytes > 0 {
                tell(self.watch.line(Mode::Raft, piece.take(), revision, more));
            }
            bytes
        };
        for (at, event) in self.route.as_deref().unwrap_or(&all).follow(history, from) {
            if at.revision != revision {
                turn.told += line(&mut piece, revision, false);
                revision = at.revision;
            }
            if piece.is_empty() && turn.is_over() {
                return Some(at);
            }
            let is_asked = self.shape.wants(event.kind, &event.key)
                && self.watch.selection.contains(&event.key);
            if is_asked && !self.shape.add_to(&mut piece, &Change::of(event), metas_of(event)) {
                turn.told += line(&mut piece, revision, true);
                return Some(at);
            }
            turn.looked_at += 1;
        }
        turn.told += line(&mut piece, revision, false);
        None
    }
}
