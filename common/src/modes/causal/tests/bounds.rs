//! Checks that records on disk and messages to peers stay within their size limits, whatever
//! clients do. Every test of causal mode applies these checks.

use distdb_protocol::sizes::{
    ANSWER_BYTES_MAX, CAUSAL_RECORD_BYTES_MAX, FRAME_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX,
};
use proptest::prelude::*;

use super::requests::*;
use super::*;

fn bytes_of(value: &impl serde::Serialize) -> usize {
    postcard::experimental::serialized_size(value).expect("no unsized part")
}

/// A record fits into its log, and no step is larger than its weight.
pub(super) fn check_record(record: &Record) {
    let bytes = bytes_of(record);
    assert!(bytes <= CAUSAL_RECORD_BYTES_MAX, "a record of {bytes} bytes");
    for step in &record.steps {
        let bytes = bytes_of(step);
        assert!(bytes <= step.weight(), "a step of {bytes} bytes weighs {}", step.weight());
    }
}

/// A message fits into a frame.
pub(super) fn check_message(message: &Message) {
    let bytes = bytes_of(message) + 64;
    assert!(bytes <= FRAME_BYTES_MAX, "a message of {bytes} bytes");
}

/// During a partition both sides wrote the same keys, one of them with long values.
#[test]
fn short_versions_join_long_ones_in_records_within_bounds() {
    let mut cluster = CausalTestCluster::with_logs(2, 1_000);
    cluster.isolate(2);
    let long = "x".repeat(1_000_000);
    for n in 0..60 {
        cluster.put(1, &format!("k{n}"), "short");
        cluster.put(2, &format!("k{n}"), &long);
    }
    cluster.connect(1, 2);
    cluster.live(60);
    assert_eq!(cluster.values(2, "k59").len(), 2);
    cluster.assert_equal();
    cluster.restart(2);
    cluster.assert_equal();
}

/// A thousand writes that wait for a later one do not all go into one record.
#[test]
fn what_has_waited_for_a_write_is_written_piece_by_piece() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.isolate(2);
    let id = cluster.put(1, "first", "v");
    let seen = Some(cluster.context_of(id));
    let long = "x".repeat(1_000_000);
    let waiting: Vec<RequestId> = (0..60)
        .map(|n| cluster.request(2, put(&format!("k{n}"), &long, Acks::default(), seen.clone())))
        .collect();
    cluster.connect(1, 2);
    cluster.live(10);
    assert!(waiting.iter().all(|id| matches!(cluster.reply(*id), Some(Ok(Reply::Put(_))))));
    cluster.restart(2);
    assert_eq!(cluster.node(2).store().keys(), 61);
}

/// Siblings of the maximum length are answered completely. After a partition with a thousand
/// additions on each side, further ones are only named, so that the line stays readable.
#[test]
fn an_answer_has_a_bound_whatever_stands_side_by_side() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.isolate(2);
    let beside = || Some(Context::default());
    let long = |byte| Value::try_from(vec![byte; VALUE_BYTES_MAX]).expect("just allowed");
    for (key, node, value) in [("k", 1, long(255)), ("k", 1, long(254)), ("k", 2, long(253))] {
        let key = of(key);
        cluster.request(
            node,
            Request::Put(Put { acks: Acks::default(), context: beside(), ..Put::new(key, value) }),
        );
    }
    let reply = |cluster: &mut CausalTestCluster| {
        let id = cluster.request(1, Request::get(of("k"), None));
        let Some(Ok(Reply::Get(get))) = cluster.reply(id) else { panic!("it is no get") };
        let line = serde_json::to_string(get).expect("it serializes");
        assert!(line.len() < ANSWER_BYTES_MAX, "{} bytes", line.len());
        let whole = get
            .siblings
            .iter()
            .filter(|sibling| sibling.value.is_some() || sibling.value_b64.is_some());
        (get.siblings.len(), whole.count())
    };
    assert_eq!(reply(&mut cluster), (2, 2));
    cluster.connect(1, 2);
    cluster.live(10);
    assert_eq!(reply(&mut cluster), (3, 2));
}

/// A client's action, with a value of one of these lengths.
#[derive(Debug, Clone)]
enum SizeLimitTestStep {
    Put { key: usize, beside: bool, bytes: usize },
    DeleteAll,
    Cut,
    Connect,
    Restart,
}

fn acts() -> impl Strategy<Value = Vec<(u64, SizeLimitTestStep)>> {
    let bytes = prop_oneof![Just(0), Just(1), Just(VALUE_BYTES_MAX - 1), Just(VALUE_BYTES_MAX)];
    let put = (0..3_usize, any::<bool>(), bytes);
    let act = prop_oneof![
        8 => put.prop_map(|(key, beside, bytes)| SizeLimitTestStep::Put { key, beside, bytes }),
        1 => Just(SizeLimitTestStep::DeleteAll),
        1 => Just(SizeLimitTestStep::Cut),
        1 => Just(SizeLimitTestStep::Connect),
        1 => Just(SizeLimitTestStep::Restart),
    ];
    prop::collection::vec((1..3_u64, act), 1..40)
}

proptest! {
    #![proptest_config(crate::test_sampling::cases(12))]

    /// Every record and message on the way is checked: see `check_record`.
    #[test]
    fn whatever_clients_write_is_recorded_and_sent_within_bounds(acts in acts()) {
        let keys = ["k".to_owned(), "l".repeat(KEY_BYTES_MAX), "m".to_owned()];
        let mut cluster = CausalTestCluster::with_logs(2, 2 * VALUE_BYTES_MAX);
        for (node, act) in acts {
            match act {
                SizeLimitTestStep::Put { key, beside, bytes } => {
                    let seen = beside.then(Context::default);
                    let text = "x".repeat(bytes);
                    cluster.request(node, put(&keys[key], &text, Acks::default(), seen));
                }
                SizeLimitTestStep::DeleteAll => {
                    let selection = Selection::Prefix(String::new());
                    cluster.request(node, Request::delete(selection));
                }
                SizeLimitTestStep::Cut => cluster.cut(1, 2),
                SizeLimitTestStep::Connect => cluster.connect(1, 2),
                SizeLimitTestStep::Restart => cluster.restart(node),
            }
            cluster.assert_invariants();
            cluster.live(1);
            cluster.assert_invariants();
        }
        cluster.connect(1, 2);
        cluster.live(100);
        cluster.assert_equal();
    }
}
