//! Plans which changes in history a lagging watch reads. If few of them concern the watch, it looks
//! those up by key, and skips all others.

use distdb_protocol::ops::span::Span;
use distdb_store::kv::history::{Event, History};
use distdb_store::kv::state::State;

/// Looking up one change by its key takes as long as scanning this many changes.
const SEARCH_COST: usize = 16;

/// The most changes that a lagging watch looks up by key, instead of scanning history. The lookups
/// all run at once, so more of them would delay the node's other work.
const SEARCHED_MAX: usize = 4_096;

/// The position of a change in history, at which a watch continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HistoryPosition {
    /// The revision of the change. All earlier revisions were sent.
    pub(super) revision: u64,
    /// How many of the changes at `revision` the watch has already sent or skipped. One revision
    /// can change many keys.
    passed: usize,
}

/// Selects the changes in history that a lagging watch must examine to catch up. The default value
/// selects all changes.
#[derive(Debug, Default)]
pub(super) struct WatchCatchUpPlan {
    /// The changes that a watch must read to catch up, as ascending positions in history. The watch
    /// skips the changes in between, which concern other keys.
    ///
    /// The list covers only the revisions before `end`. From `end` on, the watch scans every
    /// change.
    stops: Vec<HistoryPosition>,
    end: u64,
}

impl HistoryPosition {
    pub(super) fn at(revision: u64) -> Self {
        Self { revision, passed: 0 }
    }
}

impl WatchCatchUpPlan {
    /// Plans how a lagging watch catches up from the revision `from`. If few changes concern its
    /// keys (`span`), the plan lists them, so the watch can skip all others. If many do, the plan
    /// is to scan all of history from there.
    ///
    /// The second result is the work that planning took, in units of one scanned change.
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

    /// Iterates over the changes in `history` that a lagging watch must examine, from the position
    /// `from` on. Each change comes with its position.
    pub(super) fn follow<'a>(
        &'a self,
        history: &'a History,
        from: HistoryPosition,
    ) -> impl Iterator<Item = (HistoryPosition, &'a Event)> {
        let since = |at: HistoryPosition| history.since_amid(at.revision, at.passed);
        let stops = self.stops[self.stops.partition_point(|stop| *stop < from)..].iter();
        let mut next = from.max(HistoryPosition::at(self.end));
        let rest = since(next).map(move |event| {
            distdb_store::work_counter::add(1);
            let at = next.max(HistoryPosition::at(event.revision));
            next = HistoryPosition { passed: at.passed + 1, ..at };
            (at, event)
        });
        stops.map(move |at| (*at, since(*at).next().expect("it was found there"))).chain(rest)
    }
}
