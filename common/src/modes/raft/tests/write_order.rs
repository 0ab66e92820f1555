//! The order of writes: those of a connection take effect as its client has sent them, even if
//! leaders change.

use rand_chacha::rand_core::{Rng, SeedableRng};

use super::*;

fn value(cluster: &Cluster, node: u64) -> Vec<u8> {
    let item = cluster.node(node).state().store.get(&key());
    item.expect("it was put").value().as_bytes().to_vec()
}

/// A leader returns a write, while the next writes are already sent to another leader. The returned
/// one must still come first.
#[test]
fn a_write_that_comes_back_from_a_former_leader_stays_before_those_behind_it() {
    let mut cluster = Cluster::led(3);
    cluster.put(3, "first", None);
    let asked = cluster.take(3, 1);
    cluster.elect(2);
    cluster.put(3, "second", None);
    cluster.settle();
    for message in asked {
        cluster.receive(3, 1, message);
    }
    cluster.settle();
    cluster.beat(2);
    assert_eq!(cluster.node(3).state().revision, 3);
    assert_eq!(value(&cluster, 3), b"second");
}

/// A leader that gave up a transfer had refused a write, and then accepted the next one.
#[test]
fn writes_keep_their_order_where_a_leader_hands_over_in_vain() {
    let mut cluster = Cluster::led(3);
    cluster.put(3, "first", None);
    cluster.put(3, "second", None);
    let mut asked = cluster.take(3, 1);
    cluster.request(
        1,
        Request::TransferLeader(TransferLeader { member: Some("n2".to_owned()) }),
        None,
    );
    cluster.receive(3, 1, asked.remove(0));
    cluster.take(1, 2);
    let is_leaving = |cluster: &Cluster| cluster.raft(1).is_transferring();
    assert!(is_leaving(&cluster));
    while is_leaving(&cluster) {
        cluster.beat_among(1, &[1, 3]);
    }
    cluster.receive(3, 1, asked.remove(0));
    cluster.settle();
    cluster.beat(1);
    assert_eq!(cluster.node(3).state().revision, 3);
    assert_eq!(value(&cluster, 3), b"second");
}

/// A former leader hears of a new one, but of no further writes. What only it has proposed will
/// never be applied, so its client need not wait.
#[test]
fn a_proposal_of_a_former_leader_is_proposed_again_as_soon_as_the_next_one_leads() {
    let mut cluster = Cluster::led(3);
    let puts = ["a", "b", "c", "d"].map(|value| cluster.put(1, value, None));
    cluster.pool.clear();
    cluster.elect_among(2, &[2, 3]);
    cluster.beat(2);
    cluster.beat(2);
    let is_put = |put: &RequestId| matches!(cluster.answer(*put), Some(Answer::Reply(_, Ok(_))));
    assert!(puts.iter().all(is_put), "{:?}", cluster.answers);
    assert_eq!(value(&cluster, 1), b"d");
}

/// Clients at all nodes write without waiting for answers, while leaders hand over or fail, and
/// links break.
#[test]
fn writes_keep_their_order_whatever_becomes_of_leaders_and_links() {
    let seeds = crate::test_sampling::seeds(300);
    let applied: usize = seeds.iter().map(|seed| PipelinedTestWriters::new(*seed).run()).sum();
    assert!(applied > seeds.len() * 50, "{applied} writes say too little");
}

/// A connection to each of three nodes. Each write has its own key, which contains its position.
struct PipelinedTestWriters {
    cluster: Cluster,
    dice: ChaCha8Rng,
    seed: u64,
}

impl PipelinedTestWriters {
    fn new(seed: u64) -> Self {
        Self { cluster: Cluster::led(3), dice: ChaCha8Rng::seed_from_u64(seed), seed }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.dice.next_u64() % bound
    }

    /// Returns how many writes were applied.
    fn run(mut self) -> usize {
        for _ in 0..1_000 {
            let node = 1 + self.below(3);
            match self.below(200) {
                0..40 => self.write(node),
                40 => self.hand_over(node),
                41..43 => self.cluster.tick(node),
                43 => self.break_link(node, node % 3 + 1),
                _ => self.deliver(),
            }
        }
        let leader = self.heal();
        for _ in 0..3 {
            self.cluster.beat(leader);
        }
        self.judge()
    }

    /// Delivers all messages until there is a leader.
    fn heal(&mut self) -> u64 {
        loop {
            self.cluster.settle();
            let nodes = self.cluster.nodes.iter();
            if let Some((leader, _)) = nodes.clone().find(|(_, node)| node.raft().leads()) {
                return *leader;
            }
            let next = nodes.min_by_key(|(_, node)| node.deadline()).map(|(node, _)| *node);
            self.cluster.tick(next.expect("there are three"));
        }
    }

    fn write(&mut self, node: u64) {
        let number = self.cluster.requests + 1;
        let key = Key::try_from(format!("{node}/{number:04}").as_str()).expect("a key");
        let value = Value::try_from(Vec::new()).expect("short");
        let is_tagged = self.below(3) == 0;
        self.cluster.request(node, Request::put(key, value), is_tagged.then_some(number));
    }

    fn hand_over(&mut self, node: u64) {
        self.cluster.request(node, Request::TransferLeader(TransferLeader::new()), None);
    }

    /// Delivers messages. Those between two nodes keep their order.
    fn deliver(&mut self) {
        let pool = &self.cluster.pool;
        if pool.is_empty() {
            return;
        }
        let at = usize::try_from(self.dice.next_u64() % pool.len() as u64).expect("it is short");
        let (from, to, _) = pool[at];
        let is_its = |(f, t, _): &(u64, u64, Message)| (*f, *t) == (from, to);
        let first = pool.iter().position(is_its).expect("there is one");
        let (from, to, message) = self.cluster.pool.remove(first);
        self.cluster.receive(from, to, message);
    }

    fn break_link(&mut self, a: u64, b: u64) {
        for (node, peer) in [(a, b), (b, a)] {
            self.cluster.take(node, peer);
            self.cluster.step(node, Input::PeerDown(NodeId(peer)));
            self.cluster.take(node, peer);
        }
        self.cluster.connect(a, b);
        self.cluster.connect(b, a);
    }

    fn judge(&self) -> usize {
        let state = self.cluster.node(1).state();
        let puts = state.store.iter().map(|(key, item)| (key.as_str(), item.mod_revision));
        let puts: Vec<_> = puts.collect();
        for pair in puts.windows(2) {
            let (first, at) = pair[0];
            let (second, then) = pair[1];
            let is_one_connection = first.as_bytes()[0] == second.as_bytes()[0];
            assert!(!is_one_connection || at < then, "seed {}: {second} before {first}", self.seed);
        }
        puts.len()
    }
}
