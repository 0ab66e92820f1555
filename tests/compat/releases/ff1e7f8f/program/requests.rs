//! Builds each new request, and sets each of its fields.

use std::time::Duration;

use common::identity::LeaseId;
use common::key::Key;
use common::ops::Id;
use common::ops::admin::{FilteredWatch, Watch};
use common::ops::compare::{Relation, Target};
use common::ops::keys::{Incr, Read, Selection};
use common::ops::put_many::{PlainPut, PutMany};
use common::ops::range_watch::{Progress, WatchRange};
use common::ops::request::{Call, Request};
use common::ops::scan::{DeleteRange, Scan, Sort};
use common::ops::span::Span;
use common::ops::transaction::{Assign, Comparison, Step, Transaction};
use common::ops::urls::MemberUrls;
use common::ops::watching::EventKind;
use common::value::Value;

pub fn all_survive_a_line() {
    for (requests, version) in [(writes(), 2), (reads(), 1)] {
        for request in requests {
            let line = Call { id: Some(Id::Unsigned(8)), ..Call::new(request.clone()) }.to_line();
            assert_eq!(Call::parse(line.trim_ascii_end()).expect("a valid line").request, request);
            assert_eq!(request.version(), version, "{request:?}");
        }
    }
}

pub fn put_many(lease: Option<LeaseId>) -> Request {
    let mut put = PlainPut::new(key(), value());
    put.lease = lease;
    Request::PutMany(PutMany::new(vec![put]))
}

fn writes() -> Vec<Request> {
    let mut delete = DeleteRange::new(span());
    delete.previous = true;
    let mut assign = Assign::new(key());
    (assign.value, assign.keep_value) = (Some(value()), false);
    (assign.lease, assign.keep_lease, assign.previous) = (None, true, true);
    let number = Target::Number("1".parse().expect("a number"));
    let mut transaction = Transaction::new();
    transaction.compares = vec![
        Comparison::new(span(), Relation::AtLeast, Target::Version(1)),
        Comparison::new(Span::Key(key()), Relation::AtMost, number),
    ];
    transaction.then = vec![Step::Put(assign), Step::DeleteRange(delete.clone())];
    transaction.otherwise = vec![
        Step::Scan(Scan::new(Span::prefix("a"))),
        Step::Transact(Transaction::of([Step::Incr(Incr::new(key()))])),
    ];
    vec![
        put_many(Some(LeaseId(26))),
        Request::DeleteRange(delete),
        Request::Transact(transaction),
        Request::MemberUrls(MemberUrls::new(vec!["http://127.0.0.1:2379".to_owned()])),
    ]
}

fn reads() -> Vec<Request> {
    let mut scan = Scan::new(span());
    (scan.limit, scan.sort, scan.descending) = (10, Sort::Mod, true);
    (scan.keys_only, scan.count_only) = (true, false);
    (scan.min_create_revision, scan.max_create_revision) = (2, 3);
    (scan.min_mod_revision, scan.max_mod_revision) = (4, 5);
    (scan.revision, scan.after) = (Some(6), Some(key()));
    (scan.read, scan.min_revision) = (Some(Read::Linearizable), None);
    let events = || [EventKind::Put].into_iter().collect();
    let mut range = WatchRange::new(span());
    (range.from, range.previous) = (Some(2), true);
    (range.progress, range.events) = (Some(Duration::from_secs(1)), Some(events()));
    let mut progress = Progress::new();
    progress.watches = Some(vec![Id::Unsigned(7)]);
    let watch = Watch::new(Selection::Key(key()));
    vec![
        Request::Scan(scan),
        Request::WatchRange(range),
        Request::FilteredWatch(FilteredWatch { watch, events: events() }),
        Request::Progress(progress),
    ]
}

fn span() -> Span {
    Span::Range { start: "a".to_owned(), end: Some("c".to_owned()) }
}

fn key() -> Key {
    Key::try_from("name").expect("a key")
}

fn value() -> Value {
    Value::try_from(b"alice".to_vec()).expect("a value")
}
