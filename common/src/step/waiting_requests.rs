//! A table of client requests that wait for an answer, each with an optional deadline.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry;

use distdb_protocol::time::Time;

use crate::step::RequestId;
use crate::step::by_sequence::BySequence;

/// The number of waiting requests that each client connection is always allowed, even when the
/// limit for all connections together is reached.
const ALWAYS_WAITING: usize = 4;

/// Waiting requests, by connection and then by arrival. An index by deadline finds those that have
/// timed out without a scan.
///
/// Invariants: each connection in `all` has a request, and `count` is the number of all requests.
#[derive(Debug)]
pub(crate) struct WaitingRequests<W> {
    #[expect(clippy::disallowed_types, reason = "only `take_all` iterates over it, and sorts")]
    all: rustc_hash::FxHashMap<u64, BySequence<(W, Option<Time>)>>,
    count: usize,
    deadlines: BTreeSet<(Time, RequestId)>,
}

impl<W> Default for WaitingRequests<W> {
    fn default() -> Self {
        Self { all: Default::default(), count: 0, deadlines: BTreeSet::new() }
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
        let requests = self.all.entry(request.connection).or_default();
        let before = requests.insert(request.sequence, Box::new((wait, deadline)));
        self.count += usize::from(before.is_none());
        self.reorder(request, before.and_then(|entry| entry.1), deadline);
    }

    pub(crate) fn take(&mut self, request: RequestId) -> Option<W> {
        let Entry::Occupied(mut requests) = self.all.entry(request.connection) else { return None };
        let (wait, deadline) = *requests.get_mut().remove(request.sequence)?;
        if requests.get().is_empty() {
            requests.remove();
        }
        self.count -= 1;
        self.reorder(request, deadline, None);
        Some(wait)
    }

    fn reorder(&mut self, request: RequestId, from: Option<Time>, to: Option<Time>) {
        if let Some(from) = from {
            self.deadlines.remove(&(from, request));
        }
        self.deadlines.extend(to.map(|to| (to, request)));
    }

    pub(crate) fn get(&self, request: RequestId) -> Option<&W> {
        Some(&self.all.get(&request.connection)?.get(request.sequence)?.0)
    }

    pub(crate) fn get_mut(&mut self, request: RequestId) -> Option<&mut W> {
        self.entry_mut(request).map(|entry| &mut entry.0)
    }

    fn entry_mut(&mut self, request: RequestId) -> Option<&mut (W, Option<Time>)> {
        self.all.get_mut(&request.connection)?.get_mut(request.sequence)
    }

    /// The waiting requests of a connection, in the order in which they were sent.
    pub(crate) fn of(&self, connection: u64) -> impl DoubleEndedIterator<Item = (RequestId, &W)> {
        let requests = self.all.get(&connection).into_iter().flat_map(BySequence::iter);
        requests.map(move |(sequence, entry)| (RequestId { connection, sequence }, &entry.0))
    }

    /// The first waiting request of `connection` for which `fits` returns true.
    pub(crate) fn find(
        &mut self,
        connection: u64,
        fits: impl Fn(&W) -> bool,
    ) -> Option<(RequestId, &mut W)> {
        let (request, _) = self.of(connection).find(|(_, wait)| fits(wait))?;
        Some((request, self.get_mut(request)?))
    }

    /// The waiting requests that the same connection sent before `request`.
    pub(crate) fn before(
        &self,
        request: RequestId,
    ) -> impl DoubleEndedIterator<Item = (RequestId, &W)> {
        let all = self.all.get(&request.connection).into_iter();
        all.flat_map(move |requests| requests.before(request.sequence))
            .map(move |(sequence, entry)| (RequestId { sequence, ..request }, &entry.0))
    }

    pub(crate) fn len(&self) -> usize {
        self.count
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
        let Some(entry) = self.entry_mut(request) else { return };
        let before = entry.1.replace(deadline);
        self.reorder(request, before, Some(deadline));
    }

    /// Removes and returns all waiting requests, ordered by their ids.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = (RequestId, W)> + use<W> {
        let mut all = Vec::from_iter(std::mem::take(self).all);
        all.sort_unstable_by_key(|(connection, _)| *connection);
        all.into_iter().flat_map(|(connection, requests)| {
            let id = move |sequence| RequestId { connection, sequence };
            requests.into_all().map(move |(sequence, entry)| (id(sequence), entry.0))
        })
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

    #[test]
    fn all_requests_come_out_in_the_order_of_their_ids() {
        let mut waiting = WaitingRequests::default();
        let id = |number: u64| RequestId { connection: number % 97, sequence: number % 5 };
        let mut ids = BTreeSet::new();
        for number in 0..1_000 {
            waiting.add(id(number), (), None);
            ids.insert(id(number));
            assert_eq!(waiting.take(id(number * 7)).is_some(), ids.remove(&id(number * 7)));
            assert_eq!(waiting.len(), ids.len());
        }
        assert!(waiting.take_all().map(|(id, ())| id).eq(ids));
        assert!(waiting.is_empty());
    }
}
