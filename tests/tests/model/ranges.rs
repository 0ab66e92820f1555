//! Random general transactions.

use distdb_protocol::ops::keys::Incr;
use distdb_protocol::ops::put_many::{PlainPut, PutMany};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{DeleteRange, Scan, Sort};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Assign, Comparison, Step, Transaction};
use proptest::bool::weighted;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::{any_compare, any_key, any_lease, any_prefix, any_value};

pub(super) fn any_of_ranges() -> BoxedStrategy<Request> {
    prop_oneof![
        1 => any_delete().prop_map(Request::DeleteRange),
        6 => any_transaction(2).prop_map(Request::Transact),
        2 => vec(any_plain_put(), 1..4).prop_map(PutMany::new).prop_map(Request::PutMany),
    ]
    .boxed()
}

fn any_plain_put() -> impl Strategy<Value = PlainPut> {
    (any_key(), any_value(), option::weighted(0.3, any_lease())).prop_map(|(key, value, lease)| {
        let mut put = PlainPut::new(key, value);
        put.lease = lease;
        put
    })
}

fn any_span() -> impl Strategy<Value = Span> {
    let bound = || select(&["", "a", "a\0", "b", "c/", "c/y", "z"]).prop_map(str::to_owned);
    let bytes = || {
        prop_oneof![
            bound().prop_map(String::into_bytes),
            any_key().prop_map(|it| it.as_bytes().to_vec())
        ]
    };
    prop_oneof![
        any_key().prop_map(Span::Key),
        any_prefix().prop_map(|prefix| Span::prefix(&prefix)),
        (bound(), option::of(bound())).prop_map(|(start, end)| Span::Range { start, end }),
        (bytes(), option::of(bytes())).prop_map(|(start, end)| Span::Bytes { start, end }),
    ]
}

fn any_delete() -> impl Strategy<Value = DeleteRange> {
    (any_span(), any::<bool>()).prop_map(|(span, previous)| {
        let mut delete = DeleteRange::new(span);
        delete.previous = previous;
        delete
    })
}

fn any_scan() -> impl Strategy<Value = Scan> {
    let sort = select(&[Sort::Key, Sort::Version, Sort::Create, Sort::Mod, Sort::Value]);
    let flags = (any::<bool>(), weighted(0.2), weighted(0.1));
    let filters = proptest::array::uniform4(prop_oneof![6 => Just(0), 1 => 1_u64..20]);
    let revision = option::weighted(0.3, 0_u64..15);
    let after = option::weighted(0.2, any_key());
    let all = (any_span(), 0_u64..3, sort, flags, filters, revision, after);
    all.prop_map(|(span, limit, sort, flags, filters, revision, after)| {
        let mut it = Scan::new(span);
        it.limit = limit;
        it.sort = sort;
        it.revision = revision;
        it.after = after;
        (it.descending, it.keys_only, it.count_only) = flags;
        [
            it.min_create_revision,
            it.max_create_revision,
            it.min_mod_revision,
            it.max_mod_revision,
        ] = filters;
        it
    })
}

fn any_put() -> impl Strategy<Value = Assign> {
    let value = option::weighted(0.9, any_value());
    let lease = option::weighted(0.2, any_lease());
    let all = (any_key(), value, lease, weighted(0.1), any::<bool>());
    all.prop_map(|(key, value, lease, keep_lease, previous)| {
        let mut it = Assign::new(key);
        it.keep_value = value.is_none();
        it.keep_lease = keep_lease && lease.is_none();
        it.value = value;
        it.lease = lease;
        it.previous = previous;
        it
    })
}

fn any_transaction(depth: usize) -> BoxedStrategy<Transaction> {
    let plain = prop_oneof![
        5 => any_put().prop_map(Step::Put),
        2 => any_delete().prop_map(Step::DeleteRange),
        4 => any_scan().prop_map(Step::Scan),
        1 => any_key().prop_map(|key| Step::Incr(Incr::new(key))),
    ];
    let step = match depth {
        0 => plain.boxed(),
        _ => prop_oneof![5 => plain, 1 => any_transaction(depth - 1).prop_map(Step::Transact)]
            .boxed(),
    };
    let comparison = (any_span(), any_compare())
        .prop_map(|(span, it)| Comparison::new(span, it.relation, it.target));
    let all = (vec(comparison, 0..3), vec(step.clone(), 0..4), vec(step, 0..4));
    let made = all.prop_map(|(compares, then, otherwise)| {
        let mut it = Transaction::of(then);
        it.compares = compares;
        it.otherwise = otherwise;
        it
    });
    made.boxed()
}
