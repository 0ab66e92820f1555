mod random;
mod time_slices;

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Compact;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::ops::watching::Joined;
use distdb_protocol::sizes::{KEY_BYTES_MAX, LINE_BYTES_MAX};
use distdb_protocol::term::Stamp;
use distdb_protocol::value::Value;
use distdb_store::kv::command::{Command, Origin};
use distdb_store::kv::state::State;

use super::*;

const START: Time = Time(Duration::ZERO);

/// A node's state and its watches, with the lines that each watch was sent.
struct WatchFixture {
    state: State,
    watches: Watches,
    index: u64,
    lines: BTreeMap<RequestId, Vec<WatchLine>>,
    lost: BTreeSet<RequestId>,
}

impl WatchFixture {
    fn new() -> Self {
        let state = State::new(Mode::Raft);
        let mut node = Self {
            state,
            watches: Watches::default(),
            index: 0,
            lines: BTreeMap::new(),
            lost: BTreeSet::new(),
        };
        node.advance();
        node
    }

    /// Applies a command without telling the watches yet.
    fn apply(&mut self, command: Command) {
        self.index += 1;
        let proposal = command.encode(&Origin::default());
        self.state.apply(self.index, Stamp::default(), &proposal);
    }

    fn run(&mut self, command: Command) {
        self.apply(command);
        self.advance();
    }

    fn put(&mut self, name: &str) {
        self.run(Command::Asked(put(name)));
    }

    fn compact(&mut self, floor: u64) {
        self.run(Command::Asked(Request::Compact(Compact::To(floor))));
        self.state.history.sweep(10);
    }

    fn advance(&mut self) {
        let State { revision, history, .. } = &self.state;
        self.watches.advance(*revision, history, record_lines(&mut self.lines));
    }

    fn begin(&mut self, connection: u64, selection: Selection, from: u64) -> RequestId {
        self.begin_as(connection, watch(selection), from)
    }

    fn begin_as(&mut self, connection: u64, watch: Watch, from: u64) -> RequestId {
        let request = RequestId { connection, sequence: self.lines.len() as u64 };
        self.watches.begin_at(START, request, watch, from);
        self.lines.insert(request, Vec::new());
        request
    }

    /// Sends the next piece to the watches of a connection.
    fn catch_up(&mut self, connection: u64) -> Vec<RequestId> {
        let history = &self.state.history;
        let lost = self.watches.catch_up(connection, history, record_lines(&mut self.lines));
        for request in &lost {
            let end = self.watches.end(*request, self.watches.position(), None);
            let Some(Answer::Watch(line)) = end else { panic!("it ends") };
            self.lines.entry(*request).or_default().push(line);
            self.lost.insert(*request);
        }
        lost
    }

    fn catch_all_up(&mut self) {
        while let Some(connection) = self.watches.catching_up().first() {
            self.catch_up(*connection);
        }
    }

    /// Sends progress lines to all watches that may get one.
    fn send_progress(&mut self, now: Time) {
        for request in self.watches.take_quiet(now) {
            let line = self.watches.progress(request, self.watches.position());
            let Some(Answer::Watch(line)) = line else { panic!("it runs") };
            self.lines.entry(request).or_default().push(line);
        }
    }

    fn revisions(&self, request: RequestId) -> Vec<u64> {
        let revision = |line: &WatchLine| match line {
            WatchLine::Events { revision, .. } => Some(*revision),
            WatchLine::Progress { .. } | WatchLine::End { .. } => None,
        };
        self.lines[&request].iter().filter_map(revision).collect()
    }
}

fn record_lines(
    lines: &mut BTreeMap<RequestId, Vec<WatchLine>>,
) -> impl FnMut(RequestId, Answer) + use<'_> {
    |request, answer| {
        let Answer::Watch(line) = answer else { panic!("that is what watches are told") };
        lines.entry(request).or_default().push(line);
    }
}

fn key(text: &str) -> Key {
    Key::try_from(text).expect("a key")
}

fn value(text: &str) -> Value {
    Value::try_from(text.as_bytes().to_vec()).expect("short")
}

fn put(name: &str) -> Request {
    Request::put(key(name), value("v"))
}

fn delete(name: &str) -> Request {
    Request::delete(Selection::Key(key(name)))
}

fn all() -> Selection {
    Selection::Prefix(String::new())
}

fn watch(selection: Selection) -> Watch {
    let progress = Some(Duration::from_secs(1));
    Watch { id: None, selection, modes: vec![Mode::Raft], previous: false, progress }
}

/// W3, W9: wherever a watch begins, it gets the old changes and then the new ones, each once.
#[test]
fn a_watch_of_the_past_goes_on_live_without_gap_or_repetition() {
    let mut node = WatchFixture::new();
    for _ in 0..5 {
        node.put("k");
    }
    let watches = [2, 3, 4, 5, 6, 7].map(|from| node.begin(from, all(), from));
    node.put("k");
    node.catch_all_up();
    node.put("k");
    for (from, request) in (2..).zip(watches) {
        assert_eq!(node.revisions(request), (from..=8).collect::<Vec<_>>());
    }
}

/// W5: a watch gets nothing before the revision that it asked for, however far that is.
#[test]
fn a_watch_of_the_future_gets_nothing_before() {
    let mut node = WatchFixture::new();
    node.put("k");
    let request = node.begin(1, all(), 5);
    for _ in 0..2 {
        node.put("k");
    }
    node.catch_all_up();
    assert!(node.lines[&request].is_empty());
    for _ in 0..2 {
        node.apply(Command::Asked(put("k")));
    }
    node.advance();
    node.catch_all_up();
    node.put("k");
    assert_eq!(node.revisions(request), [5, 6, 7]);
}

/// W7: pieces end with a revision, however large that is.
#[test]
fn a_piece_has_whole_revisions() {
    let mut node = WatchFixture::new();
    let names: Vec<String> = (0..3_000).map(|n| format!("k{n}")).collect();
    for name in &names {
        node.put(name);
    }
    node.run(Command::Asked(Request::delete(Selection::Prefix("k".to_owned()))));
    node.put("last");
    let request = node.begin(1, all(), 1);
    node.catch_up(1);
    let WatchLine::Events { events, revision, .. } = node.lines[&request].last().expect("told")
    else {
        panic!("it is told what was");
    };
    assert_eq!((events.len(), *revision), (names.len(), names.len() as u64 + 2));
    assert!(node.watches.catching_up().contains(&1), "there is more");
    node.catch_all_up();
    assert_eq!(node.revisions(request), (2..=names.len() as u64 + 3).collect::<Vec<_>>());
}

/// A revision that is too long for a line comes in several, as fast as the client reads. Other
/// watches are not delayed.
#[test]
fn a_revision_that_is_too_long_for_a_line_comes_in_several() {
    let mut node = WatchFixture::new();
    let name = |n: usize| format!("k{n:0width$}", width = KEY_BYTES_MAX - 1);
    let count = 2 * LINE_BYTES_MAX / KEY_BYTES_MAX;
    for n in 0..count {
        node.put(&name(n));
    }
    let of_all = watch(Selection::Prefix("k".to_owned()));
    let next = node.state.revision + 1;
    let [all, left] = [1, 2].map(|connection| node.begin_as(connection, of_all.clone(), next));
    let other = node.begin(3, Selection::Prefix("o".to_owned()), next);
    node.run(Command::Asked(Request::delete(Selection::Prefix("k".to_owned()))));
    assert_eq!(node.watches.catching_up(), BTreeSet::from([1, 2]));
    node.put("o");
    assert_eq!(node.revisions(other), [next + 1]);
    node.catch_up(1);
    assert_eq!(node.lines[&all].len(), 1, "one line at a time");
    for _ in 0..2 {
        drop(node.catch_up(1));
    }
    let mut joined = Joined::default();
    let mut whole = Vec::new();
    for line in &node.lines[&all] {
        let mut json = Vec::new();
        line.append_to(&mut json);
        assert!(json.len() <= LINE_BYTES_MAX);
        let WatchLine::Events { events, more, revision, .. } = line else { panic!("{line:?}") };
        assert_eq!(*revision, next);
        whole.extend(joined.take(events, *more).into_iter().flatten());
    }
    assert_eq!((node.lines[&all].len(), whole.len()), (3, count));
    // A watch that ends in the middle of a revision resumes at its beginning.
    node.catch_up(2);
    let end = node.watches.end(left, node.watches.position(), None);
    let Some(Answer::Watch(WatchLine::End { resume, .. })) = end else { panic!("it ends") };
    assert_eq!(resume, next);
}

/// If the next revision of a watch is no longer kept, the watch ends, and names that revision.
/// Others go on.
#[test]
fn compaction_ends_a_watch_that_is_behind_it() {
    let mut node = WatchFixture::new();
    for _ in 0..5 {
        node.put("k");
    }
    let [behind, ahead] = [3, 5].map(|from| node.begin(from, all(), from));
    node.compact(5);
    assert_eq!(node.catch_up(3), [behind]);
    node.catch_all_up();
    let [WatchLine::End { resume: 3, .. }] = node.lines[&behind].as_slice() else {
        panic!("{:?}", node.lines[&behind]);
    };
    assert_eq!(node.revisions(ahead), [5, 6]);
}

/// A snapshot brings many changes at once. A live watch gets them from history. If that does not go
/// back far enough, the watch ends.
#[test]
fn a_live_watch_survives_a_snapshot_that_has_what_it_missed() {
    for (floor, revisions) in [(3, vec![3, 4, 5, 6]), (4, vec![])] {
        let mut node = WatchFixture::new();
        node.put("k");
        let request = node.begin(1, all(), 3);
        for _ in 0..3 {
            node.apply(Command::Asked(put("k")));
        }
        node.apply(Command::Asked(Request::Compact(Compact::To(floor))));
        node.apply(Command::Asked(delete("k")));
        node.advance();
        node.catch_all_up();
        assert_eq!(node.revisions(request), revisions);
        assert_eq!(node.lost.contains(&request), floor == 4);
    }
}

/// W10: a change is encoded only once, and shared by all watches.
#[test]
fn ten_thousand_watches_of_a_key_share_their_events() {
    let mut node = WatchFixture::new();
    for _ in 0..10_000 {
        node.begin(1, Selection::Key(key("k")), 2);
    }
    node.put("k");
    let position = |lines: &Vec<WatchLine>| match lines.as_slice() {
        [WatchLine::Events { events, .. }] => events.as_ptr(),
        other => panic!("{other:?}"),
    };
    let first = position(&node.lines[&RequestId { connection: 1, sequence: 0 }]);
    assert!(node.lines.values().all(|lines| position(lines) == first));
}

/// Thousands of quiet watches wake the node no more often than a single one.
#[test]
fn quiet_watches_get_their_progress_together() {
    let mut watches = Watches::default();
    for sequence in 0..10_000 {
        let begun = START + Duration::from_micros(sequence);
        watches.begin(begun, RequestId { connection: 1, sequence }, watch(all()));
    }
    let mut batches = Vec::new();
    while let Some(at) = watches.deadline().filter(|at| *at < START + Duration::from_secs(2)) {
        batches.push(watches.take_quiet(at).len());
    }
    assert_eq!((batches.len(), batches.iter().sum()), (2, 10_000));
}
