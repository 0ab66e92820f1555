//! Checks the reads of sessions against the happens-before order.
//!
//! A session's past is everything that it wrote and read, and the pasts of the sessions that wrote
//! what it read: Lamport's happens-before relation, applied to clients. In each read,
//!
//! 1. every value was written before the read ended;
//! 2. each acknowledged write of that key in the session's past is either shown, or was replaced by
//!    a write that had seen it, directly or transitively. This covers read-your-writes, monotonic
//!    reads, writes-follow-reads, and causality across keys;
//! 3. no value is shown that a write in the session's past has replaced.
//!
//! At the end, all nodes must show the same values, and rule 2 must hold for every acknowledged
//! write.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::key::Key;

use super::{CausalHistoryEvent, CausalSessionOperation};
use crate::cmd::check::converge::{self, NodeKeyValues};
use crate::cmd::check::report::ConsistencyViolation;

/// The events that happened before some point, as a vector clock. The value `n` at index `i` stands
/// for the first `n` events of client `i`.
type CausalPast = Vec<usize>;

/// Checks the recorded history of causal sessions. Events are identified by their index in
/// `events`.
pub(super) struct CausalChecker<'a> {
    names: &'a [String],
    /// The recorded reads and writes of all clients, sorted by time. A write is placed at the time
    /// when it was sent, and a read at the time when it was answered. So a read comes after every
    /// write that it can have seen.
    events: Vec<CausalHistoryEvent>,
    /// For each event, its position among the events of its client, counted from 1.
    numbers: Vec<usize>,
    pasts: Vec<CausalPast>,
    /// For each key and value, the event that wrote that value.
    writers: BTreeMap<(Key, String), usize>,
    /// The acknowledged writes: `acknowledged[key][client]` lists that client's writes of the key,
    /// as indexes in `events`.
    acknowledged: BTreeMap<Key, Vec<Vec<usize>>>,
    /// For each write, the later writes that overwrote or deleted its value, all as indexes in
    /// `events`.
    successors: BTreeMap<usize, Vec<usize>>,
}

impl<'a> CausalChecker<'a> {
    /// Builds the checker, and checks every read in `events`. Fails at the first violation.
    pub(super) fn of(
        names: &'a [String],
        mut events: Vec<CausalHistoryEvent>,
    ) -> Result<Self, ConsistencyViolation> {
        events.sort_by_key(|event| match event.operation {
            CausalSessionOperation::Read(_) => (event.returned.unwrap_or_default(), 1),
            CausalSessionOperation::Write { .. } => (event.invoked, 0),
        });
        let mut judge = Self {
            names,
            events,
            numbers: Vec::new(),
            pasts: Vec::new(),
            writers: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            successors: BTreeMap::new(),
        };
        judge.note_writes();
        let clients = judge.events.iter().map(|event| event.client + 1).max().unwrap_or(0);
        let mut sessions = vec![vec![0; clients]; clients];
        for at in 0..judge.events.len() {
            let event = &judge.events[at];
            judge.numbers.push(sessions[event.client][event.client] + 1);
            judge.pasts.push(sessions[event.client].clone());
            judge.judge(at)?;
            let client = judge.events[at].client;
            sessions[client] = judge.past_after(at);
        }
        Ok(judge)
    }

    fn note_writes(&mut self) {
        for (at, event) in self.events.iter().enumerate() {
            if let CausalSessionOperation::Write { value: Some(value), .. } = &event.operation {
                self.writers.insert((event.key.clone(), value.clone()), at);
            }
        }
        let clients = self.events.iter().map(|event| event.client + 1).max().unwrap_or(0);
        for (at, event) in self.events.iter().enumerate() {
            let CausalSessionOperation::Write { seen, .. } = &event.operation else { continue };
            for value in seen {
                if let Some(writer) = self.writers.get(&(event.key.clone(), value.clone())) {
                    self.successors.entry(*writer).or_default().push(at);
                }
            }
            if event.returned.is_some() {
                let of_key = self.acknowledged.entry(event.key.clone());
                of_key.or_insert_with(|| vec![Vec::new(); clients])[event.client].push(at);
            }
        }
    }

    /// Returns the causal past of a client just after its event `at`, as a vector clock: its own
    /// events, and everything that led to the values that it has read. This can include
    /// unacknowledged writes, which may never have taken effect.
    fn past_after(&self, at: usize) -> CausalPast {
        let event = &self.events[at];
        let mut past = self.pasts[at].clone();
        past[event.client] = self.numbers[at];
        for writer in self.shown(at) {
            let client = self.events[writer].client;
            let number = self.numbers[writer];
            past[client] = past[client].max(number);
            for (known, of_writer) in past.iter_mut().zip(&self.pasts[writer]) {
                *known = (*known).max(*of_writer);
            }
        }
        past
    }

    /// Returns the writes whose values the read `at` returned; empty if `at` is not a read.
    fn shown(&self, at: usize) -> Vec<usize> {
        let CausalHistoryEvent { key, operation: CausalSessionOperation::Read(values), .. } =
            &self.events[at]
        else {
            return Vec::new();
        };
        let writer = |value: &String| self.writers.get(&(key.clone(), value.clone())).copied();
        values.iter().filter_map(writer).collect()
    }

    fn judge(&self, at: usize) -> Result<(), ConsistencyViolation> {
        let event = &self.events[at];
        let CausalSessionOperation::Read(values) = &event.operation else { return Ok(()) };
        let shown: BTreeSet<usize> = self.shown(at).into_iter().collect();
        if shown.len() < values.len() || shown.iter().any(|writer| *writer >= at) {
            let what = format!("{} saw a value that nobody had written", self.who(at));
            return Err(self.violation("nothing invented", what, &[at]));
        }
        if let Some(lost) = self.missing(&event.key, &shown, Some(&self.pasts[at])) {
            let what = format!(
                "{} saw neither {}, which is in its causal past, nor a write that replaced it",
                self.who(at),
                self.name(lost),
            );
            return Err(self.violation("causal order", what, &self.path(lost, at)));
        }
        for writer in shown {
            if let Some(after) = self.replaced_by(writer, &self.pasts[at]) {
                let what = format!(
                    "{} saw {}, although {} had replaced it in its causal past",
                    self.who(at),
                    self.name(writer),
                    self.name(after),
                );
                let path = [vec![writer], self.path(after, at)].concat();
                return Err(self.violation("causal order", what, &path));
            }
        }
        Ok(())
    }

    /// Checks the final `state`, on which all nodes agree: every value must have been written by a
    /// client, and no acknowledged write may be lost.
    pub(super) fn judge_last(&self, state: &NodeKeyValues) -> Result<(), ConsistencyViolation> {
        for key in self.acknowledged.keys() {
            let values = state.get(key).map(converge::values).unwrap_or_default();
            let writer = |value: &String| self.writers.get(&(key.clone(), value.clone()));
            let shown: Option<BTreeSet<usize>> =
                values.iter().map(|value| writer(value).copied()).collect();
            let Some(shown) = shown else {
                let what = format!("{key} ended up with values that nobody wrote: {values:?}");
                return Err(self.violation("nothing invented", what, &[]));
            };
            if let Some(lost) = self.missing(key, &shown, None) {
                let what = format!(
                    "{} was acknowledged, but the final state has neither it nor a write \
                     that replaced it",
                    self.name(lost)
                );
                return Err(self.violation("no acknowledged write is lost", what, &[lost]));
            }
        }
        Ok(())
    }

    /// Finds a lost write of `key`: one that was acknowledged, but that a read did not return,
    /// although nothing replaced it. `shown` has the writes that the read returned. If `past`, the
    /// reader's vector clock, is given, only the writes that it covers are considered.
    fn missing(
        &self,
        key: &Key,
        shown: &BTreeSet<usize>,
        past: Option<&CausalPast>,
    ) -> Option<usize> {
        let of_key = self.acknowledged.get(key)?;
        let mut due = of_key.iter().enumerate().flat_map(|(client, writes)| {
            // If the reader's vector clock `past` is given, check only one write per client: the
            // latest that the reader must have seen. That client read the key just before this
            // write, and its earlier writes were checked against that read.
            let end = past.map_or(writes.len(), |past| {
                writes.partition_point(|write| self.number_of(*write) <= past[client])
            });
            let from = if past.is_some() { end.saturating_sub(1) } else { 0 };
            writes[from..end].iter().copied()
        });
        due.find(|write| !self.is_accounted(*write, shown))
    }

    /// Returns the sequence number of the event `at` within its client, from 1, for comparison with
    /// a vector clock. An event that the checker has not processed yet gets `usize::MAX`, which is
    /// later than any clock.
    fn number_of(&self, at: usize) -> usize {
        self.numbers.get(at).copied().unwrap_or(usize::MAX)
    }

    /// Whether a read that returned the writes in `shown` is consistent with `write`, so that
    /// `write` is not lost.
    ///
    /// That is so if `write` is in `shown` or is a deletion. It is also so if such a write has
    /// replaced `write`, directly or through other writes.
    fn is_accounted(&self, write: usize, shown: &BTreeSet<usize>) -> bool {
        let mut open = vec![write];
        let mut met = BTreeSet::new();
        while let Some(write) = open.pop() {
            let is_removal = matches!(
                self.events[write].operation,
                CausalSessionOperation::Write { value: None, .. }
            );
            if is_removal || shown.contains(&write) {
                return true;
            }
            if met.insert(write) {
                open.extend(self.successors.get(&write).into_iter().flatten());
            }
        }
        false
    }

    /// Finds an acknowledged write that overwrote or deleted the value of `write`, among the events
    /// that the vector clock `past` includes.
    fn replaced_by(&self, write: usize, past: &CausalPast) -> Option<usize> {
        let successors = self.successors.get(&write).into_iter().flatten().copied();
        let mut past_ones = successors.filter(|after| {
            let event = &self.events[*after];
            event.returned.is_some() && self.number_of(*after) <= past[event.client]
        });
        past_ones.next()
    }

    /// Returns the events that show how `write` entered the causal past of `read`, for the diagram
    /// of a violation.
    fn path(&self, write: usize, read: usize) -> Vec<usize> {
        let writer = self.events[write].client;
        let client = self.events[read].client;
        let number = self.numbers[write];
        let mut path = vec![write];
        let of_session = (0..read).filter(|at| self.events[*at].client == client);
        let mut learnt = of_session.filter(|at| self.past_after(*at)[writer] >= number);
        if let Some(event) = learnt.next() {
            path.extend(
                self.shown(event)
                    .into_iter()
                    .filter(|shown| self.pasts[*shown][writer] >= number && *shown != write),
            );
            path.push(event);
        }
        path.push(read);
        path
    }

    fn who(&self, at: usize) -> String {
        let event = &self.events[at];
        let node = &self.names[event.node];
        format!("client {}, which read {} at {node},", event.client, event.key)
    }

    fn name(&self, at: usize) -> String {
        let event = &self.events[at];
        match &event.operation {
            CausalSessionOperation::Write { value: Some(value), .. } => value.clone(),
            CausalSessionOperation::Write { value: None, .. } => {
                format!("the deletion by client {}", event.client)
            }
            CausalSessionOperation::Read(_) => format!("a read by client {}", event.client),
        }
    }

    fn violation(
        &self,
        property: &'static str,
        what: String,
        events: &[usize],
    ) -> ConsistencyViolation {
        let events: BTreeSet<usize> = events.iter().copied().collect();
        let last = events.last().copied();
        let shown = |at: usize| self.events[at].shown(self.names, Some(at) == last);
        let operations = events.iter().map(|at| shown(*at)).collect();
        ConsistencyViolation { property, what, operations }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Builds a history in which no two operations overlap.
    struct TestHistoryBuilder(Vec<CausalHistoryEvent>);

    impl TestHistoryBuilder {
        fn push(mut self, client: usize, name: &str, operation: CausalSessionOperation) -> Self {
            let now = Duration::from_millis(10 * (self.0.len() as u64 + 1));
            let key = key(name);
            let returned = Some(now + Duration::from_millis(5));
            self.0.push(CausalHistoryEvent {
                client,
                node: client,
                key,
                invoked: now,
                returned,
                operation,
            });
            self
        }

        fn get(self, client: usize, name: &str, values: &[&str]) -> Self {
            self.push(client, name, CausalSessionOperation::Read(owned(values)))
        }

        fn put(self, client: usize, name: &str, value: &str, seen: &[&str]) -> Self {
            let value = Some(value.to_owned());
            let seen = owned(seen);
            self.push(client, name, CausalSessionOperation::Write { value, seen })
        }

        fn delete(self, client: usize, name: &str, seen: &[&str]) -> Self {
            self.push(
                client,
                name,
                CausalSessionOperation::Write { value: None, seen: owned(seen) },
            )
        }

        fn unanswered(mut self) -> Self {
            self.0.last_mut().expect("an operation").returned = None;
            self
        }

        fn judged(self, last: &[(&str, &str)]) -> Result<(), &'static str> {
            let names: Vec<_> = (0..4).map(|node| format!("node{node}")).collect();
            let value = |value: &str| serde_json::json!({ "value": value });
            let state = last.iter().map(|(name, held)| (key(name), value(held))).collect();
            let judged =
                CausalChecker::of(&names, self.0).and_then(|judge| judge.judge_last(&state));
            judged.map_err(|violation| violation.property)
        }
    }

    fn key(name: &str) -> Key {
        Key::try_from(name).expect("a key")
    }

    fn owned(values: &[&str]) -> Vec<String> {
        values.iter().map(|value| (*value).to_owned()).collect()
    }

    const ORDER: Result<(), &str> = Err("causal order");

    #[test]
    fn what_may_be_is_accepted() {
        let history = TestHistoryBuilder(Vec::new()).put(0, "x", "a", &[]).get(1, "x", &[]).get(
            1,
            "x",
            &["a"],
        );
        let history = history.put(1, "x", "b", &["a"]).put(2, "x", "c", &["a"]);
        let history = history.get(0, "x", &["b", "c"]).put(0, "x", "d", &["b", "c"]);
        assert_eq!(history.get(0, "x", &["d"]).judged(&[("x", "d")]), Ok(()));
    }

    #[test]
    fn a_session_reads_its_own_writes() {
        let history = TestHistoryBuilder(Vec::new()).put(0, "x", "a", &[]);
        assert_eq!(history.get(0, "x", &[]).judged(&[("x", "a")]), ORDER);
    }

    #[test]
    fn reads_of_a_session_do_not_go_back() {
        let history =
            || TestHistoryBuilder(Vec::new()).put(0, "x", "a", &[]).put(0, "x", "b", &["a"]);
        let back = history().get(1, "x", &["b"]).get(1, "x", &["a"]);
        assert_eq!(back.judged(&[("x", "b")]), ORDER);
        let forth = history().get(1, "x", &["a"]).get(1, "x", &["b"]);
        assert_eq!(forth.judged(&[("x", "b")]), Ok(()));
    }

    /// The effect is a write to another key than the cause, and the reader is another session than
    /// the writers.
    #[test]
    fn causes_are_seen_before_their_effects() {
        let history =
            TestHistoryBuilder(Vec::new()).put(0, "x", "cause", &[]).get(1, "x", &["cause"]);
        let history = history.put(1, "y", "effect", &[]).get(2, "y", &["effect"]);
        let last = [("x", "cause"), ("y", "effect")];
        assert_eq!(history.get(2, "x", &[]).judged(&last), ORDER);
    }

    #[test]
    fn what_was_replaced_does_not_come_back() {
        let history = TestHistoryBuilder(Vec::new()).put(0, "x", "a", &[]).delete(0, "x", &["a"]);
        assert_eq!(history.get(0, "x", &["a"]).judged(&[]), ORDER);
        let history = TestHistoryBuilder(Vec::new()).put(0, "x", "a", &[]).put(0, "x", "b", &["a"]);
        assert_eq!(history.get(0, "x", &["a", "b"]).judged(&[("x", "b")]), ORDER);
    }

    #[test]
    fn no_acknowledged_write_is_lost() {
        let history = || TestHistoryBuilder(Vec::new()).put(0, "x", "a", &[]);
        assert_eq!(history().judged(&[]), Err("no acknowledged write is lost"));
        assert_eq!(history().unanswered().judged(&[]), Ok(()));
        // The write of "b" has not seen "a", so it can't have replaced "a".
        let history = history().put(1, "x", "b", &[]);
        assert_eq!(history.judged(&[("x", "b")]), Err("no acknowledged write is lost"));
    }

    #[test]
    fn nothing_is_invented() {
        let history = TestHistoryBuilder(Vec::new()).get(0, "x", &["a"]);
        assert_eq!(history.judged(&[]), Err("nothing invented"));
        let history = TestHistoryBuilder(Vec::new()).get(0, "x", &["a"]).put(1, "x", "a", &[]);
        assert_eq!(history.judged(&[]), Err("nothing invented"));
    }
}
