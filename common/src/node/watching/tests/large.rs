//! Long histories and large ranges in raft mode. The tests count the keys and versions that a
//! request examines ("looks"), instead of timing it.

use std::time::Duration;

use distdb_store::kv::state::State;
use distdb_store::work_counter;

use super::*;

impl WatchTestNode {
    /// Stores `count` keys, numbered from `prefix` + 00000 on, with 50 keys in each revision.
    fn fill(&mut self, prefix: &str, count: usize, value: &str) {
        let put = |n| format!(r#"{{"op":"put","key":"{prefix}{n:05}","value":"{value}"}}"#);
        for puts in (0..count).map(put).collect::<Vec<_>>().chunks(50) {
            self.submit(&format!(r#"{{"op":"transact","then":[{}]}}"#, puts.join(",")));
        }
    }

    fn state(&self) -> &State {
        self.node.raft_mode().expect("it has a log").state()
    }

    /// Runs a scan, and returns its page, or `None` if its revision was compacted.
    fn scan(&mut self, fields: &str) -> Option<Page> {
        self.submit(&format!(r#"{{"op":"scan",{fields}}}"#));
        self.pages.pop().expect("it is answered at once")
    }

    fn compact_all(&mut self) {
        self.put("later");
        self.submit(&format!(r#"{{"op":"compact","revision":{}}}"#, self.state().revision));
        self.step(Input::Tick);
    }

    /// Runs the node's background jobs, and returns their number.
    fn run_jobs(&mut self) -> usize {
        let count = self
            .node
            .take_jobs(1_000)
            .into_iter()
            .map(crate::modes::raft::BackgroundJob::run)
            .count();
        self.step(Input::Tick);
        count
    }
}

/// Asserts that the work which `looks` counts less than doubles when `size` grows tenfold.
fn assert_flat(size: usize, looks: impl Fn(&mut WatchTestNode, usize) -> usize) {
    let [small, large] =
        [size, 10 * size].map(|size| looks(&mut WatchTestNode::by(Mode::Raft), size));
    assert!(small > 0 && large < 2 * small, "{small} looks have become {large}");
}

#[test]
fn a_read_of_the_past_does_not_pay_for_later_versions() {
    assert_flat(20, |served, rounds| {
        for _ in 0..rounds {
            served.fill("k", 10, "v");
        }
        work_counter::of(|| {
            let page = served.scan(r#""prefix":"k","revision":2"#).expect("it is kept");
            assert_eq!(page.items.iter().map(|item| item.version).collect::<Vec<_>>(), [1; 10]);
        })
    });
}

#[test]
fn a_resumed_watch_does_not_pay_for_other_keys() {
    assert_flat(5, |served, rounds| {
        served.put("quiet/a");
        for _ in 0..rounds {
            served.fill("k", 50, "v");
        }
        served.submit(r#"{"op":"delete","key":"quiet/a"}"#);
        served.submit(r#"{"op":"watch","id":1,"prefix":"quiet/","from":2}"#);
        let looks = work_counter::of(|| served.read());
        assert_eq!(got(served, 1), "p:quiet/a d:quiet/a");
        looks
    });
}

#[test]
fn a_page_does_not_pay_for_the_rest_of_its_range() {
    assert_flat(600, |served, keys| {
        served.fill("k", keys, "v");
        let page = format!(r#""prefix":"k","limit":100,"revision":{}"#, served.state().revision);
        served.submit(r#"{"op":"delete","key":"k00300"}"#);
        served.put("k00400/new");
        served.scan(&format!(r#"{page},"sort":"mod","after":"k00001""#));
        work_counter::of(|| {
            assert_eq!(served.scan(&page).and_then(|page| page.count), Some(keys as u64));
            for (order, next) in [(r#""descending":true"#, "k00300"), (r#""sort":"mod""#, "k00302")]
            {
                let rest = served.scan(&format!(r#"{page},{order},"after":"k00301""#));
                assert_eq!(rest.expect("it is kept").items[0].key.as_str(), next);
            }
        })
    });
}

#[test]
fn a_watch_under_way_outlasts_a_compaction_for_a_limited_time() {
    for (pause, expected) in [(1, "p:a d:a p:a"), (301, "")] {
        let mut served = WatchTestNode::by(Mode::Raft);
        served.put("a");
        served.submit(r#"{"op":"watch","id":1,"key":"a","from":2}"#);
        served.submit(r#"{"op":"delete","key":"a"}"#);
        served.compact_all();
        served.put("a");
        served.compact_all();
        assert!(served.scan(r#""key":"a","revision":2"#).is_none(), "a new read is refused");
        served.now = served.now + Duration::from_secs(pause);
        served.step(Input::Tick);
        served.read();
        assert_eq!(got(&served, 1), expected);
        assert_eq!(matches!(served.lines[..], [WatchLine::End { .. }]), expected.is_empty());
    }
}

#[test]
fn a_paused_watch_continues_after_a_compaction_but_a_new_one_does_not_begin() {
    for (continues, pause, expected) in [(true, 1, "p:a"), (false, 1, ""), (true, 31, "")] {
        let mut served = WatchTestNode::by(Mode::Raft);
        served.submit(r#"{"op":"watch_range","id":1,"key":"a"}"#);
        served.put("a");
        served.submit(r#"{"op":"cancel","target":1}"#);
        served.compact_all();
        served.now = served.now + Duration::from_secs(pause);
        served.step(Input::Tick);
        served.submit(&format!(
            r#"{{"op":"watch_range","id":2,"key":"a","from":2,"continues":{continues}}}"#
        ));
        served.read();
        assert_eq!(got(&served, 2), expected);
    }
}

#[test]
fn a_list_under_way_outlasts_a_compaction_until_it_pauses() {
    let mut served = WatchTestNode::by(Mode::Raft);
    for prefix in &["k1", "k2", "k3"] {
        served.fill(prefix, 1, &"v".repeat(900_000));
    }
    assert!(served.scan(r#""prefix":"k""#).is_some_and(|page| page.cut));
    served.submit(r#"{"op":"delete","prefix":"k"}"#);
    served.compact_all();
    let rest = r#""prefix":"k","revision":4,"after":"k200000""#;
    assert_eq!(served.scan(rest).map(|page| page.items.len()), Some(1));
    assert!(served.scan(r#""prefix":"k","revision":4"#).is_none());
    served.now = served.now + Duration::from_secs(31);
    served.step(Input::Tick);
    assert!(served.scan(rest).is_none());
}

#[test]
fn a_large_deletion_is_a_job_and_becomes_visible_at_once() {
    let deletions = [
        r#"{"op":"delete","prefix":"k"}"#,
        r#"{"op":"transact","then":[{"op":"delete_range","prefix":"k"}]}"#,
        r#"{"op":"lease_revoke","lease":"1a"}"#,
    ];
    for deletion in deletions {
        let mut served = WatchTestNode::by(Mode::Raft);
        served.submit(r#"{"op":"lease_grant","lease":"1a","ttl_ms":60000}"#);
        served.fill("k", 100, r#"v","lease":"1a"#);
        assert_eq!(served.run_jobs(), 0);
        served.submit(deletion);
        served.put("k");
        let local = served.scan(r#""prefix":"k","limit":1,"read":"stale""#);
        assert_eq!(local.map(|page| (page.count, page.revision)), Some((Some(100), Some(3))));
        served.submit(r#"{"op":"scan","prefix":"k"}"#);
        assert!(served.pages.is_empty(), "a linearizable read waits");
        assert_eq!(served.run_jobs(), 1);
        let page = served.pages.pop().flatten().expect("it is answered");
        assert_eq!((page.count, page.revision), (Some(1), Some(5)));
    }
}

#[test]
fn a_long_read_is_a_job_on_the_state_at_its_start() {
    let mut served = WatchTestNode::by(Mode::Raft);
    served.fill("k", 100, "v");
    served.run_jobs();
    served.submit(r#"{"op":"scan","prefix":"k","sort":"value"}"#);
    served.put("k");
    assert_eq!((served.pages.len(), served.state().revision), (0, 4));
    assert_eq!(served.run_jobs(), 1);
    let page = served.pages.pop().flatten().expect("it is answered");
    assert_eq!((page.items.len(), page.revision), (100, Some(3)));
}
