//! Sessions: clients that send what they have seen.

use distdb_protocol::ops::failure::ErrorCode;

use super::requests::*;
use super::*;
use crate::modes::causal::clients::write_checks::AWAITED_MAX;

/// L8: "put without context creates false siblings": 1,000 puts in a row through random nodes, by a
/// client that sends its context.
#[test]
fn a_session_makes_no_siblings_of_its_own_writes() {
    let mut cluster = CausalTestCluster::of(3);
    let mut seen = Context::default();
    for n in 0..1_000_u64 {
        let node = n * 7 % 3 + 1;
        let id =
            cluster.request(node, put("k", &n.to_string(), Acks::default(), Some(seen.clone())));
        cluster.settle();
        while cluster.reply(id).is_none() {
            cluster.live(1);
        }
        seen.merge(&cluster.context_of(id));
        assert_eq!(cluster.values(node, "k"), [n.to_string()]);
    }
}

/// X5: "read-your-writes on another node → waits or fails; never stale".
#[test]
fn a_read_waits_for_what_its_session_has_seen() {
    let mut cluster = CausalTestCluster::of(2);
    let id = cluster.put(1, "k", "v");
    let context = Some(cluster.context_of(id));
    let get = Request::Get(Get { context, ..Get::new(of("k")) });
    let read = cluster.request(2, get.clone());
    assert_eq!(cluster.reply(read), None);
    cluster.deliver(1, 2);
    let Some(Ok(Reply::Get(reply))) = cluster.reply(read) else { panic!("it is no get") };
    assert!(reply.found);
    cluster.isolate(2);
    let id = cluster.put(1, "k", "w");
    let context = Some(cluster.context_of(id));
    let get = Request::Get(Get { context, ..Get::new(of("k")) });
    let late = cluster.call(2, Call { timeout: Some(HEARTBEAT), ..Call::new(get) });
    cluster.pass(HEARTBEAT * 2);
    let reply = cluster.reply(late).and_then(|reply| reply.as_ref().err());
    assert_eq!(reply.map(|failure| failure.code), Some(ErrorCode::Behind));
}

/// A client has not seen what another one has just written at the same node.
#[test]
fn a_put_with_a_context_replaces_only_what_its_client_has_seen() {
    let mut cluster = CausalTestCluster::of(1);
    let first = cluster.put(1, "k", "seen");
    let seen = cluster.context_of(first);
    cluster.put(1, "k", "by another");
    let second = cluster.request(1, put("k", "mine", Acks::default(), Some(seen)));
    assert_eq!(cluster.values(1, "k"), ["by another", "mine"]);
    let seen = cluster.context_of(second);
    cluster.request(1, put("k", "mine again", Acks::default(), Some(seen)));
    assert_eq!(cluster.values(1, "k"), ["by another", "mine again"]);
}

/// The answer to a retry has the context of the write, not of later writes of the node. If it had
/// theirs but not the write's, the client would not see its own write. Found by the simulator.
#[test]
fn a_retry_is_told_of_its_own_write() {
    let mut cluster = CausalTestCluster::of(2);
    let seen = Some(Context::default());
    let request = put("k", "v", Acks::All, seen);
    cluster.request_tagged(1, request.clone(), 1);
    cluster.live(2);
    cluster.put(1, "later", "v");
    let retry = cluster.request_tagged(1, request, 1);
    assert_eq!(cluster.acks_of(retry), ["n1", "n2"], "who has the write, not the later one");
    let dot = |counter| distdb_protocol::clock::Dot { node: NodeId(1), counter };
    let context = cluster.context_of(retry);
    assert!(context.contains(dot(1)) && !context.contains(dot(2)));
}

/// A deletion of nothing does not have to wait.
#[test]
fn a_deletion_of_nothing_is_answered_at_once() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.put(1, "other", "v");
    cluster.live(2);
    for selection in [Selection::Key(of("k")), Selection::Prefix("k".to_owned())] {
        let id = cluster
            .request(1, Request::Delete(Delete { acks: Acks::All, ..Delete::new(selection) }));
        assert!(matches!(cluster.reply(id), Some(Ok(Reply::Delete(done))) if done.deleted == 0));
    }
}

/// X5: another client has replaced the version to delete, so the deletion writes nothing.
#[test]
fn a_session_does_not_read_what_it_has_deleted_too_late() {
    let key = || of("s/k");
    let add = || Request::Add(Element::new(key(), value("v")));
    let removals = [
        Request::delete(Selection::Key(key())),
        Request::delete(Selection::Prefix("s/".into())),
        Request::Remove(Element::new(key(), value("v"))),
    ];
    for mut removal in removals {
        let mut cluster = CausalTestCluster::of(2);
        let mut last = cluster.request(1, add());
        cluster.live(1);
        cluster.isolate(2);
        cluster.request(1, add());
        for _ in 0..2 {
            *removal.context_mut().expect("it has one") = Some(cluster.context_of(last));
            last = cluster.request(1, removal.clone());
            cluster.pass(HEARTBEAT);
            assert_eq!(cluster.values(1, "s/k"), ["v"], "the client has not seen this version");
        }
        let context = Some(cluster.context_of(last));
        let read = cluster.request(2, Request::Get(Get { context, ..Get::new(key()) }));
        assert_eq!(cluster.reply(read), None, "it waits for the replacement");
    }
}

/// A client that was told that a key does not exist must not find it at another node: the answer
/// counts as a read.
#[test]
fn who_finds_nothing_to_remove_has_seen_that_it_is_gone() {
    let seen = Some(Context::default());
    let delete =
        |selection| Request::Delete(Delete { context: seen.clone(), ..Delete::new(selection) });
    let key = || of("s/k");
    let removals = [
        delete(Selection::Key(key())),
        delete(Selection::Prefix("s/".into())),
        Request::Remove(Element { context: seen.clone(), ..Element::new(key(), value("v")) }),
    ];
    for removal in removals {
        let mut cluster = CausalTestCluster::of(2);
        cluster.request(1, Request::Add(Element::new(key(), value("v"))));
        cluster.live(1);
        cluster.isolate(2);
        cluster.request(1, Request::delete(Selection::Key(key())));
        let removed = cluster.request(1, removal);
        cluster.pass(HEARTBEAT);
        let context = Some(cluster.context_of(removed));
        let get = Request::Get(Get { context, ..Get::new(key()) });
        let read = cluster.request(2, get);
        assert_eq!(cluster.reply(read), None, "it waits for the deletion");
    }
}

/// Clients that wait for a node that is away do not block others that don't need it.
#[test]
fn a_write_that_needs_no_other_node_is_served_however_many_wait() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.isolate(2);
    let [.., last] =
        [(); AWAITED_MAX + 1].map(|()| cluster.request(1, put("k", "v", Acks::All, None)));
    assert!(
        matches!(cluster.reply(last), Some(Err(failure)) if failure.code == ErrorCode::Overloaded)
    );
    let served = cluster.put(1, "k", "v");
    assert!(matches!(cluster.reply(served), Some(Ok(_))));
}

/// Counters with increments of several nodes are not conflicts, and do not hide any.
#[test]
fn a_conflict_is_counted_and_listed_behind_10_000_counters() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.isolate(2);
    cluster.put(1, "z", "1");
    cluster.put(2, "z", "2");
    cluster.connect_all();
    cluster.live(2);
    let node = cluster.nodes.get_mut(&1).expect("it is there");
    let versions = node.store.get(&of("z")).to_vec();
    for n in 0..=10_000 {
        node.store.load(of(&format!("n/{n}")), versions.clone());
    }
    assert_eq!(node.status().conflicts, 1);
    let id = cluster.request(
        1,
        Request::Conflicts(Conflicts {
            visible: distdb_protocol::access::Visible::default(),
            prefix: String::new(),
            start: None,
            limit: None,
            context: None,
        }),
    );
    let Some(Ok(Reply::Conflicts(reply))) = cluster.reply(id) else { panic!("it is no page") };
    assert!(reply.items.len() == 1 && !reply.more);
}

/// After a restore, no node can have what the session has seen.
#[test]
fn a_session_that_is_ahead_of_the_only_node_is_refused_at_once() {
    let mut cluster = CausalTestCluster::of(1);
    let context = Some("0000000000000001:7".parse().expect("a context"));
    let read = Some(Read::Seen);
    let get = Request::Get(Get { read, context, ..Get::new(of("k")) });
    let id = cluster.request(1, get);
    let refused = cluster.reply(id).and_then(|reply| reply.as_ref().err());
    assert_eq!(refused.map(|failure| failure.code), Some(ErrorCode::BadRequest));
}
