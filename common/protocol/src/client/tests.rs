//! Tests each state machine with a script of lines and times. The simulator also runs them against
//! real nodes.

use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::client::lease::{KeepAlive, Renewed};
use crate::client::lock::Claim;
use crate::client::retry::{Attempts, RequestIds, Step};
use crate::client::watch::{Event, SILENCE_MAX, Watches};
use crate::client::{Error, ErrorKind, Machine, Output, Patience, Policy};
use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::admin::Watch;
use crate::ops::failure::{Applied, ErrorCode};
use crate::ops::keys::{Incr, Selection};
use crate::ops::locks::Lock;
use crate::ops::reply::{Count, Lease};
use crate::ops::request::{Call, Request};
use crate::time::Time;

#[test]
fn an_unknown_outcome_keeps_its_request_id_and_a_refusal_does_not() {
    let mut ids = RequestIds::new(1);
    let policy = policy(false);
    let mut attempts = Attempts::new(at(0), incr(), at(5_000), policy, &mut ids);
    let mut seqs = Vec::new();
    for applied in [Applied::No, Applied::Unknown, Applied::No, Applied::No] {
        seqs.push(attempts.call().tag.as_ref().unwrap().seq);
        let step = attempts.on_error::<Count>(at(0), closed().with_applied(applied), &mut ids);
        assert!(matches!(step, Step::Retry(_)), "{step:?}");
    }
    assert_eq!(seqs, [1, 2, 2, 2]);
    let Step::Failed(error) = attempts.on_error::<Count>(at(5_000), closed(), &mut ids) else {
        panic!("the time is up");
    };
    assert_eq!(error.applied(), Applied::Unknown);
}

#[test]
fn only_a_write_that_ends_within_the_timeout_promises_so() {
    let promise = |policy: Policy, deadline| {
        let mut ids = RequestIds::new(1);
        let mut attempts = Attempts::new(at(0), incr(), Time(deadline), policy, &mut ids);
        attempts.on_error::<Count>(at(0), closed().with_applied(Applied::No), &mut ids);
        let client = &attempts.call().tag.as_ref().unwrap().client;
        crate::ops::brief_client::retry_seconds(u128::from_str_radix(client, 16).unwrap())
    };
    let timeout = Duration::from_millis(4_500);
    let mut policy = Policy::new(timeout, 1);
    assert_eq!(promise(policy, timeout), Some(5));
    assert_eq!(promise(policy, timeout * 2), None);
    policy.is_lasting = true;
    assert_eq!(promise(policy, timeout), None);
    assert_eq!(promise(Policy::new(Duration::from_secs(256), 1), timeout), None);
}

/// Only the node that got a causal write knows its request id.
#[test]
fn a_causal_write_is_not_repeated_at_another_node() {
    for (mode, role, has_others, is_repeated) in [
        ("raft", "follower", true, true),
        ("causal", "follower", true, false),
        ("causal", "follower", false, true),
        ("raft", "agent", false, true),
        ("causal", "agent", false, false),
    ] {
        let mut ids = RequestIds::new(1);
        let mut attempts = Attempts::new(at(0), incr(), at(5_000), policy(has_others), &mut ids);
        attempts.on_error::<Count>(at(0), closed().with_applied(Applied::Unknown), &mut ids);
        assert_eq!(attempts.next_call(at(50), None).0.request, Request::Status);
        let status = json!({ "node": "n", "id": "00000000000000000000000000000001", "address": "a", "incarnation": 1,
            "role": role, "term": 1, "commit_index": 1, "applied_index": 1, "revision": 1,
            "state_hash": "0", "ready": true, "reason": "r", "peers": [], "keys": 0,
            "tombstones": 0, "stored_bytes": 0, "modes": [{ "prefix": "", "mode": mode }] });
        let line = json!({ "ok": true, "header": { "node": "n" }, "result": status }).to_string();
        match attempts.on_line::<Count>(at(51), line.as_bytes(), &mut ids) {
            Step::Failed(error) => {
                assert_eq!((is_repeated, error.kind()), (false, closed().kind()));
            }
            step @ (Step::Done(_) | Step::Continue | Step::Retry(_)) => {
                assert_eq!((is_repeated, step), (true, Step::Continue));
            }
        }
    }
}

#[test]
fn a_node_that_hangs_leaves_time_for_the_next() {
    let mut ids = RequestIds::new(1);
    let mut attempts = Attempts::new(at(0), incr(), at(6_000), policy(true), &mut ids);
    assert_eq!(attempts.next_call(at(0), None).1, at(2_000));
    let late = Error::new(ErrorKind::Node(ErrorCode::Timeout), "late");
    assert!(matches!(attempts.on_error::<Count>(at(2_000), late, &mut ids), Step::Retry(_)));
    assert_eq!(attempts.next_call(at(2_050), None).1, at(6_000));
}

#[test]
fn a_write_whose_answer_is_unreadable_may_have_been_applied() {
    let mut ids = RequestIds::new(1);
    let mut attempts = Attempts::new(at(0), incr(), at(5_000), policy(false), &mut ids);
    let Step::Failed(error) = attempts.on_line::<Count>(at(1), b"{", &mut ids) else { panic!() };
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Protocol, Applied::Unknown));
}

/// A late answer proves that the lease was valid when the keep-alive was sent, and no more.
#[test]
fn a_lease_lasts_from_when_its_keep_alive_was_sent() {
    let mut lease = keep_alive();
    assert_eq!((lease.deadline(), lease.wake_at()), (at(810), Some(at(300))));
    assert_eq!(sent(&mut lease, 300).len(), 1);
    assert_eq!(feed(&mut lease, 550, [renewed(1)]), Ok(vec![Renewed]));
    assert_eq!((lease.warn_at(), lease.deadline()), (at(975), at(1_110)));
}

#[test]
fn a_lease_that_has_ended_is_an_error() {
    for code in ["lease_lost", "not_found"] {
        let error = feed(&mut keep_alive(), 1, [refusal(code)]).unwrap_err();
        assert_eq!(error.code().unwrap().as_str(), code);
    }
}

/// The permission may return, so only the last denial before the deadline ends the lease.
#[test]
fn a_lease_whose_renewals_are_denied_ends_with_that_reason() {
    let mut lease = keep_alive();
    sent(&mut lease, 300);
    feed(&mut lease, 301, [refusal("denied")]).unwrap();
    assert_eq!(lease.denial().and_then(Error::code), Some(ErrorCode::Denied));
    sent(&mut lease, 500);
    assert_eq!(feed(&mut lease, 501, [renewed(2)]), Ok(vec![Renewed]));
    assert_eq!((lease.denial(), lease.deadline()), (None, at(1_310)));
    let error = feed(&mut lease, 1_300, [refusal("denied")]).unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::LeaseLost));
    assert_eq!(error.message(), "the lease could not be renewed: denied");
}

/// A partitioned node may not answer at all, and a node in an election answers `no_leader`.
#[test]
fn a_keep_alive_that_fails_is_repeated_on_a_new_connection() {
    for trouble in [None, Some(refusal("no_leader"))] {
        let mut lease = keep_alive();
        sent(&mut lease, 300);
        feed(&mut lease, 301, trouble).unwrap();
        assert_eq!((sent(&mut lease, 600).len(), lease.reconnects()), (1, 1));
        // The late answer to the first keep-alive does not count as a renewal.
        assert_eq!(feed(&mut lease, 601, [renewed(1)]), Ok(vec![]));
        assert_eq!(feed(&mut lease, 602, [renewed(2)]), Ok(vec![Renewed]));
    }
}

#[test]
fn a_claim_is_repeated_until_its_time_is_up() {
    let lock = Request::Lock(Lock::new(key(), LeaseId(1)));
    let mut claim = Claim::new(at(0), lock.clone(), Some(at(1_000)), policy(false));
    assert_eq!(sent(&mut claim, 0)[0].request, lock);
    claim.on_error(at(10), closed()).unwrap();
    assert_eq!(sent(&mut claim, 200)[0].request, lock);
    assert_eq!(claim.on_idle(at(1_000)).unwrap_err().code(), Some(ErrorCode::Busy));
}

#[test]
fn a_request_that_a_removed_node_refuses_is_repeated_only_at_another_node() {
    let removed = Error::new(ErrorKind::Node(ErrorCode::Removed), "removed");
    for patience in [Patience::Leader, Patience::Failover, Patience::Lasting] {
        assert!(policy(true).may_pass(&removed, patience));
        assert!(!policy(false).may_pass(&removed, patience));
    }
}

/// W3: "events lost when a slow watch catches up", "duplicates after reconnect".
#[test]
fn a_watch_resumes_after_what_it_has_delivered() {
    let mut watches = watches(1, false);
    let end = json!({ "end": true, "resume": 13, "error": refusal("slow_consumer")["error"] });
    let connections = [
        (None, vec![begun(5), change(5, "k", false), change(7, "k", false)]),
        (Some(8), vec![refusal("not_ready")]),
        (Some(8), vec![begun(8), json!({ "progress": 9 })]),
        (Some(10), vec![begun(10), change(12, "k", false), end]),
        (Some(13), vec![begun(13), change(13, "k", false)]),
    ];
    let mut delivered = Vec::new();
    for (ms, (from, lines)) in (0..).step_by(500).zip(connections) {
        assert_eq!(from_of(&sent(&mut watches, ms)), [from]);
        delivered.extend(keys(feed(&mut watches, ms, lines).unwrap()));
        watches.on_error(at(ms), closed()).unwrap();
    }
    assert_eq!(delivered, ["5 k", "7 k", "12 k", "13 k"]);
}

#[test]
fn a_revision_in_pieces_is_delivered_as_one_across_connections() {
    let mut watches = watches(1, false);
    let first = [begun(5), change(5, "a", true), change(5, "b", true)];
    sent(&mut watches, 0);
    assert_eq!(keys(feed(&mut watches, 0, first.clone()).unwrap()), [""; 0]);
    watches.on_error(at(0), closed()).unwrap();
    assert_eq!(from_of(&sent(&mut watches, 500)), [Some(5)]);
    let again = first.into_iter().chain([change(5, "c", false)]);
    assert_eq!(keys(feed(&mut watches, 500, again).unwrap()), ["5 a,b,c"]);
}

#[test]
fn each_watch_of_a_connection_resumes_at_its_own_revision() {
    let mut watches = watches(2, false);
    let mut of_second = change(9, "k", false);
    of_second["id"] = json!(1);
    sent(&mut watches, 0);
    feed(&mut watches, 0, [begun(3), change(4, "k", false), begun(5), of_second]).unwrap();
    assert!(watches.is_running());
    assert_eq!((watches.resume(0), watches.resume(1)), (Some(5), Some(10)));
    watches.start_over(at(100));
    assert_eq!(from_of(&sent(&mut watches, 100)), [None]);
}

#[test]
fn many_watches_begin_in_two_round_trips() {
    let mut watches = watches(150, false);
    assert_eq!(sent(&mut watches, 0).len(), 1);
    watches.on_line(at(0), begun(3).to_string().as_bytes()).unwrap();
    assert_eq!(sent(&mut watches, 0).len(), 149);
    feed(&mut watches, 0, (2..150).map(|id| with_id(id, begun(4)))).unwrap();
    assert!(!watches.is_running());
    feed(&mut watches, 0, [with_id(1, begun(5))]).unwrap();
    assert!(watches.is_running());
    assert_eq!([0, 1, 149].map(|watch| watches.resume(watch)), [Some(3), Some(5), Some(4)]);
}

#[test]
fn watches_that_were_not_sent_end_with_their_connection() {
    let mut watches = watches(3, false);
    sent(&mut watches, 0);
    watches.on_line(at(0), begun(3).to_string().as_bytes()).unwrap();
    watches.on_error(at(0), closed()).unwrap();
    assert_eq!(sent(&mut watches, 0).len(), 0);
    assert_eq!(from_of(&sent(&mut watches, 500)), [Some(3)]);
}

#[test]
fn a_watch_of_a_replay_that_ends_or_is_compacted_resumes_alone_on_the_same_connection() {
    let mut compacted = with_id(1, refusal("compacted"));
    compacted["error"]["floor"] = json!(6);
    let end = |error: &Json| json!({ "id": 1, "end": true, "resume": 4, "error": error });
    for (line, from, skipped_to) in [
        (end(&Json::Null), 4, 0),
        (end(&refusal("slow_consumer")["error"]), 4, 0),
        (end(&compacted["error"]), 6, 6),
        (compacted, 6, 6),
    ] {
        let mut watches = replay();
        watches.on_line(at(0), line.to_string().as_bytes()).unwrap();
        let Some(Output::Send(call, _)) = watches.output() else { panic!("{line}") };
        assert_eq!((from_of(&[*call]), watches.output()), (vec![Some(from)], None));
        assert_eq!((watches.skipped_to(), watches.resume(0)), (skipped_to, Some(3)));
    }
}

#[test]
fn a_replay_learns_its_positions_by_cancelling() {
    let mut watches = replay();
    watches.ask_for_positions(at(0));
    watches.ask_for_positions(at(0));
    let names: Vec<_> = sent(&mut watches, 0).iter().map(|call| call.request.name()).collect();
    assert_eq!(names, ["cancel"; 2]);
    let done = |id| json!({ "id": id, "ok": true, "result": { "cancelled": true } });
    let end = |id, resume| json!({ "id": id, "end": true, "resume": resume });
    for line in [change(4, "k", false), end(0, 9), done(2), end(1, 7), done(3)] {
        watches.on_line(at(0), line.to_string().as_bytes()).unwrap();
    }
    assert!(!watches.has_delivered(6), "a change is waiting");
    feed(&mut watches, 0, [with_id(0, begun(9)), with_id(1, begun(7))]).unwrap();
    assert!(watches.is_running() && watches.has_delivered(6) && !watches.has_delivered(7));
}

/// On a slow link, a reply arrives long after its request.
#[test]
fn a_replay_times_out_only_if_no_lines_come() {
    let mut watches = replay();
    watches.ask_for_positions(at(0));
    feed(&mut watches, 4_000, [change(4, "k", false)]).unwrap();
    for (ms, is_late) in [(8_999, false), (9_000, true)] {
        watches.on_idle(at(ms)).unwrap();
        let outputs: Vec<_> = std::iter::from_fn(|| watches.output()).collect();
        assert_eq!(outputs.contains(&Output::Disconnect), is_late);
    }
}

/// W6: a watch never silently skips history that was compacted.
#[test]
fn a_compacted_revision_ends_the_watch() {
    let end = json!({ "end": true, "resume": 4, "error": refusal("compacted")["error"] });
    for lines in [vec![refusal("compacted")], vec![begun(3), end]] {
        let mut watches = watches(1, false);
        sent(&mut watches, 0);
        assert_eq!(feed(&mut watches, 0, lines).unwrap_err().code(), Some(ErrorCode::Compacted));
    }
}

/// W8: silence is the only sign that a node is partitioned.
#[test]
fn silence_is_reported_once_and_leads_to_another_node() {
    for has_others in [false, true] {
        let mut watches = watches(1, has_others);
        sent(&mut watches, 0);
        feed(&mut watches, 0, [begun(1)]).unwrap();
        assert_eq!(watches.wake_at(), Some(at(0) + SILENCE_MAX));
        watches.on_idle(at(0) + SILENCE_MAX).unwrap();
        let outputs: Vec<_> = std::iter::from_fn(|| watches.output()).collect();
        assert_eq!(outputs.contains(&Output::Disconnect), has_others);
        assert_eq!(outputs.last(), Some(&Output::Event(Event::Silent)));
        assert_eq!(watches.wake_at().is_some(), has_others);
    }
}

fn at(ms: u64) -> Time {
    Time(Duration::from_millis(ms))
}

fn policy(has_others: bool) -> Policy {
    let mut policy = Policy::new(Duration::from_secs(5), 1);
    policy.has_others = has_others;
    policy
}

fn key() -> Key {
    Key::try_from("k").unwrap()
}

fn incr() -> Call {
    Call::new(Request::Incr(Incr::new(key())))
}

fn closed() -> Error {
    Error::new(ErrorKind::Disconnected, "closed")
}

fn refusal(code: &str) -> Json {
    json!({ "ok": false, "header": { "node": "n" }, "error": { "code": code, "message": code } })
}

fn renewed(id: u64) -> Json {
    let lease = json!({ "lease": "aa", "ttl_ms": 900, "remaining_ms": 900, "keys_count": 0 });
    json!({ "id": id, "ok": true, "header": { "node": "n" }, "result": lease })
}

fn keep_alive() -> KeepAlive {
    let granted: Lease = serde_json::from_value(renewed(0)["result"].clone()).unwrap();
    KeepAlive::new(at(0), &granted, policy(false))
}

fn watches(count: usize, has_others: bool) -> Watches {
    let request = Request::Watch(Watch::new(Selection::Prefix(String::new())));
    Watches::new(at(0), vec![request; count], policy(has_others))
}

/// Two watches that have begun at revision 3.
fn replay() -> Watches {
    let request = Request::Watch(Watch::new(Selection::Prefix(String::new())));
    let mut watches = Watches::replay(at(0), vec![request; 2], policy(true));
    assert_eq!(sent(&mut watches, 0).len(), 2, "they begin together");
    feed(&mut watches, 0, [1, 0].map(|id| with_id(id, begun(3)))).unwrap();
    watches
}

fn with_id(id: u64, mut line: Json) -> Json {
    line["id"] = json!(id);
    line
}

fn begun(from: u64) -> Json {
    json!({ "ok": true, "header": { "node": "n" }, "result": { "from": from } })
}

fn change(revision: u64, key: &str, more: bool) -> Json {
    let event = json!({ "type": "delete", "key": key, "revision": revision });
    json!({ "events": [event], "revision": revision, "more": more })
}

/// The calls that a machine sends when it is idle at this time.
fn sent(machine: &mut impl Machine, ms: u64) -> Vec<Call> {
    machine.on_idle(at(ms)).unwrap();
    let call = |output| if let Output::Send(call, _) = output { Some(*call) } else { None };
    std::iter::from_fn(|| machine.output()).filter_map(call).collect()
}

/// Feeds the lines to the machine, and returns the events that it reports.
fn feed<M: Machine>(
    machine: &mut M,
    ms: u64,
    lines: impl IntoIterator<Item = Json>,
) -> Result<Vec<M::Event>, Error> {
    for line in lines {
        machine.on_line(at(ms), line.to_string().as_bytes())?;
    }
    let event = |output| if let Output::Event(event) = output { Some(event) } else { None };
    Ok(std::iter::from_fn(|| machine.output()).filter_map(event).collect())
}

fn from_of(calls: &[Call]) -> Vec<Option<u64>> {
    let from =
        |call: &Call| if let Request::Watch(watch) = &call.request { watch.from } else { None };
    calls.iter().map(from).collect()
}

/// Each delivery as its revision and its keys.
fn keys(events: Vec<Event>) -> Vec<String> {
    let delivery = |event| {
        let Event::Changes(_, changes) = event else { return None };
        let keys: Vec<_> = changes.events.iter().map(|event| event.key.as_str()).collect();
        Some(format!("{} {}", changes.revision, keys.join(",")))
    };
    events.into_iter().filter_map(delivery).collect()
}
