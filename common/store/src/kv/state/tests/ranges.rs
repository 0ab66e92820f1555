//! Ranges and general transactions at their limits. The model in `tests` checks what they do.

use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Call;
use distdb_protocol::ops::scan::{Page, Scan, Sort};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{DEPTH_MAX, Step, StepDone, Transaction};
use distdb_protocol::sizes::RAFT_VALUE_BYTES_MAX;

use super::*;
use crate::backup::REVISION_GAP;
use crate::kv::outcome::Remembered;

#[test]
fn pages_in_any_order_have_each_key_once() {
    let state = filled(5, RAFT_VALUE_BYTES_MAX / 2);
    for (sort, descending, limit, expected) in [
        (Sort::Key, false, 0, "k0 k1 k2 k3 k4"),
        (Sort::Key, true, 4, "k4 k3 k2 k1"),
        (Sort::Mod, true, 0, "k4 k3 k2 k1 k0"),
        (Sort::Value, true, 3, "k0 k1 k2"),
    ] {
        let mut scan = Scan::new(Span::prefix("k"));
        scan.sort = sort;
        scan.descending = descending;
        scan.limit = limit;
        let first = state.scan(&scan).expect("the present");
        assert!(first.cut && first.count == Some(5), "{sort:?}");
        let all = completed(&state, scan, first);
        assert_eq!((names(&all), all.more), (expected.to_owned(), limit > 0), "{sort:?}");
    }
}

#[test]
fn what_is_cut_from_a_transaction_is_found_at_the_revision_that_it_names() {
    let mut state = filled(4, RAFT_VALUE_BYTES_MAX);
    let outcome = execute(
        &mut state,
        r#"{"op":"transact","then":[{"op":"delete_range","start":"k0","end":"k2","previous":true},
            {"op":"scan","prefix":"k"},{"op":"put","key":"z","value":""}]}"#,
    );
    assert!(Remembered::from(outcome.clone()).weight() < OUTCOME_BYTES_MAX);
    let Some(Reply::Transacted(done)) = outcome.into_reply(false) else { panic!("refused") };
    let [StepDone::DeleteRange { previous: Some(gone), .. }, StepDone::Scan(left), _] =
        &*done.results
    else {
        panic!("three results");
    };
    assert_eq!([gone.revision, left.revision], [Some(done.revision - 1), Some(done.revision)]);
    let deleted = Scan::new(Span::bounded("", Some("k0"), Some("k2")));
    assert_eq!(names(&completed(&state, deleted, gone.clone())), "k0 k1");
    assert_eq!(names(&completed(&state, Scan::new(Span::prefix("k")), left.clone())), "k2 k3");
}

#[test]
fn a_put_whose_lease_an_earlier_step_has_ended_undoes_that_step() {
    let mut state = filled(1, 1);
    execute(&mut state, r#"{"op":"put","key":"a","value":"","ttl_ms":60000}"#);
    let before = state.clone();
    let (lease, _) = state.leases.since(None).next().expect("its own");
    let line = format!(
        r#"{{"op":"transact","then":[{{"op":"put","key":"a","value":""}},
            {{"op":"put","key":"b","value":"","lease":"{lease}"}}]}}"#
    );
    assert_eq!(execute(&mut state, &line), Outcome::Refused(Refused::NoLease));
    assert_eq!(state.hash(), before.hash());
}

#[test]
fn a_long_result_that_no_revision_has_is_refused() {
    let mut state = filled(3, RAFT_VALUE_BYTES_MAX);
    let before = state.clone();
    let line = r#"{"op":"transact","then":[{"op":"put","key":"k9","value":""},
        {"op":"delete_range","prefix":"k","previous":true}]}"#;
    assert_eq!(execute(&mut state, line), Outcome::Refused(Refused::TooLarge));
    assert!(state == before);
}

/// A search of all changes of that revision for each key would take minutes.
#[test]
fn a_transaction_deletes_any_number_of_keys_and_their_past_is_found() {
    let mut state = filled(20_000, 0);
    let revision = Some(state.revision);
    let line = r#"{"op":"transact","then":[{"op":"put","key":"z","value":""},
        {"op":"delete_range","start":"k5","end":"l"},{"op":"delete_range","prefix":"k"}]}"#;
    execute(&mut state, line);
    assert_eq!(state.store.keys(), 1);
    let mut past = Scan::new(Span::prefix(""));
    past.revision = revision;
    past.count_only = true;
    for state in [restore(&state), state] {
        assert_eq!(state.scan(&past).map(|page| page.count), Ok(Some(20_000)));
    }
}

#[test]
fn a_transaction_that_would_hold_up_all_nodes_is_refused() {
    let mut count = Scan::new(Span::prefix(""));
    count.count_only = true;
    let count = Step::Scan(count);
    let refused = filled(2_001, 0).evaluate(&Request::Transact(Transaction::of(vec![count; 500])));
    assert_eq!(refused, Err(Refused::TooMuchWork));
}

#[test]
fn a_transaction_is_read_from_lines_and_logs_up_to_its_depth() {
    let mut transaction = Transaction::of([Step::Scan(Scan::new(Span::prefix("k")))]);
    for depth in 1..=DEPTH_MAX + 1 {
        let request = Request::Transact(transaction.clone());
        let line = Call::new(request.clone()).to_line();
        let parsed = Call::parse(line.trim_ascii_end()).ok().map(|call| call.request);
        let logged = postcard::from_bytes(&postcard::to_stdvec(&request).expect("sized")).ok();
        let expected = (depth <= DEPTH_MAX).then_some(request);
        assert_eq!(transaction.check().is_ok(), expected.is_some(), "{depth}");
        assert_eq!((&parsed, &logged), (&expected, &expected), "{depth}");
        transaction = Transaction::of([Step::Transact(transaction)]);
    }
}

#[test]
fn revisions_that_a_restore_has_skipped_are_lost_and_earlier_ones_are_kept() {
    let mut state = filled(2, 0);
    let saved = state.revision;
    let next = state.revision + REVISION_GAP;
    state.revision = next;
    assert_eq!(state.check_revision(saved + 1), Err(Refused::LostInRestore { next }));
    state.apply(9, NOW, &put(None, "new"));
    let state = restore(&state);
    for lost in [saved + 1, saved + 1_000_000] {
        assert_eq!(state.check_revision(lost), Err(Refused::LostInRestore { next: next + 1 }));
    }
    for kept in [1, saved, next, next + 1] {
        assert_eq!(state.check_revision(kept), Ok(()), "{kept}");
    }
}

#[test]
fn after_a_restore_without_history_a_refusal_names_a_revision_that_can_be_read() {
    let mut state = filled(2, 0);
    state.history.compact(state.revision + 1);
    state.revision += REVISION_GAP;
    assert_eq!(state.check_revision(1), Err(Refused::Compacted { floor: state.revision }));
    assert_eq!(state.check_revision(state.revision), Ok(()));
}

/// The keys `k0`, `k1` and so on, each at its own revision, with values that are not text.
fn filled(keys: u64, bytes: usize) -> State {
    let mut state = State::new(Mode::Raft);
    let value = Value::try_from(vec![0xff; bytes]).expect("at most the longest");
    for n in 0..keys {
        let put = Request::put(Key::try_from(&*format!("k{n}")).expect("a key"), value.clone());
        state.apply(n + 1, NOW, &Command::Asked(put).encode(&Origin::default()));
    }
    state
}

fn execute(state: &mut State, line: &str) -> Outcome {
    let request = Call::parse(line.as_bytes()).expect(line).request;
    state.apply(state.revision, NOW, &Command::Asked(request).encode(&Origin::default())).outcome
}

fn completed(state: &State, mut scan: Scan, first: Page) -> Page {
    let mut all = first.clone();
    let mut last = first;
    while let Some(rest) = scan.rest(&last) {
        last = state.scan(&rest).expect("it is kept");
        all.append(last.clone());
        scan = rest;
    }
    all
}

fn names(page: &Page) -> String {
    page.items.iter().map(|item| item.key.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_scan_of_recently_written_keys_visits_few_others() {
    let mut state = filled(20_000, 1);
    let written = state.revision + 1;
    execute(&mut state, r#"{"op":"put","key":"k77","value":"new"}"#);
    execute(&mut state, r#"{"op":"delete","key":"k77"}"#);
    let mut scan = Scan::new(Span::prefix("k"));
    scan.revision = Some(written);
    scan.min_mod_revision = written;
    let visited = crate::work_counter::of(|| {
        assert_eq!(names(&state.scan(&scan).expect("it is kept")), "k77");
    });
    assert!(visited < 1_000, "{visited}");
}

#[test]
fn the_history_is_walked_backwards_from_any_change() {
    let mut state = filled(20_000, 1);
    execute(&mut state, r#"{"op":"delete","prefix":"k1999"}"#);
    let history = &state.history;
    let ids = |before| history.backwards(before).map(|event| (event.revision, &event.key));
    let mut expected = Vec::from_iter(history.since(1).map(|event| (event.revision, &event.key)));
    expected.reverse();
    assert!(ids(None).eq(expected.iter().copied()));
    for (at, id) in expected.iter().enumerate().take(20) {
        let visited = crate::work_counter::of(|| {
            assert!(ids(Some(*id)).take(5).eq(expected[at + 1..][..5].iter().copied()));
        });
        assert!(visited < 10, "{visited}");
    }
    assert_eq!(ids(Some((state.revision + 1, expected[0].1))).count(), 0);
}
