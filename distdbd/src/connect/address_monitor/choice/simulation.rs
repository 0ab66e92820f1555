//! Runs the choice of addresses on random networks: two sites, links that flap, floating and
//! temporary addresses, and members that join, leave, are down or don't dial back.
//!
//! Besides the [property](super), the simulation checks each switch:
//!
//! - An address that all members reach is left only for a better one, while all members are up.
//! - A lost address is kept for its grace time.
//! - Returns become rarer if the network keeps flapping.

#![expect(clippy::print_stdout, reason = "a failed test shows its seed")]

use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use distdb_protocol::time::Time;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::connect::address_monitor::choice::{
    AddressChooser, AddressFacts, AddressStep, AddressTest, GRACE_TIME, RETURN_TEST_PAUSE,
    RETURN_WAIT_MAX, RETURN_WAIT_MIN,
};
use crate::connect::address_monitor::ranking::{LocalNetwork, RankedAddress};
use crate::join::own_address::Ipv6Interface;

const ROUND: Duration = Duration::from_secs(2);

// The ids of the two simulated networks. The private network connects the two simulated sites only
// while the VPN is up.
const PRIVATE: u16 = 1;
const PUBLIC: u16 = 2;

const FLOATING_HOST: u16 = 99;
/// A simulated address is a temporary IPv6 address if its last segment is at least this number.
const TEMPORARY_HOST: u16 = 1_000;

struct SimulatedMember {
    site: usize,
    addresses: Vec<SocketAddr>,
    advertised: SocketAddr,
    seeds: Vec<SocketAddr>,
    chooser: AddressChooser,
    is_member: bool,
    is_up: bool,
    lost_since: Option<Time>,
    returns: u32,
}

struct SimulatedNetwork {
    rng: StdRng,
    now: Time,
    members: Vec<SimulatedMember>,
    is_vpn_up: bool,
    /// Pairs of a member's index and a private address that this member can't dial.
    blocked: BTreeSet<(usize, SocketAddr)>,
    last_temporary: u16,
}

#[test]
fn each_member_settles_at_the_best_address_that_all_reach() {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = number("FIRST_SEED").unwrap_or(1);
    let plays_all = std::env::var("TEST_PART").is_ok_and(|part| part == "all");
    let count = number("TEST_SEEDS").unwrap_or(if plays_all { 10_000 } else { 500 });
    for seed in first..first + count {
        println!("FIRST_SEED={seed} TEST_SEEDS=1");
        let mut network = SimulatedNetwork::new(seed);
        let chance = *[0.02, 0.1, 0.4].choose(&mut network.rng).expect("there are some");
        for _ in 0..network.rng.random_range(1..150) {
            network.play_round(chance);
        }
        network.settle();
    }
}

#[test]
fn a_private_network_that_keeps_flapping_causes_ever_fewer_moves() {
    let mut network = SimulatedNetwork::new(1);
    for (at, member) in network.members.iter_mut().enumerate() {
        member.site = at % 2;
        member.is_member = true;
        member.seeds = vec![address(PRIVATE, 0)];
    }
    for round in 0..900 {
        network.is_vpn_up = round % 30 < 25;
        network.play_round(0.0);
    }
    let returns: Vec<_> = network.members.iter().map(|member| member.returns).collect();
    assert!(returns.iter().all(|count| (1..=4).contains(count)), "{returns:?}");
}

#[test]
fn members_without_seeds_return_to_the_addresses_that_they_have_left() {
    let mut network = SimulatedNetwork::new(1);
    for (at, member) in (0..).zip(&mut network.members) {
        member.site = usize::from(at % 2);
        member.is_member = true;
        member.seeds.clear();
        member.advertised = address(PRIVATE, at);
    }
    for (is_vpn_up, expected) in [(true, PRIVATE), (false, PUBLIC), (true, PRIVATE)] {
        network.is_vpn_up = is_vpn_up;
        for _ in 0..20 {
            network.play_round(0.0);
        }
        assert!(network.members.iter().all(|member| network_of(member.advertised) == expected));
    }
}

fn address(network: u16, host: u16) -> SocketAddr {
    SocketAddr::new(Ipv6Addr::new(0x2001, 0xdb8, network, 0, 0, 0, 0, host).into(), 7101)
}

fn interface(address: SocketAddr) -> Ipv6Interface {
    let SocketAddr::V6(address) = address else { unreachable!("the networks use IPv6") };
    let is_temporary = address.ip().segments()[7] >= TEMPORARY_HOST;
    Ipv6Interface {
        address: *address.ip(),
        index: 1,
        prefix_length: 64,
        is_temporary,
        is_deprecated: false,
    }
}

fn network_of(address: SocketAddr) -> u16 {
    interface(address).address.segments()[2]
}

impl SimulatedNetwork {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let count = rng.random_range(2..7_u16);
        let mut seeds: Vec<_> =
            (0..rng.random_range(1..=count)).map(|host| address(PRIVATE, host)).collect();
        seeds.extend(rng.random_bool(0.2).then(|| address(PUBLIC, 0)));
        seeds.extend(rng.random_bool(0.2).then(|| address(PRIVATE, FLOATING_HOST)));
        let members = (0..count).map(|host| {
            let addresses = vec![address(PRIVATE, host), address(PUBLIC, host)];
            let has_seeds = host > 0 || rng.random_bool(0.8);
            SimulatedMember {
                site: usize::from(host > 0 && rng.random_bool(0.3)),
                advertised: *addresses.choose(&mut rng).expect("there are some"),
                addresses,
                seeds: if has_seeds { seeds.clone() } else { Vec::new() },
                chooser: AddressChooser::default(),
                is_member: host < 2 || rng.random_bool(0.7),
                is_up: true,
                lost_since: None,
                returns: 0,
            }
        });
        let members = members.collect();
        let is_vpn_up = rng.random_bool(0.5);
        let blocked = BTreeSet::new();
        Self {
            rng,
            now: Time::default(),
            members,
            is_vpn_up,
            blocked,
            last_temporary: TEMPORARY_HOST,
        }
    }

    fn change(&mut self) {
        let at = self.rng.random_range(..self.members.len());
        let other = self.rng.random_range(..self.members.len());
        let private = address(PRIVATE, u16::try_from(at).expect("there are few"));
        let member = &mut self.members[at];
        match self.rng.random_range(0..9) {
            0 | 1 => self.is_vpn_up ^= true,
            2 if self.blocked.remove(&(other, private)) => {}
            2 => drop(self.blocked.insert((other, private))),
            3 if member.addresses.contains(&private) => {
                member.addresses.retain(|own| *own != private);
            }
            3 => member.addresses.insert(0, private),
            4 => {
                let floating = address(PRIVATE, FLOATING_HOST);
                for member in &mut self.members {
                    member.addresses.retain(|own| *own != floating);
                }
                self.members[at].addresses.push(floating);
            }
            5 => {
                self.last_temporary += 1;
                let network = *[PRIVATE, PUBLIC].choose(&mut self.rng).expect("there are some");
                member.addresses.retain(|own| !interface(*own).is_temporary);
                member.addresses.insert(0, address(network, self.last_temporary));
            }
            6 => member.is_up ^= true,
            _ => member.is_member ^= at >= 2,
        }
    }

    fn peers(&self, at: usize) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(move |peer| *peer != at && self.members[*peer].is_member)
    }

    fn reaches(&self, from: usize, to: usize, address: SocketAddr) -> bool {
        let has_private =
            self.members[from].addresses.iter().any(|own| network_of(*own) == PRIVATE);
        let is_near = self.is_vpn_up || self.members[from].site == self.members[to].site;
        let has_route = network_of(address) == PUBLIC || has_private && is_near;
        has_route
            && self.members[to].addresses.contains(&address)
            && !self.blocked.contains(&(from, address))
    }

    fn test(&self, at: usize, address: SocketAddr) -> AddressTest {
        let mut test = AddressTest::default();
        for peer in self.peers(at).filter(|peer| self.members[*peer].is_up) {
            if self.reaches(peer, at, address) {
                test.reached += 1;
                test.members_reached += 1;
            } else {
                test.failed += 1;
            }
        }
        test
    }

    /// Returns what the simulated member `at` knows about its own addresses and routes. It reaches
    /// a target from its first address in the target's network, or else from its public address.
    fn local_network(&self, at: usize) -> LocalNetwork {
        let member = &self.members[at];
        let mut targets = member.seeds.clone();
        if targets.is_empty() {
            targets.extend(self.peers(at).map(|peer| self.members[peer].advertised));
        }
        let in_network = |network| member.addresses.iter().find(|own| network_of(**own) == network);
        let source = |target: &SocketAddr| {
            let own = member.addresses.iter().find(|own| *own == target);
            own.or(in_network(network_of(*target))).or(in_network(PUBLIC)).copied()
        };
        let abandoned = member.chooser.abandoned_address().filter(|_| member.seeds.is_empty());
        let listed = member.seeds.iter().copied().chain(abandoned);
        LocalNetwork {
            listed: listed.filter(|seed| member.addresses.contains(seed)).collect(),
            routed: targets.iter().filter_map(source).collect(),
            ipv6: member.addresses.iter().copied().map(interface).collect(),
        }
    }

    fn facts(&mut self, at: usize) -> AddressFacts {
        let local = self.local_network(at);
        let member = &self.members[at];
        let current = member.advertised;
        let ranked = |own: &SocketAddr| RankedAddress { address: *own, rank: local.rank(own.ip()) };
        let mut others: Vec<_> =
            member.addresses.iter().filter(|own| **own != current).map(ranked).collect();
        others.shuffle(&mut self.rng);
        let is_linked = |peer: &usize| {
            let theirs = self.members[*peer].advertised;
            let can_dial = self.reaches(*peer, at, current) || self.reaches(at, *peer, theirs);
            self.members[*peer].is_up && can_dial
        };
        AddressFacts {
            current: Some(current),
            rank: local.rank(current.ip()),
            is_lost: !member.addresses.contains(&current),
            others,
            sources: local.routed.clone(),
            has_seeds: !member.seeds.is_empty(),
            members: self.peers(at).count(),
            linked: self.peers(at).filter(is_linked).count(),
            check: self.test(at, current),
            ..AddressFacts::default()
        }
    }

    /// Lets each running member check its advertised address once. `chance` is the probability of a
    /// random network change before this round. During the round, a change precedes each address
    /// test with probability `chance / 4`.
    fn play_round(&mut self, chance: f64) {
        self.now = self.now + ROUND;
        if self.rng.random_bool(chance) {
            self.change();
        }
        for at in 0..self.members.len() {
            if self.members[at].is_member && self.members[at].is_up {
                self.choose(at, chance / 4.0);
            }
        }
    }

    fn choose(&mut self, at: usize, chance: f64) {
        let mut facts = self.facts(at);
        let current = self.members[at].advertised;
        let step = loop {
            let step = self.members[at].chooser.next_step(self.now, &facts);
            if !matches!(step, AddressStep::Test(_) | AddressStep::Recheck) {
                break step;
            }
            if self.rng.random_bool(chance) {
                self.change();
            }
            if let AddressStep::Test(address) = step {
                facts.tests.push((address, self.test(at, address)));
            } else {
                facts.recheck = Some(self.test(at, current));
            }
            facts.is_lost = !self.members[at].addresses.contains(&current);
        };
        self.check_step(at, &facts, step);
        let member = &mut self.members[at];
        member.chooser.end_round(self.now, &facts, step);
        member.lost_since = facts.is_lost.then(|| member.lost_since.unwrap_or(self.now));
        if let AddressStep::Leave(address) | AddressStep::Return(address) = step {
            member.advertised = address;
            member.lost_since = None;
            member.returns += u32::from(matches!(step, AddressStep::Return(_)));
        }
    }

    fn check_step(&self, at: usize, facts: &AddressFacts, step: AddressStep) {
        let member = &self.members[at];
        let own = self.test(at, member.advertised);
        if let AddressStep::Leave(_) = step {
            let is_untested = own.reached + own.failed == 0;
            assert!(is_untested || own.failed > 0, "{at} leaves an address that all reach");
            let has_waited =
                member.lost_since.is_some_and(|since| self.now.since(since) >= GRACE_TIME);
            assert!(!facts.is_lost || has_waited, "{at} gives no grace time");
        }
        if let AddressStep::Return(address) = step {
            let members = facts.members;
            assert!(self.test(at, address).reached >= members, "not all reach where {at} returns");
            assert!(facts.better().iter().any(|better| better.address == address));
        }
    }

    fn is_settled(&self, at: usize) -> bool {
        let local = self.local_network(at);
        let own = self.members[at].advertised;
        let is_better = |other: &SocketAddr| {
            let is_equal = network_of(*other) == network_of(own) && !interface(own).is_temporary;
            !is_equal && local.rank(other.ip()) < local.rank(own.ip())
        };
        let mut better = self.members[at].addresses.iter().filter(|other| is_better(other));
        self.test(at, own).failed == 0 && better.all(|other| self.test(at, *other).failed > 0)
    }

    fn settle(&mut self) {
        for member in &mut self.members {
            member.is_up = true;
        }
        let members: Vec<_> = self.peers(usize::MAX).collect();
        let returns = self.members.iter().map(|member| member.returns).max().unwrap_or(0);
        let wait = RETURN_WAIT_MAX.min(RETURN_WAIT_MIN * 2_u32.pow(returns + 1));
        // Allow time for two address changes per member. Without `--join`, a member's best address
        // depends on the route to its peers. So when the peers change their addresses, the member
        // may have to change a second time.
        let deadline = self.now + (wait + GRACE_TIME + RETURN_TEST_PAUSE + ROUND * 10) * 2;
        while let Some(at) = members.iter().find(|at| !self.is_settled(**at)) {
            assert!(self.now < deadline, "{at} stays at {}", self.members[*at].advertised);
            self.play_round(0.0);
        }
        let advertised = |network: &Self| {
            network.members.iter().map(|member| member.advertised).collect::<Vec<_>>()
        };
        let settled = advertised(self);
        for _ in 0..20 {
            self.play_round(0.0);
            assert_eq!(advertised(self), settled, "a member leaves an address of the best rank");
        }
    }
}
