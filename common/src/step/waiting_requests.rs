//! A table of client requests that wait for an answer, each with an optional deadline.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::time::Time;

use crate::step::RequestId;

/// The number of waiting requests that each client connection is always allowed, even when the
/// limit for all connections together is reached.
const ALWAYS_WAITING: usize = 4;

/// Waiting requests, ordered by connection and then by arrival. An index by deadline finds those
/// that have timed out without a scan.
#[derive(Debug)]
pub(crate) struct WaitingRequests<W> {
    /// The values are boxed, because a `BTreeMap` moves its values when it inserts and removes.
    all: BTreeMap<RequestId, (Box<W>, Option<Time>)>,
    deadlines: BTreeSet<(Time, RequestId)>,
}

impl<W> Default for WaitingRequests<W> {
    fn default() -> Self {
        Self { all: BTreeMap::new(), deadlines: BTreeSet::new() }
    }
}

impl<W> WaitingRequests<W> {
    /// Whether `request` may wait in this table, which is full at `count_max` requests. A full
    /// table still accepts up to `ALWAYS_WAITING` requests per connection, so that greedy clients
    /// can't shut out others.
    pub(crate) fn admits(&self, request: RequestId, count_max: usize) -> bool {
        self.len() < count_max || self.before(request).take(ALWAYS_WAITING).count() < ALWAYS_WAITING
    }

    pub(crate) fn add(&mut self, request: RequestId, wait: W, deadline: Option<Time>) {
        let before = self.all.insert(request, (Box::new(wait), deadline));
        self.reorder(request, before.and_then(|entry| entry.1), deadline);
    }

    pub(crate) fn take(&mut self, request: RequestId) -> Option<Box<W>> {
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
        self.all.get(&request).map(|entry| &*entry.0)
    }

    pub(crate) fn get_mut(&mut self, request: RequestId) -> Option<&mut W> {
        self.all.get_mut(&request).map(|entry| &mut *entry.0)
    }

    /// The waiting requests of a connection, in the order in which they were sent.
    pub(crate) fn of(&self, connection: u64) -> impl DoubleEndedIterator<Item = (&RequestId, &W)> {
        let id = |sequence| RequestId { connection, sequence };
        self.all.range(id(0)..=id(u64::MAX)).map(|(id, entry)| (id, &*entry.0))
    }

    /// The first waiting request of `connection` for which `fits` returns true.
    pub(crate) fn find(
        &mut self,
        connection: u64,
        fits: impl Fn(&W) -> bool,
    ) -> Option<(RequestId, &mut W)> {
        let (&request, _) = self.of(connection).find(|(_, wait)| fits(wait))?;
        Some((request, self.get_mut(request)?))
    }

    /// The waiting requests that the same connection sent before `request`.
    pub(crate) fn before(
        &self,
        request: RequestId,
    ) -> impl DoubleEndedIterator<Item = (&RequestId, &W)> {
        self.all
            .range(RequestId { sequence: 0, ..request }..request)
            .map(|(id, entry)| (id, &*entry.0))
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The earliest deadline of any waiting request.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Returns a request whose deadline has passed. The request stays in the table, but is not
    /// returned again unless it gets a new deadline.
    pub(crate) fn next_late(&mut self, now: Time) -> Option<RequestId> {
        self.deadline().filter(|at| *at <= now)?;
        self.deadlines.pop_first().map(|(_, request)| request)
    }

    /// Replaces a request's deadline. The new one may be earlier or later.
    pub(crate) fn postpone(&mut self, request: RequestId, deadline: Time) {
        let Some(entry) = self.all.get_mut(&request) else { return };
        let before = entry.1.replace(deadline);
        self.reorder(request, before, Some(deadline));
    }

    /// Removes and returns all waiting requests.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = (RequestId, W)> + use<W> {
        std::mem::take(self).all.into_iter().map(|(id, entry)| (id, *entry.0))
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
