//! The flight recorder: keeps recent events in memory, so that one can see what led to a problem
//! after it has occurred.
//!
//! Under load there are thousands of events about writes each second. The few events about links,
//! roles and members are kept separately, so that they are not pushed out.

use std::collections::VecDeque;
use std::time::Duration;

use common::observe::{Line, Observed};
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::admin::Recent;
use distdb_protocol::ops::trace::Trace;
use distdb_protocol::sizes::CONTENTS_BYTES_MAX;
use distdb_protocol::time::micros;

/// The capacity of each of the flight recorder's two queues: one for state changes, and one for
/// routine events. Even with the keys that the events name, they take a few MiB at most.
const EVENTS_MAX: usize = 4_096;

/// The most recorded events in the reply to one query. The whole reply has to fit into one line of
/// the client protocol.
const ANSWER_EVENTS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct FlightRecorder {
    /// Events about links, roles and members.
    state_changes: VecDeque<RecordedEvent>,
    routine: VecDeque<RecordedEvent>,
    seq: u64,
}

#[derive(Debug)]
struct RecordedEvent {
    seq: u64,
    /// The time of the event, since the daemon's start.
    at: Duration,
    observed: Observed,
}

impl FlightRecorder {
    pub(crate) fn take(&mut self, at: Duration, observed: Observed) {
        self.seq += 1;
        let events =
            if observed.event.is_news() { &mut self.state_changes } else { &mut self.routine };
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(RecordedEvent { seq: self.seq, at, observed });
    }

    /// Returns the last `limit` events about links, roles and members.
    pub(crate) fn state_changes(
        &self,
        node: (&NodeName, NodeId),
        limit: usize,
    ) -> Vec<serde_json::Value> {
        self.state_changes
            .range(self.state_changes.len().saturating_sub(limit)..)
            .map(|event| event.line(node))
            .collect()
    }

    /// Returns the newest events within the requested age and count, oldest first.
    pub(crate) fn query(
        &self,
        node: (&NodeName, NodeId),
        now: Duration,
        Recent { last, limit }: Recent,
    ) -> Trace {
        let since = last.map_or(Duration::ZERO, |last| now.saturating_sub(last));
        let limit = limit.unwrap_or(ANSWER_EVENTS_MAX).min(ANSWER_EVENTS_MAX);
        let recent = |events: &VecDeque<RecordedEvent>| {
            events.len() - events.partition_point(|recorded| recorded.at < since)
        };
        let mut state_changes =
            self.state_changes.iter().rev().take(recent(&self.state_changes)).peekable();
        let mut routine = self.routine.iter().rev().take(recent(&self.routine)).peekable();
        let mut newest_first = Vec::new();
        let mut bytes = 0;
        while newest_first.len() < limit {
            let is_state_change = match (state_changes.peek(), routine.peek()) {
                (Some(one), Some(other)) => one.seq > other.seq,
                (one, _) => one.is_some(),
            };
            let next = if is_state_change { state_changes.next() } else { routine.next() };
            let Some(recorded) = next else { break };
            let line = recorded.line(node);
            bytes += line.to_string().len() + 1;
            if bytes > CONTENTS_BYTES_MAX {
                break;
            }
            newest_first.push(line);
        }
        newest_first.reverse();
        let kept = (self.state_changes.len() + self.routine.len()) as u64;
        Trace { events: newest_first, now_us: micros(now), forgotten: self.seq - kept }
    }
}

impl RecordedEvent {
    fn line(&self, node: (&NodeName, NodeId)) -> serde_json::Value {
        let line = Line::new(node, self.seq, micros(self.at), &self.observed);
        serde_json::to_value(line).expect("events are numbers and strings")
    }
}

#[cfg(test)]
mod tests {
    use common::observe::Event;
    use distdb_protocol::identity::Incarnation;
    use serde_json::Value;

    use super::*;

    fn query(
        recorder: &FlightRecorder,
        now: u64,
        last: Option<u64>,
        limit: Option<usize>,
    ) -> Vec<Value> {
        let recent = Recent { last: last.map(Duration::from_secs), limit };
        let name = "n1".parse().expect("a name");
        recorder.query((&name, NodeId(1)), Duration::from_secs(now), recent).events
    }

    fn numbers(events: &[Value]) -> Vec<u64> {
        events.iter().map(|event| event["seq"].as_u64().expect("a number")).collect()
    }

    #[test]
    fn state_changes_outlive_routine_events_and_all_come_in_order() {
        let mut recorder = FlightRecorder::default();
        let started = Event::Start { incarnation: Incarnation(1) };
        recorder.take(Duration::from_secs(1), Observed { lamport: 1, event: started });
        for index in 0..2 * EVENTS_MAX as u64 {
            let event = Event::AdvanceCommit { index };
            recorder.take(Duration::from_secs(2), Observed { lamport: 2 + index, event });
        }
        let lost = Event::StepDown { term: 3 };
        recorder.take(Duration::from_secs(9), Observed { lamport: 9_000, event: lost });
        let last = 2 * EVENTS_MAX as u64 + 2;
        assert_eq!(numbers(&query(&recorder, 10, None, Some(2))), [last - 1, last]);
        assert_eq!(numbers(&query(&recorder, 10, Some(5), None)), [last]);
        assert_eq!(query(&recorder, 10, None, None).len(), ANSWER_EVENTS_MAX);
        assert_eq!(recorder.state_changes[0].seq, 1);
        let name = "n1".parse().expect("a name");
        let all = recorder.query((&name, NodeId(1)), Duration::from_secs(10), Recent::default());
        assert_eq!((all.forgotten, all.now_us), (EVENTS_MAX as u64, 10_000_000));
    }
}
