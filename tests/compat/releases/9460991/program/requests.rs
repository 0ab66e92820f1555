//! Builds each struct of a request by a literal that names all its fields, so that a new field in any
//! of them stops this program from compiling.

use std::time::Duration;

use common::access::Right;
use common::identity::{InvitationId, LeaseId};
use common::key::Key;
use common::modes::{Mode, Resolver, Rule};
use common::ops::Id;
use common::ops::access::{Allow, Disallow, Inquiry};
use common::ops::acks::Acks;
use common::ops::admin::{
    Cancel, Explain, Inspect, ModeSet, OfMember, Purpose, Recent, Seats, Sync, TransferLeader,
    Watch,
};
use common::ops::backup::{Backup, BackupMore};
use common::ops::compare::{Compare, Conditions, Relation, Target};
use common::ops::condition::Condition;
use common::ops::fault::{Direction, Fault, FaultKind};
use common::ops::keys::{
    Compact, Conflicts, Delete, Diff, Element, Get, History, Incr, Moment, Put, Range, Read,
    Resolve, Selection,
};
use common::ops::locks::{
    Claimant, Leader, LeaseGrant, LeaseList, LeaseShow, Lock, NamedLease, Sharing, Unlock,
};
use common::ops::request::{Call, OnceId, Request, RequestTag};
use common::ops::trust::{Invite, RotateKey, Withdraw};
use common::ops::txn::Txn;
use common::value::Value;

pub fn all() -> Vec<Request> {
    [writes(), reads(), locks(), cluster(), access(), own()].concat()
}

pub fn call(request: Request) -> Call {
    Call { id: Some(Id::Unsigned(7)), timeout: None, tag: None, once: None, user: None, request }
}

pub fn tagged_put_has_the_released_line() {
    let tag = Some(RequestTag { client: "0".repeat(32), seq: 1 });
    let (timeout, once) = (Some(Duration::from_secs(5)), OnceId::new("only".into()));
    let line = Call { timeout, tag, once, ..call(put()) }.to_line();
    let expected = serde_json::json!({
        "id": 7, "op": "put", "key": "name", "value": "alice", "timeout_ms": 5000,
        "request": { "client": "0".repeat(32), "seq": 1 }, "once": "only",
    });
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&line).expect("JSON"), expected);
}

pub fn put() -> Request {
    Request::Put(Put {
        key: key(),
        value: value(),
        acks: Acks::Nodes(1),
        context: None,
        conditions: Conditions::default(),
        lease: None,
        ttl_ms: None,
        previous: false,
    })
}

pub fn get() -> Request {
    Request::Get(Get { key: key(), read: None, context: None, min_revision: None, at: None })
}

fn writes() -> Vec<Request> {
    let conditions = Conditions {
        if_absent: false,
        if_exists: false,
        if_revision: Some(2),
        if_value: None,
        fence: Some(3),
    };
    let element = Element { key: key(), value: value(), acks: Acks::All, context: None };
    let compare = Compare { key: key(), relation: Relation::Equal, target: Target::Value(value()) };
    vec![
        put(),
        Request::Delete(Delete {
            selection: Selection::Key(key()),
            acks: Acks::default(),
            context: None,
            conditions,
            previous: true,
        }),
        Request::Incr(Incr { key: key(), delta: -2, acks: Acks::Majority, context: None }),
        Request::Txn(Txn { compares: vec![compare], then: vec![put()], otherwise: vec![get()] }),
        Request::Add(element.clone()),
        Request::Remove(element),
        Request::Resolve(Resolve { key: key(), value: value(), context: None }),
        Request::Compact(Compact::To(2)),
    ]
}

fn reads() -> Vec<Request> {
    let (prefix, limit, read) = (|| "config/".to_owned(), Some(10), Some(Read::Linearizable));
    vec![
        get(),
        Request::List(Range {
            prefix: prefix(),
            start: None,
            end: None,
            limit,
            keys_only: true,
            count_only: false,
            read: None,
            context: None,
            min_revision: None,
            at: Some(Moment::Revision(2)),
            visible: Default::default(),
        }),
        Request::History(History { key: key(), from: Some(2), limit, read }),
        Request::Diff(Diff {
            from: 2,
            prefix: prefix(),
            to: Some(3),
            start: None,
            limit,
            read,
            visible: Default::default(),
        }),
        Request::Conflicts(Conflicts {
            prefix: prefix(),
            start: None,
            limit,
            context: None,
            visible: Default::default(),
        }),
        Request::Watch(Watch {
            selection: Selection::Prefix(prefix()),
            from: Some(2),
            previous: true,
            progress: Some(Duration::from_secs(1)),
        }),
        Request::Backup(Backup { read, no_history: true, since: None, cluster: None }),
        Request::BackupMore(BackupMore { full: true }),
    ]
}

fn locks() -> Vec<Request> {
    let lease = LeaseId(26);
    let lock =
        Lock { name: key(), lease, sharing: Sharing::Exclusive, value: value(), no_wait: true };
    vec![
        Request::LeaseGrant(LeaseGrant { ttl_ms: 60_000, lease: Some(lease) }),
        Request::LeaseRevoke(NamedLease { lease }),
        Request::LeaseKeepAlive(NamedLease { lease }),
        Request::LeaseShow(LeaseShow { lease, start: None }),
        Request::LeaseList(LeaseList { read: None, start: Some(lease) }),
        Request::Lock(lock.clone()),
        Request::Elect(lock),
        Request::Unlock(Unlock { name: key(), by: Claimant::Token(2) }),
        Request::Resign(Unlock { name: key(), by: Claimant::Lease(lease) }),
        Request::Leader(Leader { name: key(), after: Some(2), read: None }),
    ]
}

fn cluster() -> Vec<Request> {
    let member = || "node2".to_owned();
    let rule = Rule::new(Mode::Causal, Some(Resolver::Counter)).expect("a rule");
    vec![
        Request::ModeSet(ModeSet { prefix: "hits/".to_owned(), rule, dry_run: true }),
        Request::MemberRemove(OfMember { member: member(), dry_run: true }),
        Request::MemberPromote(OfMember { member: member(), dry_run: false }),
        Request::TransferLeader(TransferLeader { member: Some(member()) }),
        Request::MemberSeats(Seats { seats: Some(5) }),
        Request::MemberInvite(Invite {
            name: None,
            uses: 2,
            ttl_ms: 60_000,
            observer: true,
            verifier: Default::default(),
        }),
        Request::MemberWithdraw(Withdraw { invitation: InvitationId(1) }),
        Request::MemberRotateKey(RotateKey { member: Some(member()) }),
        Request::Invitations,
        Request::BackupDone,
        Request::UpgradeFinalize,
    ]
}

fn access() -> Vec<Request> {
    let who = || "deploy".to_owned();
    vec![
        Request::AccessAllow(Allow {
            who: who(),
            rights: vec![Right::Read],
            prefix: "config/".to_owned(),
            yes: true,
        }),
        Request::AccessRemove(Disallow { who: who(), rights: None, prefix: None, yes: true }),
        Request::AccessCheck(Inquiry {
            who: who(),
            right: Right::Write,
            key: "name".to_owned(),
            subject: None,
        }),
        Request::AccessList,
    ]
}

fn own() -> Vec<Request> {
    let fault = Fault {
        kind: FaultKind::Drop(0.5),
        peers: vec!["node2".to_owned()],
        direction: Direction::In,
    };
    vec![
        Request::Cancel(Cancel { target: Id::Unsigned(6) }),
        Request::Wait(Condition::Members(3)),
        Request::Explain(Explain { key: Some(key()), purpose: Some(Purpose::Write) }),
        Request::Sync(Sync { prefix: None, dry_run: true }),
        Request::Fault(Some(fault)),
        Request::Trace(Recent { last: Some(Duration::from_secs(1)), limit: Some(10) }),
        Request::Inspect(Inspect { member: None, keys: true, activity: false }),
        Request::Hello,
        Request::Status,
        Request::Metrics,
        Request::Members,
        Request::Modes,
        Request::Live,
        Request::Ready,
        Request::Health,
    ]
}

fn key() -> Key {
    Key::try_from("name").expect("a key")
}

fn value() -> Value {
    Value::try_from(b"alice".to_vec()).expect("a value")
}
