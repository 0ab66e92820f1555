//! Leases of both kinds under partitions, restarts, and lost and late messages. Unlike the
//! simulator's clients, these rely on the whole TTL, since all nodes have the same clock.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const SHORT: Duration = Duration::from_secs(2);

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]

    #[test]
    fn no_lease_ends_early_and_all_end_at_last(seed in any::<u64>().no_shrink()) {
        let mut run = LeaseSimulation::new(seed);
        for _ in 0..1_000 {
            run.act();
            run.deliver();
            run.judge();
        }
        // Requests may wait for five seconds.
        run.cluster.pass(SECOND * 8 + SHORT);
        prop_assert!(run.cluster.nodes.values().all(|node| node.state().leases.is_empty()));
    }
}

struct LeaseSimulation {
    cluster: Cluster,
    rng: ChaCha8Rng,
    /// A bit for each node: its side of the partition.
    sides: u64,
    leases: u64,
    sent: BTreeMap<RequestId, Time>,
    promised: BTreeMap<LeaseId, Time>,
    /// The highest index that any node has applied.
    applied: u64,
}

impl LeaseSimulation {
    fn new(seed: u64) -> Self {
        let cluster = Cluster::led(if seed.is_multiple_of(3) { 5 } else { 3 });
        Self {
            cluster,
            rng: ChaCha8Rng::seed_from_u64(seed),
            sides: 0,
            leases: 0,
            sent: BTreeMap::new(),
            promised: BTreeMap::new(),
            applied: 0,
        }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.rng.next_u64() % limit
    }

    fn act(&mut self) {
        let count = self.cluster.nodes.len() as u64;
        self.cluster.now = self.cluster.now + HEARTBEAT / 4;
        for node in 1..=count {
            self.cluster.live(node);
        }
        let node = 1 + self.below(count);
        let recent = self.below(6);
        let request = match self.below(200) {
            0 => return self.cluster.restart(node),
            1..3 => return self.sides = self.rng.next_u64(),
            3..5 => return self.sides = 0,
            5..9 => Request::TransferLeader(TransferLeader::new()),
            kind @ 9..15 => {
                self.leases += 1;
                let lease = LeaseId(self.leases);
                if kind == 9 { grant_of(Some(lease), SHORT) } else { grant(lease, SHORT) }
            }
            15..45 => renewal(LeaseId(self.leases.saturating_sub(recent))),
            _ => return,
        };
        self.sent.insert(self.cluster.request_kv(node, request, None), self.cluster.now);
    }

    fn deliver(&mut self) {
        let mut late = Vec::new();
        while !self.cluster.pool.is_empty() {
            let (from, to, message) = self.cluster.pool.remove(0);
            let is_poll = matches!(message, Message::LeasePoll(_) | Message::LeasePolled { .. });
            let is_cut = ((self.sides >> from) ^ (self.sides >> to)) & 1 == 1;
            match self.below(if is_poll { 4 } else { 50 }) {
                0 => {}
                draw if is_poll && (is_cut || draw == 1) => late.push((from, to, message)),
                _ if is_cut => {}
                _ => self.cluster.receive(from, to, message),
            }
        }
        self.cluster.pool = late;
    }

    fn judge(&mut self) {
        for (id, answer) in self.cluster.answers.drain(..) {
            if let Answer::Reply(_, Ok(Reply::Lease(lease))) = answer {
                let until = self.promised.entry(lease.lease).or_default();
                *until = (self.sent[&id] + SHORT).max(*until);
            }
        }
        self.promised.retain(|_, until| *until > self.cluster.now + Duration::from_millis(1));
        let applied = |node: &RaftMode| node.raft().applied_index();
        self.applied = self.cluster.nodes.values().map(applied).fold(self.applied, u64::max);
        for node in self.cluster.nodes.values().filter(|node| applied(node) == self.applied) {
            let ended =
                self.promised.iter().find(|(id, _)| node.state().leases.get(**id).is_none());
            assert_eq!(ended, None, "it has ended at {:?}", self.cluster.now);
        }
    }
}
