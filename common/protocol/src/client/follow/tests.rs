//! Tests [`Follow`] with scripts of lines and times.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::*;
use crate::client::ErrorKind;
use crate::key::Key;
use crate::ops::scan::Page;

#[test]
fn a_list_is_followed_by_a_watch_from_its_revision() {
    let mut script = Script::new(follow());
    script.line(page(7, &[("p/a", 3)]));
    assert!(script.keys.contains_key("p/a") && !script.is_current);
    script.confirm_watch(7);
    let Request::WatchRange(watch) = &script.last().request else { panic!("no range watch") };
    assert_eq!((watch.from, script.is_current), (Some(8), true));
    script.line(put("p/b", 8));
    assert_eq!((script.revision, script.keys["p/b"].version), (8, 2));
}

#[test]
fn only_the_first_copy_may_be_stale() {
    let mut script = Script::new(follow());
    script.line(refusal("no_leader"));
    script.wait(1_000);
    assert_eq!(script.read_of_list(), None);
    script.wait(1_000);
    script.line(refusal("no_leader"));
    assert_eq!(script.read_of_list(), Some(Read::Stale));
    script.line(page(7, &[("p/a", 3)]));
    script.confirm_watch(7);
    assert!(script.keys.contains_key("p/a") && !script.is_current);
    script.line(json!({ "id": 0, "progress": 7 }));
    assert!(script.is_current);
    script.line(ended("compacted"));
    for _ in 0..20 {
        script.wait(1_000);
        assert_eq!(script.read_of_list(), None);
        script.line(refusal("no_leader"));
    }
    assert!(script.keys.contains_key("p/a") && !script.is_current);
}

#[test]
fn a_start_fails_only_if_that_was_asked_for() {
    let denied = refusal("denied").to_string();
    let mut strict = Script::new(follow().failing_at_start(false));
    assert!(strict.follow.on_line(at(0), denied.as_bytes()).is_err());
    let mut strict = Script::new(follow().failing_at_start(false));
    let absent = Error::new(ErrorKind::NoDaemon, "no daemon");
    assert_eq!(strict.follow.on_error(at(0), absent.clone()), Ok(()));
    strict.wait(2_000);
    assert_eq!(strict.follow.on_error(at(2_000), absent.clone()), Err(absent));
    assert_eq!(Script::new(follow()).follow.on_line(at(0), denied.as_bytes()), Ok(()));
}

#[test]
fn keys_outside_raft_mode_are_refused() {
    let mut line = page(7, &[]);
    line["header"]["mode"] = json!("causal");
    let mut script = Script::new(follow().failing_at_start(false));
    let error = script.follow.on_line(at(0), line.to_string().as_bytes()).unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::ModeMismatch));
}

#[test]
fn while_keys_are_outside_raft_mode_the_copy_is_polled_and_not_current() {
    let mut script = Script::following(&[("p/a", 3)]);
    script.line(notice(json!({ "other_modes": true })));
    assert!(script.keys.len() == 1 && !script.is_current);
    script.wait(300);
    let mut mixed = page(2, &[("p/a", 3), ("p/causal/b", 1)]);
    mixed["header"]["mode"] = json!("causal");
    script.line(mixed);
    script.wait(3_000);
    assert_eq!((script.keys.len(), script.revision, script.lists()), (2, 7, 2));
    assert!(!script.is_current);
    script.wait(1_000);
    script.line(page(9, &[("p/a", 3)]));
    script.confirm_watch(9);
    assert!(script.keys.len() == 1 && script.is_current);
}

#[test]
fn keys_that_have_left_raft_mode_during_an_outage_are_noticed() {
    let mut script = Script::following(&[("p/a", 3)]);
    script.follow.on_error(at(0), Error::new(ErrorKind::Disconnected, "closed")).unwrap();
    script.wait(200);
    script.line(begun(8, json!({ "other_modes": true })));
    script.wait(300);
    assert_eq!((script.lists(), script.is_current), (2, false));
}

#[test]
fn after_an_outage_the_copy_is_current_only_once_it_has_caught_up() {
    let mut script = Script::following(&[("p/a", 3)]);
    script.follow.on_error(at(0), Error::new(ErrorKind::Disconnected, "closed")).unwrap();
    script.wait(200);
    script.confirm_watch(9);
    script.line(put("p/a", 8));
    assert!(!script.is_current);
    script.line(put("p/a", 9));
    assert!(script.is_current);
    assert_eq!(script.lists(), 1);
}

#[test]
fn a_node_that_is_behind_causes_a_list_only_if_the_revision_never_existed() {
    for (code, lists) in [("behind", 1), ("bad_request", 2)] {
        let mut script = Script::following(&[]);
        script.line(json!({ "id": 0, "progress": 5 }));
        assert_eq!(script.revision, 7);
        let mut reply = refusal(code);
        reply["id"] = json!(CHECK_ID);
        script.line(reply);
        script.wait(300);
        assert_eq!(script.lists(), lists, "{code}");
    }
}

#[test]
fn a_start_with_forbidden_keys_fails_unless_a_part_is_accepted() {
    let line = partial_page(&[("p/a", 3)]).to_string();
    let mut strict = Script::new(follow().failing_at_start(false));
    let error = strict.follow.on_line(at(0), line.as_bytes()).unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::Denied));
    let mut lenient = Script::new(follow().failing_at_start(true));
    assert_eq!(lenient.follow.on_line(at(0), line.as_bytes()), Ok(()));
}

#[test]
fn each_change_of_the_readable_keys_causes_a_list() {
    let mut script = Script::new(follow().failing_at_start(false));
    script.line(page(7, &[("p/a", 3), ("p/b", 4)]));
    script.confirm_watch(7);
    for (lists, key) in [(2, "p/a"), (3, "p/b")] {
        script.line(notice(json!({ "forbidden": true })));
        script.line(partial_page(&[(key, 3)]));
        script.line(begun(7, json!({ "forbidden": true })));
        assert_eq!((script.lists(), script.keys.len(), script.is_current), (lists, 1, true));
    }
    script.line(notice(json!({})));
    assert_eq!(script.lists(), 4);
    script.line(refusal("denied"));
    assert!(script.keys.is_empty() && !script.is_current);
}

#[test]
fn a_user_who_may_read_a_part_compares_again_after_an_outage() {
    let mut script = Script::new(follow());
    script.line(partial_page(&[("p/a", 3)]));
    script.line(begun(7, json!({ "forbidden": true })));
    script.answer_comparison(&[("p/a", 3)]);
    script.follow.on_error(at(4_000), Error::new(ErrorKind::Disconnected, "closed")).unwrap();
    script.wait(200);
    script.line(begun(7, json!({ "forbidden": true })));
    assert_eq!(script.lists(), 1);
    script.answer_comparison(&[("p/a", 3), ("p/c", 5)]);
    assert_eq!(script.lists(), 2);
}

#[test]
fn it_needs_one_list_one_watch_and_one_comparison() {
    let mut script = Script::following(&[("p/a", 3)]);
    script.answer_comparison(&[("p/a", 3)]);
    script.line(notice(json!({ "binary": 1 })));
    script.stay_idle(20);
    assert_eq!((script.sent.len(), script.is_current), (3, true));
}

#[test]
fn a_daemon_that_reports_no_omissions_is_polled_for_the_checksum_and_the_mode() {
    let mut script = Script::new(follow());
    script.line(page(7, &[("p/a", 3)]));
    script.line(begun(7, Json::Null));
    for (mode, is_current) in [("raft", true), ("causal", false)] {
        script.answer_comparison(&[("p/a", 3)]);
        let mut reply = page(7, &[]);
        reply["id"] = json!(CHECK_ID);
        reply["header"]["mode"] = json!(mode);
        script.line(reply);
        assert_eq!(script.is_current, is_current, "{mode}");
    }
}

proptest! {
    /// A user who applies the updates has the listed keys, and is told of no unchanged one.
    #[test]
    fn a_reload_reports_exactly_the_differences(
        lists in prop::collection::vec(prop::collection::btree_map("p/[a-d]", 1..3_u64, 0..4), 1..5)
    ) {
        let mut script = Script::following(&[]);
        for list in &lists {
            let list: Vec<_> = list.iter().map(|(key, written)| (key.as_str(), *written)).collect();
            script.line(ended("compacted"));
            prop_assert!(!script.is_current);
            script.wait(300);
            script.line(page(7, &list));
            script.confirm_watch(7);
            prop_assert_eq!(script.keys.values().cloned().collect::<Vec<_>>(), items(&list));
        }
    }
}

/// A machine, with the requests that it has sent and the copy that its events describe.
struct Script {
    follow: Follow,
    now_ms: u64,
    sent: Vec<Call>,
    keys: BTreeMap<Key, Item>,
    revision: u64,
    is_current: bool,
}

impl Script {
    fn new(follow: Follow) -> Self {
        let keys = BTreeMap::new();
        let mut script =
            Self { follow, now_ms: 0, sent: Vec::new(), keys, revision: 0, is_current: false };
        script.wait(0);
        script
    }

    /// Starts with a current copy at revision 7.
    fn following(keys: &[(&str, u64)]) -> Self {
        let mut script = Self::new(follow());
        script.line(page(7, keys));
        script.confirm_watch(7);
        script
    }

    fn line(&mut self, line: Json) {
        self.follow.on_line(at(self.now_ms), line.to_string().as_bytes()).unwrap();
        self.wait(0);
    }

    fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        self.follow.on_idle(at(self.now_ms)).unwrap();
        while let Some(output) = self.follow.output() {
            match output {
                Output::Send(call, _) => self.sent.push(*call),
                Output::Disconnect | Output::Event(Event::Omitted(_)) => {}
                Output::Event(Event::Loaded(update) | Event::Advanced(update)) => {
                    self.apply(update);
                }
                Output::Event(Event::Dropped(_)) => self.keys.clear(),
                Output::Event(Event::Current) => self.is_current = true,
                Output::Event(Event::Outdated(_)) => self.is_current = false,
            }
        }
    }

    fn apply(&mut self, update: Update) {
        self.revision = update.revision;
        for (key, item) in update.changes {
            assert_ne!(self.keys.remove(&key), item, "{key} has not changed");
            self.keys.extend(item.map(|item| (key, item)));
        }
    }

    fn confirm_watch(&mut self, revision: u64) {
        self.line(begun(revision, json!({})));
    }

    /// Lets time pass, with a progress notification each second.
    fn stay_idle(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.wait(1_000);
            self.line(json!({ "id": 0, "progress": 7 }));
        }
    }

    fn answer_comparison(&mut self, keys: &[(&str, u64)]) {
        self.stay_idle(COMPARE_INTERVAL.as_secs());
        assert!(matches!(&self.last().request, Request::Scan(scan) if scan.revision == Some(7)));
        let page = Page { items: items(keys), ..Page::default() }.into_checksum(0);
        self.line(json!({ "id": CHECK_ID, "ok": true, "header": { "node": "n" }, "result": page }));
    }

    fn last(&self) -> &Call {
        self.sent.last().unwrap()
    }

    fn read_of_list(&self) -> Option<Read> {
        let Request::List(range) = &self.last().request else { panic!("{:?}", self.last()) };
        range.read
    }

    /// The number of lists of all keys.
    fn lists(&self) -> usize {
        let is_list = |call: &&Call| call.id.is_none() && matches!(call.request, Request::List(_));
        self.sent.iter().filter(is_list).count()
    }
}

fn follow() -> Follow {
    Follow::new(at(0), "p/".to_owned(), Policy::new(Duration::from_secs(2), 1))
}

fn at(ms: u64) -> Time {
    Time(Duration::from_millis(ms))
}

/// Builds items from keys and the revisions of their writes.
fn items(keys: &[(&str, u64)]) -> Vec<Item> {
    let item = |(key, written): &(&str, u64)| {
        Item::new(
            Key::try_from(*key).unwrap(),
            Some(vec![b'v'].try_into().unwrap()),
            1,
            *written,
            1,
        )
    };
    keys.iter().map(item).collect()
}

fn page(revision: u64, keys: &[(&str, u64)]) -> Json {
    let header = json!({ "node": "n", "mode": "raft", "term": 1, "revision": revision });
    let result = json!({ "items": items(keys), "count": keys.len(), "more": false });
    json!({ "ok": true, "header": header, "result": result })
}

fn partial_page(keys: &[(&str, u64)]) -> Json {
    let mut line = page(7, keys);
    line["header"]["omitted"] = json!({ "forbidden": true });
    line
}

fn begun(revision: u64, omitted: Json) -> Json {
    let result = json!({ "from": 8, "revision": revision });
    json!({ "id": 0, "ok": true, "header": { "node": "n", "omitted": omitted }, "result": result })
}

fn notice(omitted: Json) -> Json {
    json!({ "id": 0, "progress": 7, "omitted": omitted })
}

fn put(key: &str, revision: u64) -> Json {
    let meta = json!({ "create_revision": 1, "mod_revision": revision, "version": 2 });
    let event =
        json!({ "type": "put", "key": key, "value": "v", "revision": revision, "meta": meta });
    json!({ "id": 0, "events": [event], "revision": revision })
}

fn refusal(code: &str) -> Json {
    json!({ "ok": false, "header": { "node": "n" }, "error": { "code": code, "message": "m" } })
}

fn ended(code: &str) -> Json {
    json!({ "id": 0, "end": true, "resume": 8, "error": { "code": code, "message": "m" } })
}
