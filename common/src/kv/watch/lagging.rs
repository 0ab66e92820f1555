//! Watches that are catching up: they get changes from history, as fast as their clients read.

use std::collections::BTreeSet;

use crate::kv::history::History;
use crate::kv::watch::newest::Notes;
use crate::kv::watch::{Watches, metas_of};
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

/// A position in history.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    /// All revisions before this one were sent.
    pub(super) revision: u64,
    /// The changes of this revision that were sent or skipped.
    passed: usize,
}

impl Position {
    pub(super) fn at(revision: u64) -> Self {
        Self { revision, passed: 0 }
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

    /// Sends the next changes to the watches of a connection that are catching up. Returns those
    /// that can't go on because their next revision is no longer kept.
    pub fn catch_up(
        &mut self,
        connection: u64,
        history: &History,
        mut tell: impl FnMut(RequestId, Answer),
    ) -> Vec<RequestId> {
        let id = |sequence| RequestId { connection, sequence };
        let of_it = self.catching_up.range(id(0)..=id(u64::MAX)).copied();
        let (mut lost, mut turn) = (Vec::new(), TimeSlice::default());
        for request in of_it.collect::<Vec<_>>() {
            if turn.is_over() {
                break;
            }
            if !self.catch_one_up(request, history, &mut turn, &mut tell) {
                lost.push(request);
            }
        }
        lost
    }

    /// Returns whether its next revision is still kept.
    fn catch_one_up(
        &mut self,
        request: RequestId,
        history: &History,
        turn: &mut TimeSlice,
        tell: &mut impl FnMut(RequestId, Answer),
    ) -> bool {
        let follower = self.all.get_mut(&request).expect("it catches up");
        let mut next = follower.next.expect("it catches up");
        if next.revision < history.floor() {
            return false;
        }
        let mut piece = Piece::default();
        let mut line = |piece: &mut Piece, revision, more| {
            let bytes = piece.bytes();
            if bytes > 0 {
                tell(request, follower.watch.line(Mode::Raft, piece.take(), revision, more));
            }
            bytes
        };
        for event in history.since_amid(next.revision, next.passed) {
            if event.revision != next.revision {
                turn.told += line(&mut piece, next.revision, false);
                next = Position::at(event.revision);
            }
            if piece.is_empty() && turn.is_over() {
                follower.next = Some(next);
                return true;
            }
            let is_asked = follower.shape.wants(event.kind, &event.key)
                && follower.watch.selection.contains(&event.key);
            if is_asked && !follower.shape.add_to(&mut piece, &Change::of(event), metas_of(event)) {
                follower.next = Some(next);
                turn.told += line(&mut piece, next.revision, true);
                return true;
            }
            next.passed += 1;
            turn.looked_at += 1;
        }
        turn.told += line(&mut piece, next.revision, false);
        follower.next = None;
        self.catching_up.remove(&request);
        self.live.entry(Mode::Raft).or_default().add(request, follower);
        true
    }
}
