//! Random watches, compared with the complete history.

use proptest::prelude::*;
use proptest::sample::select;

use super::*;

/// What a random watch must get, by the complete history.
fn expected(all: &[Event], watch: &Watch, from: u64, upto: u64) -> Vec<(u64, Vec<WatchEvent>)> {
    let is_wanted = |event: &&Event| {
        (from..=upto).contains(&event.revision) && watch.selection.contains(&event.key)
    };
    let mut lines: Vec<(u64, Vec<WatchEvent>)> = Vec::new();
    for event in all.iter().filter(is_wanted) {
        let sent = Change::of(event).to_event(watch.previous);
        match lines.last_mut() {
            Some((revision, events)) if *revision == event.revision => events.push(sent),
            Some(_) | None => lines.push((event.revision, vec![sent])),
        }
    }
    lines
}

#[derive(Debug, Clone)]
enum RandomWatchTestStep {
    Txn(Vec<(&'static str, bool)>),
    Advance,
    Begin { watch: Watch, connection: u64, from: i64 },
    CatchUp(u64),
    Compact(u64),
    Progress,
}

fn any_watch() -> impl Strategy<Value = Watch> {
    let prefix = select(vec!["", "a", "b"]).prop_map(|text| Selection::Prefix(text.to_owned()));
    let one = select(vec!["a", "aa", "b"]).prop_map(|text| Selection::Key(key(text)));
    let all = (prop_oneof![prefix, one], any::<bool>());
    all.prop_map(|(selection, previous)| Watch { previous, ..watch(selection) })
}

fn any_action() -> impl Strategy<Value = RandomWatchTestStep> {
    let op = (select(vec!["a", "aa", "b"]), any::<bool>());
    prop_oneof![
        6 => prop::collection::vec(op, 1..4).prop_map(RandomWatchTestStep::Txn),
        4 => Just(RandomWatchTestStep::Advance),
        3 => (any_watch(), 0_u64..3, -6_i64..4)
            .prop_map(|(watch, connection, from)| RandomWatchTestStep::Begin { watch, connection, from }),
        3 => (0_u64..3).prop_map(RandomWatchTestStep::CatchUp),
        1 => (0_u64..4).prop_map(RandomWatchTestStep::Compact),
        2 => Just(RandomWatchTestStep::Progress),
    ]
}

/// Checks what a watch got: whole revisions in order without gaps, and no progress ahead of them.
fn check(node: &WatchFixture, all: &[Event], request: RequestId, watch: &Watch, from: u64) {
    let mut sent = Vec::new();
    let mut end = node.watches.position();
    for line in &node.lines[&request] {
        match line {
            WatchLine::Events { events, revision, .. } => sent.push((*revision, events.to_vec())),
            WatchLine::Progress { progress, .. } => {
                assert_eq!(sent, expected(all, watch, from, *progress), "W1: a mark of the past");
            }
            WatchLine::End { resume, .. } => end = resume - 1,
        }
    }
    assert_eq!(sent, expected(all, watch, from, end));
}

proptest! {
    #![proptest_config(crate::test_sampling::cases(256))]

    /// W1, W3, W5, W7, W9: NoGap, Unique, Ordered, Atomic, ProgressNeverAhead of the spec.
    #[test]
    fn watches_get_all_in_order_once(actions in prop::collection::vec(any_action(), 1..80)) {
        let (mut node, mut all, mut begun) = (WatchFixture::new(), Vec::new(), Vec::new());
        let mut now = START;
        for action in actions {
            match action {
                RandomWatchTestStep::Txn(ops) => {
                    let ops: BTreeMap<_, _> = ops.into_iter().collect();
                    let op = |(name, puts)| if puts { put(name) } else { delete(name) };
                    let then = ops.into_iter().map(op).collect();
                    let before = node.state.revision;
                    node.apply(Command::Asked(Request::Txn(Txn { then, ..Txn::default() })));
                    all.extend(node.state.history.since(before + 1).cloned());
                }
                RandomWatchTestStep::Advance => node.advance(),
                RandomWatchTestStep::Begin { watch, connection, from } => {
                    // As in a node: after the watches were sent everything applied.
                    node.advance();
                    let from = node.watches.position().saturating_add_signed(from + 1);
                    let from = from.max(node.state.history.floor());
                    begun.push((node.begin_as(connection, watch.clone(), from), watch, from));
                }
                RandomWatchTestStep::CatchUp(connection) => {
                    node.advance();
                    node.catch_up(connection);
                }
                RandomWatchTestStep::Compact(back) => {
                    let floor = node.state.revision.saturating_sub(back);
                    node.apply(Command::Asked(Request::Compact(Compact::To(floor))));
                    node.state.history.sweep(3);
                }
                RandomWatchTestStep::Progress => {
                    now = now + Duration::from_secs(1);
                    node.send_progress(now);
                }
            }
        }
        node.advance();
        node.catch_all_up();
        node.state.check_invariants();
        for (request, watch, from) in &begun {
            check(&node, &all, *request, watch, *from);
        }
    }
}
