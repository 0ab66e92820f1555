//! Which changes in history a lagging watch reads. If few of them are its own, it finds them by
//! their keys, and skips all others.

use crate::kv::history::{Event, History};
use crate::kv::state::State;
use crate::ops::span::Span;

/// To find a change by its key takes as long as to pass over so many.
const SEARCH_COST: usize = 16;

/// The most changes that are searched for a watch: all at once, so it delays other work.
const SEARCHED_MAX: usize = 4_096;

/// A position in history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HistoryPosition {
    /// All revisions before this one were sent.
    pub(super) revision: u64,
    /// The changes of this revision that were sent or skipped.
    passed: usize,
}

/// The changes that a watch has to look at. By default, all.
#[derive(Debug, Default)]
pub(super) struct WatchCatchUpPlan {
    /// The watch's changes before the revision `end`, in order.
    stops: Vec<HistoryPosition>,
    end: u64,
}

impl HistoryPosition {
    pub(super) fn at(revision: u64) -> Self {
        Self { revision, passed: 0 }
    }
}

impl WatchCatchUpPlan {
    /// Searches the changes of some keys. Also returns what that has cost, in changes.
    pub(super) fn plan(state: &State, span: &Span, from: u64) -> (Self, usize) {
        let most = (state.history.len_after(from - 1) / SEARCH_COST).min(SEARCHED_MAX);
        let keys = state.changed_after(span, from - 1);
        let found = keys.flat_map(|key| state.history.positions_of(&state.store, key, from));
        let mut stops: Vec<_> = found
            .take(most)
            .map(|(revision, passed)| HistoryPosition { revision, passed })
            .collect();
        let cost = SEARCH_COST * (stops.len() + 1);
        if stops.len() == most {
            return (Self::default(), cost);
        }
        stops.sort_unstable();
        (Self { stops, end: state.revision + 1 }, cost)
    }

    /// The changes to look at, from a position on.
    pub(super) fn follow<'a>(
        &'a self,
        history: &'a History,
        from: HistoryPosition,
    ) -> impl Iterator<Item = (HistoryPosition, &'a Event)> {
        let since = |at: HistoryPosition| history.since_amid(at.revision, at.passed);
        let stops = self.stops[self.stops.partition_point(|stop| *stop < from)..].iter();
        let mut next = from.max(HistoryPosition::at(self.end));
        let rest = since(next).map(move |event| {
            #[cfg(test)]
            crate::work_counter::add(1);
            let at = next.max(HistoryPosition::at(event.revision));
            next = HistoryPosition { passed: at.passed + 1, ..at };
            (at, event)
        });
        stops.map(move |at| (*at, since(*at).next().expect("it was found there"))).chain(rest)
    }
}
