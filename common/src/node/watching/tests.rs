mod large;

use std::collections::BTreeMap;

use distdb_protocol::ops::request::Call;
use distdb_protocol::ops::scan::Page;
use distdb_protocol::ops::watching::{EventKind, WatchLine};

use super::*;
use crate::node::unsupported_in_mode::tests::{NullStorage, founder};
use crate::step::{Input, Protocol};
use crate::watch::newest::UNREAD_LINES_MAX;

/// A single node, with the lines that its clients got.
struct WatchTestNode {
    node: Node,
    now: Time,
    requests: u64,
    lines: Vec<WatchLine>,
    begun: Option<WatchBegun>,
    /// The last answer to `progress`, as its `revision` and `latest`.
    progressed: Option<(u64, u64)>,
    /// The answers to scans, which may also fail as `compacted`.
    pages: Vec<Option<Page>>,
}

impl WatchTestNode {
    fn by(mode: Mode) -> Self {
        let node = founder(mode);
        let mut served = Self {
            node,
            now: Time::default(),
            requests: 0,
            lines: Vec::new(),
            begun: None,
            progressed: None,
            pages: Vec::new(),
        };
        served.step(Input::Start);
        served
    }

    fn step(&mut self, input: crate::node::Input) {
        let mut effects = Effects::default();
        self.node.step(self.now, input, &mut effects);
        self.node.flush(self.now, &mut effects);
        let early = effects.take_early().answers;
        let late = effects.commit(&mut NullStorage).expect("nothing can fail").answers;
        for (_, answer) in early.into_iter().chain(late) {
            match answer {
                Answer::Watch(line) => self.lines.push(line),
                Answer::Reply(_, Ok(Reply::Watch(begun))) => self.begun = Some(begun),
                Answer::Reply(_, Ok(Reply::Progressed(progress))) => {
                    self.progressed = Some((progress.revision, progress.latest));
                }
                Answer::Reply(_, Ok(Reply::Page(page))) => self.pages.push(Some(page)),
                Answer::Reply(_, Err(failure)) if failure.code == ErrorCode::Compacted => {
                    self.pages.push(None);
                }
                Answer::Reply(_, outcome) => assert!(outcome.is_ok(), "{outcome:?}"),
            }
        }
    }

    fn submit(&mut self, line: &str) {
        self.requests += 1;
        let call = Call::parse(line.as_bytes()).expect(line);
        let id = RequestId { connection: 1, sequence: self.requests };
        self.step(Input::Request { id, call: call.into() });
    }

    fn put(&mut self, key: &str) {
        self.submit(&format!(r#"{{"op":"put","key":"{key}","value":"v"}}"#));
    }

    /// Lets time pass until the node is idle.
    fn rest(&mut self) {
        while self.node.deadline().is_some_and(|deadline| deadline <= self.now) {
            self.step(Input::Tick);
        }
    }

    /// Lets the client read everything.
    fn read(&mut self) {
        while self.node.catching_up().next().is_some() {
            self.step(Input::Writable { connection: 1 });
        }
    }

    /// The events of each key, in order, in a mode without history.
    fn received(&mut self) -> BTreeMap<String, Vec<(EventKind, Option<Mode>)>> {
        let mut received = BTreeMap::<_, Vec<_>>::new();
        for line in self.lines.drain(..) {
            let WatchLine::Events { events, mode, .. } = line else { panic!("{line:?}") };
            for event in events.iter() {
                received.entry(event.key.to_string()).or_default().push((event.kind, mode));
            }
        }
        received
    }
}

/// A large deletion has more changes at once than a client can read.
#[test]
fn a_watch_gets_each_key_however_many_change_at_once() {
    for mode in [Mode::Causal, Mode::Broadcast] {
        let mut served = WatchTestNode::by(mode);
        let keys = 3 * UNREAD_LINES_MAX / 2;
        for n in 0..keys {
            served.put(&format!("k{n}"));
        }
        served.submit(r#"{"op":"watch","prefix":"k"}"#);
        served.submit(r#"{"op":"delete","prefix":"k"}"#);
        served.rest();
        assert!(served.lines.len() <= UNREAD_LINES_MAX, "{} unread lines", served.lines.len());
        served.put("k0");
        served.read();
        served.put("k1");
        let mut received = served.received();
        assert_eq!(received.len(), keys);
        let [deleted, put] = [EventKind::Delete, EventKind::Put].map(|kind| (kind, Some(mode)));
        // The newest value of each key comes last.
        assert_eq!(received.remove("k0").and_then(|received| received.last().copied()), Some(put));
        assert_eq!(received.remove("k1"), Some(vec![deleted, put]));
        assert!(received.values().all(|received| *received == [deleted]));
    }
}

/// Revisions of another node say nothing about what this one has applied.
#[test]
fn a_watch_that_goes_on_elsewhere_gets_all_existing_keys() {
    for mode in [Mode::Causal, Mode::Broadcast] {
        let mut served = WatchTestNode::by(mode);
        for key in &["a", "b", "c"] {
            served.put(key);
        }
        served.submit(r#"{"op":"delete","key":"b"}"#);
        served.submit(r#"{"op":"watch","prefix":"","from":1000}"#);
        assert_eq!(served.begun.take().map(|begun| begun.state), Some(vec![mode]));
        served.read();
        let is_last = |line: &WatchLine| matches!(line, WatchLine::Events { more: false, .. });
        assert_eq!(served.lines.iter().filter(|line| is_last(line)).count(), 1);
        served.put("d");
        let received: Vec<_> = served.received().into_keys().collect();
        assert_eq!(received, ["a", "c", "d"]);
    }
}

#[test]
fn a_watch_of_all_keys_reports_those_of_each_mode() {
    let mut served = WatchTestNode::by(Mode::Raft);
    served.submit(r#"{"op":"mode_set","prefix":"c/","mode":"causal"}"#);
    served.submit(r#"{"op":"watch","prefix":""}"#);
    served.submit(r#"{"op":"mode_set","prefix":"b/","mode":"broadcast"}"#);
    served.read();
    served.lines.clear();
    for key in &["r", "c/1", "b/1"] {
        served.put(key);
    }
    let put = |mode| vec![(EventKind::Put, mode)];
    let received: Vec<_> = served.received().into_iter().collect();
    let expected = [("b/1", Some(Mode::Broadcast)), ("c/1", Some(Mode::Causal)), ("r", None)];
    assert_eq!(received, expected.map(|(key, mode)| (key.to_owned(), put(mode))));
}

/// The keys of the events that the watch with this id got, each with the kind's first letter.
fn got(served: &WatchTestNode, watch: u64) -> String {
    let events = served.lines.iter().filter_map(|line| match line {
        WatchLine::Events { id, events, .. } if *id == Some(Id::Unsigned(watch)) => Some(events),
        WatchLine::Events { .. } | WatchLine::Progress { .. } | WatchLine::End { .. } => None,
    });
    let words = events.flat_map(|events| events.iter());
    let words = words.map(|event| format!("{}:{}", &event.kind.as_str()[..1], event.key));
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn live_watches_get_only_their_kinds_of_events_in_each_mode() {
    for mode in [Mode::Raft, Mode::Causal, Mode::Broadcast] {
        let mut served = WatchTestNode::by(mode);
        for (id, events) in
            [r#"["put"]"#, r#"["delete","delete"]"#, "[]", "null"].iter().enumerate()
        {
            served.submit(&format!(r#"{{"id":{id},"op":"watch","prefix":"","events":{events}}}"#));
        }
        served.submit(r#"{"id":4,"op":"watch","key":"a","events":["delete"]}"#);
        served.put("a");
        served.submit(r#"{"op":"delete","key":"a"}"#);
        served.submit(r#"{"op":"cancel","target":0}"#);
        served.put("b");
        let all = [0, 1, 2, 3, 4].map(|id| got(&served, id));
        assert_eq!(all, ["p:a", "d:a", "", "p:a d:a p:b", "d:a"], "{mode:?}");
    }
}

#[test]
fn a_filter_applies_to_history_and_to_what_follows_it() {
    let mut served = WatchTestNode::by(Mode::Raft);
    served.put("a");
    served.submit(r#"{"op":"put","key":"b","value":"v","ttl_ms":100}"#);
    served.submit(r#"{"op":"txn","then":[{"op":"delete","key":"a"},{"op":"incr","key":"n"}]}"#);
    served.now = served.now + std::time::Duration::from_secs(1);
    served.rest();
    for (id, kind) in ["put", "delete", "expire"].iter().enumerate() {
        served.submit(&format!(
            r#"{{"id":{id},"op":"watch","prefix":"","from":1,"events":["{kind}"]}}"#
        ));
    }
    served.read();
    served.put("c");
    served.submit(r#"{"op":"delete","key":"c"}"#);
    assert_eq!([0, 1, 2].map(|id| got(&served, id)), ["p:a p:b p:n p:c", "d:a d:c", "e:b"]);
}

#[test]
fn a_filter_applies_to_resumed_and_lagging_watches_without_history() {
    for mode in [Mode::Causal, Mode::Broadcast] {
        let mut served = WatchTestNode::by(mode);
        let keys = 3 * UNREAD_LINES_MAX / 2;
        for n in 0..keys {
            served.put(&format!("k{n}"));
        }
        served.submit(r#"{"id":0,"op":"watch","prefix":"k","from":1,"events":["delete"]}"#);
        served.read();
        assert_eq!(got(&served, 0), "", "existing keys are puts");
        served.submit(r#"{"op":"delete","prefix":"k"}"#);
        served.rest();
        assert!(served.node.catching_up().next().is_some(), "the watch lags");
        served.put("k-new");
        served.read();
        let received = served.received();
        assert_eq!(received.len(), keys);
        assert!(received.values().all(|received| *received == [(EventKind::Delete, Some(mode))]));
    }
}

#[test]
fn the_filter_of_a_watch_is_written_as_it_was_read_and_is_checked() {
    for keys in [r#""key":"a""#, r#""prefix":"a""#] {
        let parse =
            |rest: &str| Call::parse(format!(r#"{{"op":"watch",{keys}{rest}}}"#).as_bytes());
        let filtered = parse(r#","events":["expire","put"]"#).expect("valid");
        assert_eq!(Call::parse(filtered.to_line().trim_ascii_end()).as_ref(), Ok(&filtered));
        for wrong in [r#"["create"]"#, r#""put""#, r#"["put"],"progress_ms":1"#] {
            assert!(parse(&format!(r#","events":{wrong}"#)).is_err(), "{wrong}");
        }
    }
    assert!(Call::parse(br#"{"op":"get","key":"a","events":["put"]}"#).is_err());
}

#[test]
fn a_watch_of_a_range_gets_complete_keys_in_raft_mode_live_and_from_history() {
    let mut served = WatchTestNode::by(Mode::Raft);
    served.rest();
    served.submit(r#"{"op":"watch_range","id":1,"start":"b","end":"d","previous":true}"#);
    served.submit(r#"{"op":"mode_set","prefix":"c/","mode":"broadcast"}"#);
    served.now = served.now + std::time::Duration::from_secs(1);
    served.rest();
    assert_eq!(served.node.mode_of("c/1"), Ok(Mode::Broadcast));
    for key in ["a", "b", "c/1", "d", "b"] {
        served.put(key);
    }
    served.submit(r#"{"op":"delete_range","prefix":""}"#);
    served.submit(r#"{"op":"watch_range","id":2,"start":"b","end":"d","previous":true,"from":1}"#);
    served.read();
    let mut received = Vec::new();
    for line in &served.lines {
        let mut json = Vec::new();
        line.append_to(&mut json);
        let read = serde_json::from_slice(&json).expect("a line");
        let WatchLine::Events { events, .. } = read else { panic!("{line:?}") };
        received.extend(events.complete().map(|change| {
            assert_eq!(change.event.key.as_str(), "b");
            [change.previous_item(), change.item()]
                .map(|item| item.map(|item| (item.create_revision, item.version)))
        }));
    }
    let [first, second] = [1, 2].map(|version| Some((4, version)));
    assert_eq!(received, [[None, first], [first, second], [second, None]].repeat(2));
}

#[test]
fn progress_stays_behind_a_watch_that_is_catching_up() {
    let mut served = WatchTestNode::by(Mode::Raft);
    served.rest();
    served.submit(r#"{"op":"watch_range","id":1,"key":"quiet"}"#);
    for key in ["a", "b", "c"] {
        served.put(key);
    }
    served.submit(r#"{"op":"watch_range","id":2,"prefix":"","from":3}"#);
    served.submit(r#"{"op":"progress"}"#);
    assert_eq!(served.progressed, Some((2, 4)));
    served.submit(r#"{"op":"progress","watches":[1]}"#);
    assert_eq!(served.progressed, Some((4, 4)));
    served.read();
    served.submit(r#"{"op":"progress"}"#);
    assert_eq!((served.progressed, served.lines.len()), (Some((4, 4)), 2));
}
