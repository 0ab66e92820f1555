use super::*;
use crate::key::Key;
use crate::ops::etcd_auth::EtcdUser;
use crate::ops::request::{Call, OPERATION_NAMES, OPERATIONS, examples};
use crate::ops::txn::Txn;
use crate::sizes::VALUE_BYTES_MAX;

/// The cluster version of release 0.4.0.
const RELEASED_VERSION: u32 = 3;

/// The released operations of version 1, besides those of 0.2.0 in [`OPERATIONS`].
const LATER_OF_VERSION_1: &[&str] = &[
    "transact",
    "transact_fenced",
    "secrets",
    "etcd_auth",
    "agents",
    "init",
    "scan",
    "watch_range",
    "progress",
];

/// The other released operations, each with its version and what its refusal calls it.
const OF_LATER_VERSIONS: &[(&str, u32, &str)] = &[
    ("delete_range", 2, "deleting a range"),
    ("member_urls", 2, "setting client URLs"),
    ("put_many", 2, "put_many"),
    ("lease_grant_unlogged", 3, "an unlogged lease"),
    ("lease_keep_alive_unlogged", 3, "an unlogged lease"),
    ("agent_invite", 3, "an agent or its role"),
    ("agent_revoke", 3, "an agent or its role"),
    ("member_prune", 3, "pruning"),
    ("member_swap", 3, "a swap"),
    ("leader_zone", 3, "a zone"),
    ("etcd_auth_change", 3, "changing etcd's users and roles"),
];

#[test]
fn each_released_operation_keeps_its_version_and_its_refusal() {
    for name in OPERATIONS.iter().chain(LATER_OF_VERSION_1) {
        assert_eq!(example(name).operation_feature().version, 1, "{name}");
    }
    for &(name, version, called) in OF_LATER_VERSIONS {
        assert_needs(&example(name), version, called);
        assert_needs(&example(name).of_etcd_user(EtcdUser::default()), version, called);
    }
}

/// Without a new version, members of a released version would refuse the new operation's log
/// entries, which newer members apply.
#[test]
fn a_new_operation_in_the_log_needs_a_new_version() {
    let later = OF_LATER_VERSIONS.iter().map(|(name, ..)| name);
    let released: Vec<_> = OPERATIONS.iter().chain(LATER_OF_VERSION_1).chain(later).collect();
    for name in OPERATION_NAMES.iter().filter(|name| !released.contains(name)) {
        let request = example(name);
        let is_logged = postcard::to_stdvec(&request).is_ok();
        assert!(!is_logged || request.version() > RELEASED_VERSION, "{name}");
    }
}

#[test]
fn some_arguments_need_a_later_version_than_their_operation() {
    let steps = r#""then":[{"op":"incr","key":"k"}]"#;
    let long = "v".repeat(VALUE_BYTES_MAX + 1);
    let many = vec![r#"{"op":"incr","key":"k"}"#; STEPS_MAX + 1].join(",");
    let large = "a transaction of more than 512 steps";
    for (fields, version, called) in [
        (format!(r#""op":"transact","else":[{many}]"#), 4, large),
        (
            format!(r#""op":"transact_fenced","then":[{{"op":"transact","then":[{many}]}}]"#),
            4,
            large,
        ),
        (format!(r#""op":"transact",{steps}"#), 2, "a general transaction"),
        (format!(r#""op":"transact_fenced",{steps}"#), 3, "a fenced transaction"),
        (format!(r#""op":"put","key":"k","value":"{long}""#), 2, "a value of more than 1 MiB"),
        (format!(r#""op":"put_many","puts":[{{"key":"k","value":"{long}"}}]"#), 2, "put_many"),
        (r#""op":"delete_range","start":{"b64":"/w=="}"#.to_owned(), 3, "a binary key"),
    ] {
        assert_needs(&parse(&format!("{{{fields}}}")), version, called);
    }
}

#[test]
fn a_request_of_version_1_has_no_feature() {
    for request in ["put", "scan", "secrets", "transact_fenced"].map(example) {
        assert!(request.newest_feature().is_none(), "{request:?}");
    }
}

#[test]
fn the_newest_features_come_first() {
    assert!(FEATURES.is_sorted_by(|one, next| one.feature.version >= next.feature.version));
}

#[test]
fn a_transaction_needs_version_2_only_for_what_version_1_lacks() {
    let number = Target::Number("1".parse().expect("a number"));
    for (relation, target, version) in [
        (Relation::Less, Target::Mod(1), 1),
        (Relation::AtMost, Target::Mod(1), 2),
        (Relation::AtLeast, Target::Mod(1), 2),
        (Relation::Equal, number, 2),
    ] {
        let key = Key::try_from("k").expect("a key");
        let compares = vec![Compare { key, relation, target }];
        let request = Request::Txn(Txn { compares, ..Txn::new() });
        assert_eq!(request.version(), version, "{request:?}");
        assert_eq!(request.check_version(1).is_ok(), version == 1, "{request:?}");
    }
}

fn assert_needs(request: &Request, version: u32, called: &str) {
    let name = request.name();
    let older = version - 1;
    assert_eq!(request.version(), version, "{name}");
    assert_eq!(request.check_version(version), Ok(()), "{name}");
    let refusal = request.check_version(older).expect_err(name).message;
    assert_eq!(refusal, format!("{called} needs version {version}, but the cluster is at {older}"));
}

fn example(name: &str) -> Request {
    examples().map(parse).find(|request| request.name() == name).expect(name)
}

fn parse(line: &str) -> Request {
    Call::parse(line.as_bytes()).expect("a valid line").request
}
