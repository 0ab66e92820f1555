use proptest::prelude::*;

use super::*;
use crate::identity::LeaseId;
use crate::ops::compare::{Compare, Conditions, Relation, Target};
use crate::ops::keys::{Compact, Diff, History, Moment, at_most};
use crate::ops::locks::{
    Claimant, Leader, LeaseGrant, LeaseList, LeaseShow, Lock, NamedLease, Sharing, Unlock,
};
use crate::ops::request::OnceId;
use crate::ops::txn::Txn;

#[test]
fn a_put_under_a_condition_is_another_one() {
    for condition in [
        r#""if_absent":true"#,
        r#""if_exists":true"#,
        r#""if_revision":0"#,
        r#""if_value":"a""#,
        r#""if_value_b64":"/w==""#,
        r#""fence":7"#,
        r#""lease":"1f""#,
        r#""ttl_ms":1000"#,
        r#""previous":true"#,
    ] {
        let put = parse(&format!(r#"{{"op":"put","key":"k","value":"v",{condition}}}"#));
        assert!(put.request.takes_consensus(), "{condition}");
    }
    let put = parse(r#"{"op":"put","key":"k","value":"v","if_absent":false}"#);
    assert!(!put.request.takes_consensus());
}

#[test]
fn a_mistake_in_what_takes_a_consensus_is_named() {
    for (line, named) in [
        (r#"{"op":"put","key":"k","value":"v","if_absent":true,"if_exists":true}"#, "if_exists"),
        (r#"{"op":"put","key":"k","value":"v","lease":"xyz"}"#, "`lease`"),
        (r#"{"op":"put","key":"k","value":"v","lease":"1","ttl_ms":1000}"#, "`ttl_ms`"),
        (r#"{"op":"put","key":"k","value":"v","ttl_ms":1}"#, "`ttl_ms`"),
        (r#"{"op":"put","key":"k","value":"v","if_exists":true,"acks":"all"}"#, "`acks`"),
        (r#"{"op":"put","key":"k","value":"v","once":""}"#, "`once`"),
        (r#"{"op":"get","key":"k","once":"a"}"#, "`once`"),
        (r#"{"op":"get","key":"k","revision":1,"at_ms":1}"#, "`at_ms`"),
        (r#"{"op":"delete","prefix":"k","if_revision":1}"#, "prefix"),
        (r#"{"op":"delete","prefix":"k","previous":true}"#, "previous"),
        (r#"{"op":"diff"}"#, "`from`"),
        (r#"{"op":"compact"}"#, "`revision`"),
        (r#"{"op":"lease_grant"}"#, "`ttl_ms`"),
        (r#"{"op":"lease_show"}"#, "`lease`"),
        (r#"{"op":"lock","name":"l"}"#, "`lease`"),
        (r#"{"op":"lock","lease":"1"}"#, "`name`"),
        (r#"{"op":"lock","name":"l","lease":"1","slots":0}"#, "`slots`"),
        (r#"{"op":"elect","name":"l","lease":"1","shared":true}"#, "single winner"),
        (r#"{"op":"unlock","name":"l"}"#, "`token`"),
        (r#"{"op":"txn","then":[{"op":"put","key":"k"}]}"#, "`then[0].value`"),
        (r#"{"op":"txn","then":[{"op":"jump"}]}"#, "jump"),
        (r#"{"op":"txn","then":[{"op":"get","key":"k","value":"v"}]}"#, "`value`"),
        (r#"{"op":"txn","then":[{"op":"get","keu":"k"}]}"#, "keu"),
        (r#"{"op":"txn","if":[{"key":"k","target":"age","is":"=","to":1}]}"#, "age"),
        (r#"{"op":"txn","if":[{"key":"k","target":"mod","is":"~","to":1}]}"#, "~"),
        (r#"{"op":"txn","if":[{"key":"k","target":"mod","is":"=","to":"1"}]}"#, "if[0].to`"),
        (r#"{"op":"txn","if":[{"key":"k","target":"value","is":"=","to":1}]}"#, "if[0].to`"),
        (r#"{"op":"txn","if":[{"key":"k","target":"mod","is":"="}]}"#, "if[0].to`"),
    ] {
        let error = fail(line.as_bytes());
        assert_eq!(error.failure.code, ErrorCode::BadRequest, "{line}");
        assert!(error.failure.message.contains(named), "{line}: {}", error.failure.message);
    }
}

/// As in etcd, 0 means no limit and no lease.
#[test]
fn a_limit_or_a_lease_of_0_is_none() {
    let list = parse(r#"{"op":"list","limit":0}"#).request;
    assert!(matches!(list, Request::List(range) if at_most(range.limit) == usize::MAX));
    let put = parse(r#"{"op":"put","key":"k","value":"v","lease":"0"}"#).request;
    assert!(!put.takes_consensus());
    let grant = parse(r#"{"op":"lease_grant","ttl_ms":1000,"lease":"0"}"#).request;
    assert_eq!(grant, Request::LeaseGrant(LeaseGrant::new(1_000)));
    let show = parse(r#"{"op":"lease_show","lease":"0"}"#).request;
    assert_eq!(show, Request::LeaseShow(LeaseShow::new(LeaseId(0))), "a lease that never is");
}

/// "The same key not put twice", in each branch; and the number of operations is limited.
#[test]
fn a_txn_stores_a_key_once() {
    let put = r#"{"op":"put","key":"k","value":"v"}"#;
    let twice = format!(r#"{{"op":"txn","then":[{put},{put}]}}"#);
    assert_eq!(fail(twice.as_bytes()).failure.code, ErrorCode::BadRequest);
    let either = format!(r#"{{"op":"txn","then":[{put}],"else":[{put}]}}"#);
    assert!(Call::parse(either.as_bytes()).is_ok());
    let gets = vec![r#"{"op":"get","key":"k"}"#; TXN_OPS + 1].join(",");
    let many = format!(r#"{{"op":"txn","then":[{gets}]}}"#);
    assert_eq!(fail(many.as_bytes()).failure.code, ErrorCode::TooLarge);
}

/// A frame of 60 kB with deeply nested transactions once crashed every node that read it.
#[test]
fn bytes_hold_no_txn_in_a_txn_and_not_too_many_operations() {
    let read = |bytes: &[u8]| postcard::from_bytes::<Request>(bytes);
    let variant = postcard::to_stdvec(&Request::Txn(Txn::default())).expect("sized")[0];
    let nested = [variant, 0, 1].repeat(20_000);
    assert!(read(&nested).is_err());
    let get = Request::get(Key::try_from("k").expect("a key"), None);
    let longest = Txn { then: vec![get.clone(); TXN_OPS], ..Txn::default() };
    assert!(read(&postcard::to_stdvec(&Request::Txn(longest)).expect("sized")).is_ok());
    let longer = Txn { then: vec![get; TXN_OPS + 1], ..Txn::default() };
    assert!(read(&postcard::to_stdvec(&Request::Txn(longer)).expect("sized")).is_err());
}

const TXN_OPS: usize = crate::ops::txn::TXN_OPS_MAX;

fn any_lease() -> impl Strategy<Value = LeaseId> {
    (1..=u64::MAX).prop_map(LeaseId)
}

fn any_conditions() -> impl Strategy<Value = Conditions> {
    let value = prop::option::of(any_value());
    (0_u8..3, any::<Option<u64>>(), value, any::<Option<u64>>()).prop_map(
        |(existence, if_revision, if_value, fence)| Conditions {
            if_absent: existence == 1,
            if_exists: existence == 2,
            if_revision,
            if_value,
            fence,
        },
    )
}

fn any_compare() -> impl Strategy<Value = Compare> {
    use Relation::{AtLeast, AtMost, Equal, Greater, Less, NotEqual};
    let relations = vec![Equal, NotEqual, Less, Greater, AtMost, AtLeast];
    let target = prop_oneof![
        "-?[0-9]{1,30}(\\.[0-9]{1,30})?"
            .prop_map(|text| Target::Number(text.parse().expect("a number"))),
        any_value().prop_map(Target::Value),
        any::<u64>().prop_map(Target::Version),
        any::<u64>().prop_map(Target::Create),
        any::<u64>().prop_map(Target::Mod),
        prop::option::of(any_lease()).prop_map(Target::Lease),
    ];
    (any_key(), prop::sample::select(relations), target)
        .prop_map(|(key, relation, target)| Compare { key, relation, target })
}

fn any_op() -> impl Strategy<Value = Request> {
    let parts = (any_key(), any_value(), prop::option::of(any_lease()), any::<bool>());
    (0..6, parts, any::<i64>(), any::<Option<u64>>()).prop_map(|(which, parts, delta, limit)| {
        let (key, value, lease, previous) = parts;
        let prefix = key.as_str().to_owned();
        match which {
            0 => Request::Put(Put { lease, previous, ..Put::new(key, value) }),
            1 => Request::Delete(Delete { previous, ..Delete::new(Selection::Key(key)) }),
            2 => Request::delete(Selection::Prefix(prefix)),
            3 => Request::get(key, None),
            4 => Request::List(Range { prefix, limit, ..Range::new() }),
            _ => Request::Incr(Incr { delta, ..Incr::new(key) }),
        }
    })
}

fn any_txn() -> impl Strategy<Value = Request> {
    let ops = || prop::collection::vec(any_op(), 0..4);
    (prop::collection::vec(any_compare(), 0..4), ops(), ops())
        .prop_map(|(compares, then, otherwise)| Txn { compares, then, otherwise })
        .prop_filter("stores a key once", |txn| txn.check().is_ok())
        .prop_map(Request::Txn)
}

fn any_moment() -> impl Strategy<Value = Option<Moment>> {
    let one =
        prop_oneof![any::<u64>().prop_map(Moment::Revision), any::<u64>().prop_map(Moment::UnixMs)];
    one.prop_map(Some)
}

fn any_lock() -> impl Strategy<Value = Request> {
    let sharing = prop_oneof![
        Just(Sharing::Exclusive),
        Just(Sharing::Shared),
        (1..9_u32).prop_map(Sharing::Slots)
    ];
    (any_key(), any_lease(), sharing, any_value(), any::<bool>(), any::<bool>()).prop_map(
        |(name, lease, sharing, value, no_wait, elects)| {
            let lock = Lock { name, lease, sharing, value, no_wait };
            if elects && sharing == Sharing::Exclusive {
                Request::Elect(lock)
            } else {
                Request::Lock(lock)
            }
        },
    )
}

fn any_write() -> impl Strategy<Value = Request> {
    let some = |conditions: &Conditions| !conditions.is_empty();
    prop_oneof![
        (any_key(), any_value(), any_conditions().prop_filter("some", some)).prop_map(
            |(key, value, conditions)| {
                Request::Put(Put { conditions, previous: true, ..Put::new(key, value) })
            }
        ),
        (any_key(), any_value(), any_lease()).prop_map(|(key, value, lease)| {
            Request::Put(Put { lease: Some(lease), ..Put::new(key, value) })
        }),
        (any_key(), any_conditions().prop_filter("some", some), any::<bool>()).prop_map(
            |(key, conditions, previous)| {
                let delete = Delete::new(Selection::Key(key));
                Request::Delete(Delete { conditions, previous, ..delete })
            }
        ),
        any::<u64>().prop_map(|revision| Request::Compact(Compact::To(revision))),
        any::<u64>().prop_map(|ms| Request::Compact(Compact::Older(ms))),
        any_txn(),
        any_lease().prop_map(|lease| {
            Request::LeaseGrant(LeaseGrant { lease: Some(lease), ..LeaseGrant::new(5_000) })
        }),
        any_lease().prop_map(|lease| Request::LeaseRevoke(NamedLease { lease })),
        any_lease().prop_map(|lease| Request::LeaseKeepAlive(NamedLease { lease })),
        any_lock(),
        (any_key(), any::<u64>())
            .prop_map(|(name, token)| Request::Unlock(Unlock::new(name, Claimant::Token(token)))),
        (any_key(), any_lease())
            .prop_map(|(name, lease)| Request::Resign(Unlock::new(name, Claimant::Lease(lease)))),
    ]
}

fn any_look_back() -> impl Strategy<Value = Request> {
    let number = any::<Option<u64>>;
    prop_oneof![
        (any_key(), any_moment(), any_read()).prop_map(|(key, at, read)| Request::Get(Get {
            at,
            read,
            ..Get::new(key)
        })),
        ("[a-z]{0,3}", any_moment()).prop_map(|(prefix, at)| Request::List(Range {
            prefix,
            at,
            ..Range::new()
        })),
        (any_key(), number(), number(), any_read()).prop_map(|(key, from, limit, read)| {
            Request::History(History { key, from, limit, read })
        }),
        ("[a-z]{0,3}", any::<u64>(), number(), prop::option::of("[a-z]{1,3}"), any_read())
            .prop_map(|(prefix, from, to, start, read)| {
                Request::Diff(Diff {
                    visible: crate::access::Visible::default(),
                    from,
                    prefix,
                    to,
                    start,
                    limit: to,
                    read,
                })
            }),
        (any_lease(), prop::option::of("[a-z]{1,3}"))
            .prop_map(|(lease, start)| Request::LeaseShow(LeaseShow { lease, start })),
        prop::option::of(any_lease())
            .prop_map(|start| Request::LeaseList(LeaseList { start, ..LeaseList::new() })),
        (any_key(), number(), any_read()).prop_map(|(name, after, read)| Request::Leader(Leader {
            name,
            after,
            read
        })),
    ]
}

proptest! {
    #[test]
    fn what_takes_a_consensus_reads_as_it_was_written(
        request in prop_oneof![any_write(), any_look_back()],
        id: u64,
    ) {
        let once = request.is_write().then(|| OnceId::new("job 7".into()).expect("short"));
        let call = Call { id: Some(Id::Unsigned(id)), once, ..Call::new(request) };
        let line = call.to_line();
        prop_assert_eq!(Call::parse(&line[..line.len() - 1]), Ok(call));
    }

    /// The log and the line contain the same request.
    #[test]
    fn a_write_is_in_the_log_what_it_is_in_a_line(request in any_write()) {
        let bytes = postcard::to_stdvec(&request).expect("sized");
        prop_assert_eq!(postcard::from_bytes::<Request>(&bytes), Ok(request));
    }
}
