//! Uses what the blocking client has gained, and sends it requests of `distdb-protocol`.

use std::time::Duration;

use distdb_client::{Client, Config, Error, Leader, Lock, Op, Txn};
use distdb_protocol::key::Key;
use distdb_protocol::ops::agents::AgentList;
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::locks::{LeaseGrant, NamedLease};
use distdb_protocol::ops::placement::LeaderZone;
use distdb_protocol::ops::request::op;
use distdb_protocol::ops::scan::Scan;
use distdb_protocol::ops::span::Span;
use distdb_protocol::value::Value;

const MINUTE: Duration = Duration::from_secs(60);

pub fn run() -> Result<(), Error> {
    let client = Client::connect(Config::from_env()?.timeout(MINUTE))?;
    binary_key_with_unlogged_lease(&client)?;
    assert!(client.call::<op::Agents>(AgentList::new())?.agents.is_empty());
    assert_eq!(client.call::<op::LeaderZone>(LeaderZone::new())?.zone, None);
    election(&client)
}

fn binary_key_with_unlogged_lease(client: &Client) -> Result<(), Error> {
    let lease = client.call::<op::LeaseGrantUnlogged>(LeaseGrant::new(600_000))?.lease;
    let key = Key::from_bytes(b"files/\0\xff").expect("a key");
    let mut put = Put::new(key.clone(), Value::try_from(b"v".to_vec()).expect("a value"));
    put.lease = Some(lease);
    client.call::<op::Put>(put)?;
    client.call::<op::LeaseKeepAliveUnlogged>(NamedLease::new(lease))?;
    let scan = || client.call::<op::Scan>(Scan::new(Span::bytes(b"files/", None, None)));
    assert!(matches!(scan()?.items.as_slice(), [only] if only.key == key));
    assert_eq!(client.list("files/")?.count(), 0);
    client.call::<op::LeaseRevoke>(NamedLease::new(lease))?;
    assert!(scan()?.items.is_empty());
    Ok(())
}

fn election(client: &Client) -> Result<(), Error> {
    let mut observer = client.observe("primary")?;
    assert_eq!(observer.next_within(MINUTE).expect("the current leader")?, None);
    let first = client.lock(Lock::election("primary", "web1").ttl(MINUTE))?;
    let leader: Leader = observer.next().expect("a change")?.expect("a leader");
    assert_eq!((leader.text(), leader.token), (Some("web1"), first.token()));

    let fenced = || Txn::new().fence(leader.token).then(Op::incr("fenced", 1));
    assert!(client.txn(fenced())?.succeeded);
    first.unlock()?;
    let second = client.lock(Lock::election("primary", "web2").ttl(MINUTE))?;
    client.txn(fenced()).expect_err("the token is outdated");
    let entry = client.get("fenced")?.expect("it exists");
    assert!(entry.text() == Some("1") && !entry.conflict && entry.siblings.is_empty());
    second.unlock()
}
