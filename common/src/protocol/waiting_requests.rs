//! Requests that wait for something, each with its deadline.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::RequestId;
use crate::time::Time;

/// This many requests of each connection may always wait.
const ALWAYS_WAITING: usize = 4;

/// Waiting requests, in the order in which each connection has sent them. They cost nothing until
/// their deadlines.
#[derive(Debug)]
pub(crate) struct WaitingRequests<W> {
    /// Boxed, because the map moves its values around.
    all: BTreeMap<RequestId, Box<(W, Option<Time>)>>,
    deadlines: BTreeSet<(Time, RequestId)>,
}

impl<W> Default for WaitingRequests<W> {
    fn default() -> Self {
        Self { all: BTreeMap::new(), deadlines: BTreeSet::new() }
    }
}

impl<W> WaitingRequests<W> {
    /// Whether another one can be admitted. Even a full table takes a few of each connection:
    /// greedy clients must not shut out others.
    pub(crate) fn admits(&self, request: RequestId, count_max: usize) -> bool {
        self.len() < count_max || self.before(request).take(ALWAYS_WAITING).count() < ALWAYS_WAITING
    }

    pub(crate) fn add(&mut self, request: RequestId, wait: W, deadline: Option<Time>) {
        let before = self.all.insert(request, Box::new((wait, deadline)));
        self.reorder(request, before.and_then(|it| it.1), deadline);
    }

    pub(crate) fn take(&mut self, request: RequestId) -> Option<W> {
        let taken = self.all.remove(&request)?;
        self.reorder(request, taken.1, None);
        Some(taken.0)
    }

    fn reorder(&mut self, request: RequestId, from: Option<Time>, to: Option<Time>) {
        if let Some(from) = from {
            self.deadlines.remove(&(from, request));
        }
        self.deadlines.extend(to.map(|to| (to, request)));
    }

    pub(crate) fn get(&self, request: RequestId) -> Option<&W> {
        self.all.get(&request).map(|it| &it.0)
    }

    pub(crate) fn get_mut(&mut self, request: RequestId) -> Option<&mut W> {
        self.all.get_mut(&request).map(|it| &mut it.0)
    }

    /// The requests of a connection.
    pub(crate) fn of(&self, connection: u64) -> impl DoubleEndedIterator<Item = (&RequestId, &W)> {
        let id = |sequence| RequestId { connection, sequence };
        self.all.range(id(0)..=id(u64::MAX)).map(|(id, it)| (id, &it.0))
    }

    /// The first request of a connection that fits.
    pub(crate) fn find(
        &mut self,
        connection: u64,
        fits: impl Fn(&W) -> bool,
    ) -> Option<(RequestId, &mut W)> {
        let (&request, _) = self.of(connection).find(|(_, wait)| fits(wait))?;
        Some((request, self.get_mut(request)?))
    }

    /// The earlier requests of the same connection.
    pub(crate) fn before(
        &self,
        request: RequestId,
    ) -> impl DoubleEndedIterator<Item = (&RequestId, &W)> {
        self.all.range(RequestId { sequence: 0, ..request }..request).map(|(id, it)| (id, &it.0))
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The next deadline.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// A request that has reached its deadline. It still waits, without one.
    pub(crate) fn next_late(&mut self, now: Time) -> Option<RequestId> {
        self.deadline().filter(|at| *at <= now)?;
        self.deadlines.pop_first().map(|(_, request)| request)
    }

    /// Sets a new deadline.
    pub(crate) fn postpone(&mut self, request: RequestId, deadline: Time) {
        let Some(it) = self.all.get_mut(&request) else { return };
        let before = it.1.replace(deadline);
        self.reorder(request, before, Some(deadline));
    }

    /// Removes all.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = (RequestId, W)> + use<W> {
        std::mem::take(self).all.into_iter().map(|(id, it)| (id, it.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_takes_a_few_requests_of_each_connection() {
        let mut waiting = WaitingRequests::default();
        let id = |connection, sequence| RequestId { connection, sequence };
        for sequence in 0..100 {
            waiting.add(id(1, sequence), (), None);
        }
        assert!(!waiting.admits(id(1, 100), 100));
        for sequence in 0..10 {
            if waiting.admits(id(2, sequence), 100) {
                waiting.add(id(2, sequence), (), None);
            }
        }
        assert_eq!(waiting.len(), 100 + ALWAYS_WAITING);
    }
}
