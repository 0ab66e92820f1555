//! One prober, with peers that are played by hand. Whole clusters run in
//! `tests/src/sim/large_cluster.rs`.

use distdb_protocol::modes::Mode;

use super::*;
use crate::config::{Keeping, Seating};

const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(1);

/// Node 0, and peers that answer after `round_trip`, unless they are `hung`.
struct ProberFixture {
    prober: Prober,
    now: Time,
    hung: BTreeSet<u64>,
    round_trip: Duration,
    answers: VecDeque<(Time, NodeId, u64)>,
    sent: Vec<(Time, OutgoingProbe)>,
    lost: Vec<(Time, NodeId)>,
}

#[test]
fn the_number_of_probes_does_not_depend_on_the_peers_and_each_gets_its_turn() {
    for peers in [4, 50] {
        let mut rig = ProberFixture::of(peers, Duration::ZERO);
        rig.pass(TIMEOUT * 30);
        let probed: BTreeSet<_> = rig.sent.iter().map(|(_, outgoing)| outgoing.to).collect();
        assert_eq!((rig.sent.len(), probed.len() as u64, rig.lost.len()), (100, peers, 0));
    }
}

#[test]
fn an_idle_node_sleeps_from_one_turn_to_the_next() {
    let mut rig = ProberFixture::of(4, Duration::ZERO);
    rig.pass(INTERVAL / 10);
    assert_eq!(rig.prober.deadline(), rig.now.next_beat(INTERVAL * TURN_INTERVALS));
}

/// This is how a follower notices a hung leader, so it decides the time of a failover.
#[test]
fn a_steady_peer_is_given_up_one_timeout_after_its_last_message() {
    let mut rig = ProberFixture::of(50, Duration::ZERO);
    for _ in 0..10 {
        rig.pass(INTERVAL);
        rig.prober.hear(rig.now, NodeId(30), InboundPeerTrafficKind::Answered);
    }
    let last = rig.now;
    rig.hung.insert(30);
    rig.pass(TIMEOUT * 2);
    assert_eq!(rig.lost, [(last + TIMEOUT + INTERVAL, NodeId(30))]);
}

#[test]
fn a_hung_successor_is_found_long_before_its_turn() {
    let mut rig = ProberFixture::of(200, Duration::ZERO);
    rig.hung.insert(1);
    rig.pass(TIMEOUT * 5 / 2);
    assert_eq!(rig.lost.iter().map(|(_, peer)| peer.0).collect::<Vec<_>>(), [1]);
}

#[test]
fn a_hung_group_is_found_almost_as_soon_as_its_first_member() {
    let mut rig = ProberFixture::of(200, Duration::ZERO);
    rig.hung.extend(1..=30);
    rig.pass(TIMEOUT * 3);
    assert_eq!(rig.lost.len(), 30);
}

#[test]
fn one_accuser_asks_only_helpers_and_a_second_one_tells_all() {
    let mut rig = ProberFixture::of(50, Duration::ZERO);
    rig.hung.insert(30);
    rig.prober.check(rig.now, NodeId(30));
    rig.pass(INTERVAL * 3);
    assert_eq!(rig.rumors_sent(|rumor| matches!(rumor, Rumor::Overdue { .. })), HELPERS_MAX);
    assert_eq!(rig.rumors_sent(|rumor| matches!(rumor, Rumor::Silent(_))), 0);
    rig.rumor(Rumor::Overdue { node: NodeId(30), silent_ms: 300 });
    rig.pass(INTERVAL);
    assert_eq!(rig.rumors_sent(|rumor| *rumor == Rumor::MissedBy(NodeId(2))), 1);
    assert_eq!(rig.rumors_sent(|rumor| *rumor == Rumor::Silent(NodeId(30))), 49);
}

#[test]
fn a_rumor_closes_only_the_link_of_a_peer_that_does_not_answer() {
    let mut rig = ProberFixture::of(200, Duration::ZERO);
    rig.hung.insert(150);
    rig.rumor(Rumor::Silent(NodeId(150)));
    rig.rumor(Rumor::Silent(NodeId(151)));
    rig.rumor(Rumor::Overdue { node: NodeId(152), silent_ms: u64::MAX });
    rig.pass(TIMEOUT + INTERVAL);
    assert_eq!(rig.lost.iter().map(|(_, peer)| peer.0).collect::<Vec<_>>(), [150]);
}

/// The extra probe shows the peer that its link works in one direction only.
#[test]
fn a_peer_that_misses_this_node_is_probed_out_of_turn() {
    let mut rig = ProberFixture::of(200, Duration::ZERO);
    rig.rumor(Rumor::MissedBy(NodeId(150)));
    rig.pass(INTERVAL);
    assert_eq!(rig.sent.iter().filter(|(_, outgoing)| outgoing.to == NodeId(150)).count(), 1);
}

/// L13: the time in which a node was paused does not count as its peers' silence.
#[test]
fn a_node_that_was_paused_gives_nobody_up() {
    let mut rig = ProberFixture::of(4, INTERVAL);
    rig.prober.check_all(rig.now);
    rig.send();
    rig.now = rig.now + TIMEOUT * 10;
    assert_eq!(rig.prober.on_round(rig.now, |_| false), []);
    rig.pass(TIMEOUT * 2);
    assert_eq!((rig.lost.len(), rig.rumors_sent(|_| true)), (0, 0));
}

#[test]
fn a_long_round_trip_is_no_reason_for_suspicion() {
    let mut rig = ProberFixture::of(4, INTERVAL * 7);
    rig.pass(TIMEOUT * 10);
    assert_eq!((rig.lost.len(), rig.rumors_sent(|_| true)), (0, 0));
}

#[test]
fn a_node_that_is_cut_off_soon_gives_up_all() {
    let mut rig = ProberFixture::of(255, Duration::ZERO);
    rig.hung.extend(1..=255);
    rig.pass(TIMEOUT * 4);
    assert_eq!(rig.lost.len(), 255);
}

#[test]
fn a_peer_whose_probes_may_wait_behind_its_data_gets_signs_of_life() {
    let mut rig = ProberFixture::of(200, Duration::ZERO);
    for _ in 0..10 {
        rig.prober.hear(rig.now, NodeId(150), InboundPeerTrafficKind::Bulk);
        rig.pass(INTERVAL);
    }
    assert_eq!(rig.sent.iter().filter(|(_, outgoing)| outgoing.to == NodeId(150)).count(), 10);
}

impl ProberFixture {
    /// After the probes of the start.
    fn of(peers: u64, round_trip: Duration) -> Self {
        let config = Config {
            node: NodeId(0),
            key: Default::default(),
            name: "a".parse().expect("a name"),
            address: "a:7101".to_owned(),
            heartbeat_interval: INTERVAL,
            election_timeout: TIMEOUT,
            mode: Mode::Raft,
            seating: Seating::ALL,
            snapshot_every: 1,
            log_kept_bytes: 0,
            causal_log_bytes: 0,
            keeping: Keeping::default(),
            seed: 1,
            is_traced: false,
            policy: Default::default(),
        };
        let now = Time::default();
        let prober = Prober::new(now, &config);
        let mut rig = Self {
            prober,
            now,
            hung: BTreeSet::new(),
            round_trip,
            answers: Default::default(),
            sent: Vec::new(),
            lost: Vec::new(),
        };
        for peer in 1..=peers {
            rig.prober.on_peer_up(
                now,
                NodeId(peer),
                PeerTiming { interval: INTERVAL, silence_max: TIMEOUT },
            );
        }
        rig.pass(INTERVAL * 18);
        rig.sent.clear();
        rig
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            self.send();
            let answer = self.answers.front().map(|(at, ..)| *at);
            let next = answer.into_iter().fold(self.prober.deadline(), Time::min);
            self.now = self.now.max(next.min(end));
            if next > end {
                return;
            }
            if answer == Some(next) {
                let (_, from, answers) = self.answers.pop_front().expect("it was just seen");
                self.receive(from, &Probe { answers, ..Probe::default() });
            } else {
                let lost = self.prober.on_round(self.now, |_| false);
                self.lost.extend(lost.into_iter().map(|peer| (self.now, peer)));
            }
        }
    }

    fn send(&mut self) {
        for outgoing in self.prober.take_outgoing(self.now) {
            if outgoing.probe.number > 0 && !self.hung.contains(&outgoing.to.0) {
                self.answers.push_back((
                    self.now + self.round_trip,
                    outgoing.to,
                    outgoing.probe.number,
                ));
            }
            self.sent.push((self.now, outgoing));
        }
    }

    fn receive(&mut self, from: NodeId, probe: &Probe) {
        self.prober.hear(self.now, from, InboundPeerTrafficKind::Control);
        self.prober.on_probe(self.now, from, probe);
    }

    fn rumor(&mut self, rumor: Rumor) {
        self.receive(NodeId(2), &Probe { rumors: vec![rumor], ..Probe::default() });
    }

    /// The number of peers that were sent such a rumor.
    fn rumors_sent(&self, is_wanted: impl Fn(&Rumor) -> bool) -> usize {
        let rumors_sent =
            self.sent.iter().filter(|(_, outgoing)| outgoing.probe.rumors.iter().any(&is_wanted));
        rumors_sent.map(|(_, outgoing)| outgoing.to).collect::<BTreeSet<_>>().len()
    }
}
