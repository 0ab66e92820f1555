//! One round of checks: it gathers the facts for the [choice](super::choice), and takes its steps.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use common::identity::NodeId;
use common::time::Time;
use rand::seq::SliceRandom;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use crate::connect::address_monitor::AddressMonitor;
use crate::connect::address_monitor::choice::{
    AddressChooser, AddressFacts, AddressStep, AddressTest,
};
use crate::connect::address_monitor::ranking::{
    AddressRank, LocalNetwork, RankedAddress, is_by_default,
};
use crate::join::dial_back::{self, DialBackAnswer, DialBackPeer};
use crate::join::own_address::{self, AddressDetection, is_own};
use crate::peers::address_findings::BetterAddress;
use crate::peers::handshake::HandshakeError;
use crate::peers::{PeerInput, PeerLinkClusterView, PeerLinkMemberView, SharedPeerState};

/// While all is well, one connected member is asked in so many rounds, whatever their number.
const IDLE_ROUNDS: usize = 3;

/// The most peers of each kind that are asked while no failure is known.
const SAMPLE_MAX: usize = 3;

/// The most peers that are asked at the same time: each takes two descriptors.
const QUERIES_MAX: usize = 16;

/// How long a node with links waits for the addresses of its seeds: one silent name server.
const RESOLVING_TIME_MAX: Duration = Duration::from_secs(7);

/// The most peers that a finding names.
const NAMED_MAX: usize = 3;

/// How long a round waits until a new address is on the disk.
const SAVING_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressState {
    Unchecked,
    Reached,
    Failing,
    /// Only members of earlier versions answer, and none has a link.
    Unlinked,
}

/// One round of checks, with the view at its beginning.
pub(super) struct CheckRound<'a> {
    pub(super) monitor: &'a AddressMonitor,
    pub(super) shared: &'a SharedPeerState,
    pub(super) listeners: &'a mpsc::Sender<TcpListener>,
    pub(super) ours: PeerLinkClusterView,
    /// The seeds to ask.
    pub(super) seeds: Vec<String>,
    pub(super) number: usize,
}

impl CheckRound<'_> {
    pub(super) async fn run(
        mut self,
        now: Time,
        state: AddressState,
        chooser: &mut AddressChooser,
    ) -> AddressState {
        // The others may be able to find this node only as a seed.
        for seed in self.seed_addresses().filter(|it| !it.ip().is_loopback()).filter(is_own) {
            self.listen_for(seed);
        }
        let is_lost = self.is_lost();
        let answers = self.check(state, is_lost).await;
        self.shared.addresses.set_own(self.finding(&answers, is_lost));
        let mut facts = self.facts(&answers, is_lost);
        let next_state = match state {
            _ if facts.is_failing() => AddressState::Failing,
            _ if facts.is_unlinked() => AddressState::Unlinked,
            _ if !answers.is_empty() => AddressState::Reached,
            AddressState::Reached => AddressState::Reached,
            AddressState::Unchecked | AddressState::Failing | AddressState::Unlinked => {
                AddressState::Unchecked
            }
        };
        if self.monitor.detection.is_some() {
            self.add_own_addresses(&mut facts, chooser.left()).await;
            self.choose(now, facts, &answers, chooser).await;
        }
        next_state
    }

    async fn choose(
        &self,
        now: Time,
        mut facts: AddressFacts,
        answers: &[DialBackAnswer],
        chooser: &mut AddressChooser,
    ) {
        let current = &self.ours.hello.address;
        let mut peers: Vec<_> = self.members().collect();
        if facts.is_failing() {
            let dialling = answers.iter().filter(|it| it.is_reached.is_some());
            peers = dialling.map(|it| it.peer.clone()).collect();
        }
        let mut first_answers = None;
        let step = loop {
            match chooser.next_step(now, &facts) {
                AddressStep::Test(address) => {
                    self.listen_for(address);
                    let answers = self.ask(peers.clone(), &address.to_string()).await;
                    facts.tests.push((address, self.summary(&answers)));
                    first_answers.get_or_insert(answers);
                }
                AddressStep::Recheck => {
                    facts.recheck = Some(self.summary(&self.ask(peers.clone(), current).await));
                    facts.is_lost = self.is_lost();
                }
                step @ (AddressStep::Leave(_)
                | AddressStep::Return(_)
                | AddressStep::Await(_)
                | AddressStep::Keep) => break step,
            }
        };
        chooser.end_round(now, &facts, step);
        if let AddressStep::Leave(address) | AddressStep::Return(address) = step {
            self.shared.addresses.set_better(None);
            self.listen_for(address);
            return self.advertise(address.to_string()).await;
        }
        self.explain_rank(&facts, first_answers.as_deref());
        if !answers.is_empty() && !facts.is_failing() {
            self.advertise(current.clone()).await;
        }
    }

    /// Whether the address was detected, and this machine does not have it.
    fn is_lost(&self) -> bool {
        let detected = self.monitor.detection.and(self.ours.hello.address.parse().ok());
        detected.is_some_and(|it| !is_own(&it))
    }

    fn facts(&self, answers: &[DialBackAnswer], is_lost: bool) -> AddressFacts {
        // A link may have begun during the check.
        let view = self.shared.view.borrow();
        AddressFacts {
            current: self.ours.hello.address.parse().ok(),
            is_lost,
            sources: answers.iter().map(|it| self.with_port(it.source)).collect(),
            first: self.monitor.first_address,
            has_seeds: !self.monitor.seeds.is_empty(),
            members: view.members.len(),
            linked: view.members.values().filter(|it| it.is_linked()).count(),
            check: self.summary(answers),
            ..AddressFacts::default()
        }
    }

    async fn add_own_addresses(&self, facts: &mut AddressFacts, left: Option<SocketAddr>) {
        let is_alone = facts.members == 0;
        let local = self.local_network(is_alone, left);
        // A name that the members reach is kept. A node that is alone prefers any route to it.
        facts.rank = match facts.current {
            Some(current) => local.rank(current.ip()),
            None if is_alone => local.rank(Ipv4Addr::UNSPECIFIED.into()),
            None => AddressRank::default(),
        };
        let mut addresses: Vec<_> = local.preferred().collect();
        // The list of all takes long to read on a router.
        let has_strayed = is_alone && !facts.has_seeds && facts.first != facts.current;
        if facts.is_failing() || facts.is_unlinked() || !facts.rank.is_stable() || has_strayed {
            addresses.extend(spawn_blocking(own_address::of_interfaces).await.unwrap_or_default());
            addresses.extend(&facts.sources);
        }
        // A machine may have more addresses than a round tries.
        addresses.shuffle(&mut rand::rng());
        let allows_ipv6 = self.monitor.detection != Some(AddressDetection::Ipv4Only);
        for address in addresses.into_iter().map(|it| self.with_port(it)) {
            let ranked = RankedAddress { address, rank: local.rank(address.ip()) };
            let is_new = Some(address) != facts.current && !facts.others.contains(&ranked);
            if is_new && (address.is_ipv4() || allows_ipv6) {
                facts.others.push(ranked);
            }
        }
    }

    fn local_network(&self, is_alone: bool, left: Option<SocketAddr>) -> LocalNetwork {
        let mut targets = self.monitor.known_seeds.borrow().clone();
        // For a secondary address, which may float, this is the primary one of its network.
        let mut listed = own_address::routing_to(targets.iter().copied().filter(is_own));
        if self.monitor.seeds.is_empty() {
            listed.extend(left.filter(|it| !is_alone && is_own(it)));
            targets.extend(self.members().filter_map(|it| it.address.parse::<SocketAddr>().ok()));
        }
        let default_sources = if is_alone { Vec::new() } else { own_address::of_default_routes() };
        let source_for = |target: SocketAddr| {
            let source = own_address::routing_to([target].into_iter()).pop();
            source.filter(|it| !is_by_default(target.ip(), it.ip(), &default_sources))
        };
        let routed = targets.into_iter().filter_map(source_for).collect();
        LocalNetwork { listed, routed, ipv6: own_address::ipv6_interfaces() }
    }

    fn summary(&self, answers: &[DialBackAnswer]) -> AddressTest {
        let reached = answers.iter().filter(|it| it.is_reached == Some(true));
        AddressTest {
            reached: count(answers, true),
            failed: count(answers, false),
            too_old: answers.iter().filter(|it| it.is_reached.is_none()).count(),
            members_reached: reached.filter_map(|it| self.member_of(it)).count(),
        }
    }

    fn member_of(&self, answer: &DialBackAnswer) -> Option<&PeerLinkMemberView> {
        let mut members = self.ours.members.iter();
        members.find(|(id, _)| self.ours.knows(**id, answer.key)).map(|(_, member)| member)
    }

    /// Asks about the current address.
    async fn check(&mut self, state: AddressState, is_lost: bool) -> Vec<DialBackAnswer> {
        let current = &self.ours.hello.address;
        let asks_everyone = state == AddressState::Failing || is_lost;
        let peers = if asks_everyone { self.everyone() } else { self.sample(state) };
        if peers.is_empty() {
            return Vec::new();
        }
        let mut answers = self.ask(peers, current).await;
        if answers.is_empty() && self.ours.has_links() {
            // Links can outlive the addresses at which they began.
            let resolving = timeout(RESOLVING_TIME_MAX, self.monitor.resolve_seeds(current));
            self.seeds = resolving.await.unwrap_or_default();
            let count = if asks_everyone { QUERIES_MAX } else { SAMPLE_MAX };
            answers = self.ask(self.seed_peers().take(count).collect(), current).await;
        }
        if !asks_everyone && count(&answers, false) > 0 {
            answers = self.ask(self.everyone(), current).await;
        }
        answers
    }

    fn everyone(&self) -> Vec<DialBackPeer> {
        self.members().chain(self.seed_peers().take(QUERIES_MAX)).collect()
    }

    fn members(&self) -> impl Iterator<Item = DialBackPeer> {
        let members = self.ours.members.iter();
        let members = members.filter(|(_, it)| !self.shared.faults.is_cut_off(&it.name));
        members.map(|(id, it)| DialBackPeer { member: Some(*id), address: it.address.clone() })
    }

    fn seed_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.seeds.iter().filter_map(|it| it.parse().ok())
    }

    /// In a random order, since there may be more than a round asks.
    fn seed_peers(&self) -> impl Iterator<Item = DialBackPeer> {
        let mut seeds = self.seeds.clone();
        seeds.shuffle(&mut rand::rng());
        seeds.into_iter().map(|address| DialBackPeer { member: None, address })
    }

    /// The peers to ask while no failure is known: connected members in rotation, those that answer
    /// but have not dialled back, and those whose own address has failed.
    fn sample(&self, state: AddressState) -> Vec<DialBackPeer> {
        let SharedPeerState { addresses, link_errors, .. } = self.shared;
        let one_way = HandshakeError::OneWay(self.ours.hello.address.clone()).to_string();
        let (suspects, mut linked): (Vec<_>, Vec<_>) = self.members().partition(|it| {
            it.member.is_some_and(|id| {
                addresses.has_failed(id, &it.address)
                    || link_errors.of(id).is_some_and(|error| error == one_way)
            })
        });
        linked.retain(|it| it.member.is_some_and(|id| self.is_linked(id)));
        let count = match state {
            AddressState::Reached => usize::from(self.number.is_multiple_of(IDLE_ROUNDS)),
            AddressState::Unchecked | AddressState::Failing | AddressState::Unlinked => SAMPLE_MAX,
        };
        // Each node begins its rotation elsewhere.
        let offset = self.ours.members.range(..self.ours.hello.node).count();
        rotated(linked, offset + self.number / IDLE_ROUNDS, count)
            .chain(rotated(suspects, self.number, SAMPLE_MAX))
            .chain(self.seed_peers().take(SAMPLE_MAX))
            .collect()
    }

    fn is_linked(&self, member: NodeId) -> bool {
        self.ours.members.get(&member).is_some_and(PeerLinkMemberView::is_linked)
    }

    /// Asks whether peers reach this node at `address`. Returns one answer for each node.
    async fn ask(&self, peers: Vec<DialBackPeer>, address: &str) -> Vec<DialBackAnswer> {
        let mut waiting = peers.into_iter();
        let mut queries = JoinSet::new();
        let mut by_key = BTreeMap::new();
        loop {
            for peer in waiting.by_ref().take(QUERIES_MAX - queries.len()) {
                let secret = self.monitor.secret;
                let shared = self.shared.clone();
                queries.spawn(dial_back::ask(peer, address.to_owned(), secret, shared));
            }
            let Some(ended) = queries.join_next().await else { break };
            by_key.extend(ended.ok().flatten().map(|answer| (answer.key, answer)));
        }
        by_key.into_values().collect()
    }

    fn finding(&self, answers: &[DialBackAnswer], is_lost: bool) -> Option<String> {
        let name = &self.ours.hello.name;
        let address = &self.ours.hello.address;
        let name_of = |answer: &DialBackAnswer| {
            let member = self.member_of(answer);
            member.map_or_else(|| answer.peer.address.clone(), |it| it.name.to_string())
        };
        let failed = answers.iter().filter(|it| it.is_reached == Some(false));
        let (who, why) = if is_lost {
            ("peers".to_owned(), "its machine does not have that address")
        } else {
            (listed(failed.map(name_of).collect())?, "check --advertise and the firewall")
        };
        Some(format!("{who} can't reach {name} at its advertised address {address}; {why}"))
    }

    /// Says why a better address is not advertised. `answers` are about it, if it was tested.
    fn explain_rank(&self, facts: &AddressFacts, answers: Option<&[DialBackAnswer]>) {
        let better = facts.better().first().map(|it| it.address);
        let Some(better) = better.filter(|_| facts.members > 0 && !facts.is_failing()) else {
            return self.shared.addresses.set_better(None);
        };
        let members = self.ours.members.values();
        let obstacle = if let Some(answers) = answers {
            let who = |outcome| {
                let answers = answers.iter().filter(|it| it.is_reached == outcome);
                listed(
                    answers.filter_map(|it| Some(self.member_of(it)?.name.to_string())).collect(),
                )
            };
            if let Some(who) = who(Some(false)) {
                format!("because {who} can't reach it there")
            } else if let Some(who) = who(None) {
                format!("which can't be tested before the upgrade of {who}")
            } else {
                "until all members have reached that for some time".to_owned()
            }
        } else {
            let down = members.filter(|it| !it.is_linked()).map(|it| it.name.to_string());
            let Some(who) = listed(down.collect()) else { return };
            format!("which can't be tested without {who}")
        };
        let better = facts.tests.first().map_or(better, |(tested, _)| *tested);
        let name = &self.ours.hello.name;
        let current = &self.ours.hello.address;
        let obstacle = format!("{name} advertises {current} instead of {better}, {obstacle}");
        let mut seeds = self.monitor.known_seeds.borrow().clone();
        seeds.retain(|it| *it != better && !it.ip().is_loopback());
        let addresses = [better].iter().chain(&seeds).map(SocketAddr::to_string).collect();
        self.shared.addresses.set_better(Some(BetterAddress { addresses, obstacle }));
    }

    /// Opens the peer port for the IP version of `address`, if that is allowed.
    fn listen_for(&self, address: SocketAddr) {
        if self.monitor.detection == Some(AddressDetection::AnyVersion)
            // This fails if the port is open already.
            && let Ok(listener) = own_address::listen_on_all(self.with_port(address))
        {
            let _ = self.listeners.try_send(listener); // There is space for the only one.
        }
    }

    /// Gives the address to the core. If it is unchanged, that only repairs an outdated record.
    async fn advertise(&self, address: String) {
        let _ = self.shared.inputs.send(PeerInput::OwnAddress(address.clone())).await;
        let before = &self.ours.hello.address;
        if address != *before {
            tracing::info!("advertising {address} instead of {before}");
            let mut views = self.shared.views();
            let _ =
                timeout(SAVING_TIME_MAX, views.wait_for(|it| it.hello.address == address)).await;
            self.shared.addresses.set_own(None);
        }
    }

    fn with_port(&self, mut address: SocketAddr) -> SocketAddr {
        address.set_port(self.port());
        address
    }

    fn port(&self) -> u16 {
        own_address::port_of(&self.ours.hello.address).expect("an advertised address has a port")
    }
}

/// The number of peers that have dialled back with this result.
fn count(answers: &[DialBackAnswer], is_reached: bool) -> usize {
    answers.iter().filter(|it| it.is_reached == Some(is_reached)).count()
}

/// At most `count` peers, beginning at `first` and wrapping around.
fn rotated(
    mut peers: Vec<DialBackPeer>,
    first: usize,
    count: usize,
) -> impl Iterator<Item = DialBackPeer> {
    let first = first.checked_rem(peers.len()).unwrap_or(0);
    peers.rotate_left(first);
    peers.into_iter().take(count)
}

/// The first few names, if there are any.
fn listed(mut names: Vec<String>) -> Option<String> {
    names.sort();
    let more = if names.len() > NAMED_MAX { " and others" } else { "" };
    names.truncate(NAMED_MAX);
    (!names.is_empty()).then(|| names.join(", ") + more)
}
