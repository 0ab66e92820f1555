//! Builds each new request with `distdb-protocol`, and sets each of its fields.

use distdb_protocol::identity::{LeaseId, NodeName};
use distdb_protocol::key::{Key, KeyError};
use distdb_protocol::ops::agents::{AgentInvite, AgentList, AgentRevoke};
use distdb_protocol::ops::fenced::{FencedTransaction, KeyCount};
use distdb_protocol::ops::forming::{Init, Secrets};
use distdb_protocol::ops::frame;
use distdb_protocol::ops::locks::{LeaseGrant, NamedLease};
use distdb_protocol::ops::placement::{LeaderZone, Prune, Swap};
use distdb_protocol::ops::range_watch::WatchRange;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::scan::Scan;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Step, Transaction};
use distdb_protocol::value::Value;

pub fn all_survive_a_line_and_a_frame() {
    for (requests, version) in [(changes(), 3), (others(), 1)] {
        for request in requests {
            let call = Call::new(request.clone());
            let line = call.to_line();
            assert_eq!(Call::parse(line.trim_ascii_end()).expect("a valid line").request, request);
            let framed = frame::of_line(|| call.to_line());
            let message = framed.strip_suffix(b"\n").expect("a newline");
            assert!(frame::is_frame(message) && frame::length(message) == Some(message.len()));
            let parsed = frame::read(message, Call::parse).expect("a valid frame");
            assert_eq!(parsed.expect("a valid request").request, request);
            assert_eq!(request.version(), version, "{request:?}");
        }
    }
}

pub fn common_has_the_same_types() {
    let key: common::key::Key = binary_key();
    assert!(key.is_binary() && key.as_bytes() == b"a\0\xff");
    assert!(matches!(Key::from_bytes(&[0; 20_000]), Err(KeyError::BinaryTooLong(20_000))));
    let span: common::ops::span::Span = Span::bytes(b"a", None, None);
    assert!(span.has(&key) && !Span::prefix("a").has(&key));
    let grant: common::ops::request::Request = Request::LeaseGrant(LeaseGrant::new(60_000));
    assert!(matches!(grant.to_unlogged(), Some(Request::LeaseGrantUnlogged(_))));
}

fn changes() -> Vec<Request> {
    let mut fenced = FencedTransaction::new(Transaction::of([Step::put(binary_key(), value())]));
    (fenced.fence, fenced.counts) = (Some(7), vec![KeyCount::new(Span::prefix("jobs/"), 0)]);
    let mut grant = LeaseGrant::new(60_000);
    grant.lease = Some(LeaseId(26));
    let (mut add, mut remove) = (Secrets::new(), Secrets::new());
    add.add = Some("ab".repeat(32));
    remove.remove = Some(serde_json::from_str(r#""3bae79a30aecd09f""#).expect("an id"));
    let mut invite = AgentInvite::new(name("web"));
    (invite.name, invite.uses, invite.ttl_ms) = (Some(name("web1")), 1, 60_000);
    let mut prune = Prune::new();
    (prune.down_for_ms, prune.dry_run) = (3_600_000, true);
    let mut swap = Swap::new("node2".to_owned(), "node3".to_owned());
    swap.dry_run = true;
    let mut zone = LeaderZone::new();
    zone.zone = Some("a".to_owned());
    vec![
        Request::put(binary_key(), value()),
        Request::TransactFenced(fenced),
        Request::LeaseGrantUnlogged(grant),
        Request::LeaseKeepAliveUnlogged(NamedLease::new(LeaseId(26))),
        Request::Secrets(add),
        Request::Secrets(remove),
        Request::AgentInvite(invite),
        Request::AgentRevoke(AgentRevoke::new(name("web1"))),
        Request::MemberPrune(prune),
        Request::MemberSwap(swap),
        Request::LeaderZone(zone),
    ]
}

fn others() -> Vec<Request> {
    let span = || Span::Bytes { start: b"a\0".to_vec(), end: Some(b"b\xff".to_vec()) };
    let mut scan = Scan::new(span());
    scan.at_ms = Some(1_577_836_800_000);
    let mut watch = WatchRange::new(span());
    (watch.from, watch.continues) = (Some(2), true);
    let mut agents = AgentList::new();
    agents.start = Some(name("web1"));
    let mut init = Init::new();
    init.force = true;
    vec![
        Request::Scan(scan),
        Request::WatchRange(watch),
        Request::Agents(agents),
        Request::Secrets(Secrets::new()),
        Request::Init(init),
    ]
}

fn binary_key() -> Key {
    Key::from_bytes(b"a\0\xff").expect("a key")
}

/// A value that is long enough to be attached to a frame.
fn value() -> Value {
    Value::try_from(vec![0xff; 1_000]).expect("a value")
}

fn name(text: &str) -> NodeName {
    text.parse().expect("a name")
}
