//! One round of address checks. It gathers the facts for the [choice](super::choice) of the
//! advertised address, and carries out the steps that the choice returns.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;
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

/// While the advertised address works, the node asks only one connected member to test it, once in
/// this many rounds of checks. So the load does not grow with the cluster's size.
const IDLE_ROUNDS: usize = 3;

/// A routine check of the advertised address asks at most this many peers of each kind to dial it:
/// connected members, members with connection problems, and seeds.
const SAMPLE_MAX: usize = 3;

/// The maximum number of peers that are asked at the same time to test an address of this node by
/// dialling it. Each request takes two file descriptors.
const QUERIES_MAX: usize = 16;

/// The timeout for resolving the `--join` host names, when no connected member has answered a
/// request to test this node's address. It is long enough to get past one unresponsive name server.
const RESOLVING_TIME_MAX: Duration = Duration::from_secs(7);

/// The maximum number of peers that a diagnostic message lists by name.
const NAMED_MAX: usize = 3;

/// After changing the advertised address, how long to wait for the change to be saved to the disk.
const SAVING_TIME_MAX: Duration = Duration::from_secs(10);

/// The result of the latest checks of the advertised address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressState {
    Unchecked,
    Reached,
    Failing,
}

/// One round of checking that peers can reach this node's advertised address. `ours` is this node's
/// view of the cluster when the round began.
pub(super) struct CheckRound<'a> {
    pub(super) monitor: &'a AddressMonitor,
    pub(super) shared: &'a SharedPeerState,
    pub(super) listeners: &'a mpsc::Sender<TcpListener>,
    pub(super) ours: PeerLinkClusterView,
    /// The resolved `--join` addresses. The nodes there can be asked to test this node's address.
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
        // If `--join` lists an address of this machine, other nodes may know this node only by that
        // address. So make sure that the peer port listens on its IP version (IPv4 or IPv6).
        for seed in self.seed_addresses().filter(|seed| !seed.ip().is_loopback()).filter(is_own) {
            self.listen_for(seed);
        }
        let is_lost = self.is_lost();
        let answers = self.check(state, is_lost).await;
        self.shared.addresses.set_own(self.describe_failure(&answers, is_lost));
        let mut facts = self.facts(&answers, is_lost);
        let next_state = match state {
            _ if facts.is_failing() => AddressState::Failing,
            _ if !answers.is_empty() => AddressState::Reached,
            AddressState::Reached => AddressState::Reached,
            AddressState::Unchecked | AddressState::Failing => AddressState::Unchecked,
        };
        if self.monitor.detection.is_some() {
            self.add_own_addresses(&mut facts, chooser.abandoned_address()).await;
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
            let dialling = answers.iter().filter(|answer| answer.is_reached.is_some());
            peers = dialling.map(|answer| answer.peer.clone()).collect();
        }
        let mut first_answers = None;
        let step = loop {
            match chooser.next_step(now, &facts) {
                AddressStep::Test(address) => {
                    self.listen_for(address);
                    let answers = self.ask(peers.clone(), &address.to_string()).await;
                    facts.tests.push((address, self.count_answers(&answers)));
                    first_answers.get_or_insert(answers);
                }
                AddressStep::Recheck => {
                    facts.recheck =
                        Some(self.count_answers(&self.ask(peers.clone(), current).await));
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
        self.report_better_address(&facts, first_answers.as_deref());
        if !answers.is_empty() && !facts.is_failing() {
            self.advertise(current.clone()).await;
        }
    }

    /// Whether the advertised address was detected automatically, and the machine no longer has it.
    fn is_lost(&self) -> bool {
        let detected = self.monitor.detection.and(self.ours.hello.address.parse().ok());
        detected.is_some_and(|address| !is_own(&address))
    }

    fn facts(&self, answers: &[DialBackAnswer], is_lost: bool) -> AddressFacts {
        // Use the latest view of the cluster, not the copy in `self.ours`. A member may have
        // connected while the peers were testing this node's address.
        let view = self.shared.view.borrow();
        AddressFacts {
            current: self.ours.hello.address.parse().ok(),
            is_lost,
            sources: answers.iter().map(|answer| self.with_port(answer.source)).collect(),
            first: self.monitor.first_address,
            has_seeds: !self.monitor.seeds.is_empty(),
            members: view.members.len(),
            linked: view.members.values().filter(|member| member.is_linked()).count(),
            check: self.count_answers(answers),
            ..AddressFacts::default()
        }
    }

    async fn add_own_addresses(&self, facts: &mut AddressFacts, abandoned: Option<SocketAddr>) {
        let is_alone = facts.members == 0;
        let local = self.local_network(is_alone, abandoned);
        // Rank the advertised address. `None` means that a host name is advertised.
        //
        // A host name normally gets the best rank, so it is kept as long as the members can reach
        // it. On a node without other members, it is ranked like `0.0.0.0`, which is on no route.
        // Any address with a route to a `--join` host then beats it.
        facts.rank = match facts.current {
            Some(current) => local.rank(current.ip()),
            None if is_alone => local.rank(Ipv4Addr::UNSPECIFIED.into()),
            None => AddressRank::default(),
        };
        let mut addresses: Vec<_> = local.preferred().collect();
        // List the addresses of all interfaces only if the advertised address may have to be
        // replaced, because listing them is slow on a router with many interfaces.
        let has_strayed = is_alone && !facts.has_seeds && facts.first != facts.current;
        if facts.is_failing() || !facts.rank.is_stable() || has_strayed {
            addresses.extend(spawn_blocking(own_address::of_interfaces).await.unwrap_or_default());
            addresses.extend(&facts.sources);
        }
        // Only the first few candidate addresses are tested each time, so shuffle them to give each
        // a chance.
        addresses.shuffle(&mut rand::rng());
        let allows_ipv6 = self.monitor.detection != Some(AddressDetection::Ipv4Only);
        for address in addresses.into_iter().map(|address| self.with_port(address)) {
            let ranked = RankedAddress { address, rank: local.rank(address.ip()) };
            let is_new = Some(address) != facts.current && !facts.others.contains(&ranked);
            if is_new && (address.is_ipv4() || allows_ipv6) {
                facts.others.push(ranked);
            }
        }
    }

    fn local_network(&self, is_alone: bool, abandoned: Option<SocketAddr>) -> LocalNetwork {
        let mut targets = self.monitor.known_seeds.borrow().clone();
        // Find this machine's addresses that appear in `--join`, but avoid floating IPs, which can
        // move to another machine. A floating IP is a secondary address. `routing_to` maps it to
        // the machine's primary address in the same subnet.
        let mut listed = own_address::routing_to(targets.iter().copied().filter(is_own));
        if self.monitor.seeds.is_empty() {
            listed.extend(abandoned.filter(|address| !is_alone && is_own(address)));
            targets
                .extend(self.members().filter_map(|peer| peer.address.parse::<SocketAddr>().ok()));
        }
        let default_sources = if is_alone { Vec::new() } else { own_address::of_default_routes() };
        let source_for = |target: SocketAddr| {
            let source = own_address::routing_to([target].into_iter()).pop();
            source.filter(|source| !is_by_default(target.ip(), source.ip(), &default_sources))
        };
        let routed = targets.into_iter().filter_map(source_for).collect();
        LocalNetwork { listed, routed, ipv6: own_address::ipv6_interfaces() }
    }

    fn count_answers(&self, answers: &[DialBackAnswer]) -> AddressTest {
        let reached = answers.iter().filter(|answer| answer.is_reached == Some(true));
        AddressTest {
            reached: count(answers, true),
            failed: count(answers, false),
            members_reached: reached.filter_map(|answer| self.member_of(answer)).count(),
        }
    }

    fn member_of(&self, answer: &DialBackAnswer) -> Option<&PeerLinkMemberView> {
        let mut members = self.ours.members.iter();
        members.find(|(id, _)| self.ours.knows(**id, answer.key)).map(|(_, member)| member)
    }

    /// Tests the advertised address by asking peers to dial it. Normally only a few peers are
    /// asked. All are asked if a peer has failed to reach the address, or if the machine no longer
    /// has it (`is_lost`).
    async fn check(&mut self, state: AddressState, is_lost: bool) -> Vec<DialBackAnswer> {
        let current = &self.ours.hello.address;
        let asks_everyone = state == AddressState::Failing || is_lost;
        let peers = if asks_everyone { self.members_and_seeds() } else { self.sample(state) };
        if peers.is_empty() {
            return Vec::new();
        }
        let mut answers = self.ask(peers, current).await;
        if answers.is_empty() && self.ours.has_links() {
            // Some members are connected, but none has answered the request to test this node's
            // address. That request needs a new connection, which fails if the member's own address
            // has changed. So ask the `--join` hosts instead.
            let resolving = timeout(RESOLVING_TIME_MAX, self.monitor.resolve_seeds(current));
            self.seeds = resolving.await.unwrap_or_default();
            let count = if asks_everyone { QUERIES_MAX } else { SAMPLE_MAX };
            answers = self.ask(self.seed_peers().take(count).collect(), current).await;
        }
        if !asks_everyone && count(&answers, false) > 0 {
            answers = self.ask(self.members_and_seeds(), current).await;
        }
        answers
    }

    fn members_and_seeds(&self) -> Vec<DialBackPeer> {
        self.members().chain(self.seed_peers().take(QUERIES_MAX)).collect()
    }

    fn members(&self) -> impl Iterator<Item = DialBackPeer> {
        let members = self.ours.members.iter();
        let members = members.filter(|(_, member)| !self.shared.faults.is_cut_off(&member.name));
        members
            .map(|(id, member)| DialBackPeer { member: Some(*id), address: member.address.clone() })
    }

    fn seed_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.seeds.iter().filter_map(|seed| seed.parse().ok())
    }

    /// Returns the seeds in random order, because a round may ask only some of them.
    fn seed_peers(&self) -> impl Iterator<Item = DialBackPeer> {
        let mut seeds = self.seeds.clone();
        seeds.shuffle(&mut rand::rng());
        seeds.into_iter().map(|address| DialBackPeer { member: None, address })
    }

    /// Returns the peers that a routine check asks to dial this node's advertised address:
    ///
    /// - a few connected members, in rotation;
    /// - a few members that accept connections but never dial back, or whose own address has failed
    ///   a test;
    /// - a few `--join` hosts.
    fn sample(&self, state: AddressState) -> Vec<DialBackPeer> {
        let SharedPeerState { addresses, link_errors, .. } = self.shared;
        let one_way = HandshakeError::OneWay(self.ours.hello.address.clone()).to_string();
        let (suspects, mut linked): (Vec<_>, Vec<_>) = self.members().partition(|peer| {
            peer.member.is_some_and(|id| {
                addresses.has_failed(id, &peer.address)
                    || link_errors.of(id).is_some_and(|error| error == one_way)
            })
        });
        linked.retain(|peer| peer.member.is_some_and(|id| self.is_linked(id)));
        let count = match state {
            AddressState::Reached => usize::from(self.number.is_multiple_of(IDLE_ROUNDS)),
            AddressState::Unchecked | AddressState::Failing => SAMPLE_MAX,
        };
        // Connected members are asked in rotation. Start at this node's position in the member
        // list, so that the nodes don't all ask the same member.
        let offset = self.ours.members.range(..self.ours.hello.node).count();
        rotated(linked, offset + self.number / IDLE_ROUNDS, count)
            .chain(rotated(suspects, self.number, SAMPLE_MAX))
            .chain(self.seed_peers().take(SAMPLE_MAX))
            .collect()
    }

    fn is_linked(&self, member: NodeId) -> bool {
        self.ours.members.get(&member).is_some_and(PeerLinkMemberView::is_linked)
    }

    /// Asks `peers` to dial this node at `address`. Returns at most one answer per node, even if
    /// several of the addresses lead to it.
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

    fn describe_failure(&self, answers: &[DialBackAnswer], is_lost: bool) -> Option<String> {
        let name = &self.ours.hello.name;
        let address = &self.ours.hello.address;
        let name_of = |answer: &DialBackAnswer| {
            let member = self.member_of(answer);
            member.map_or_else(|| answer.peer.address.clone(), |member| member.name.to_string())
        };
        let failed = answers.iter().filter(|answer| answer.is_reached == Some(false));
        let (who, why) = if is_lost {
            ("peers".to_owned(), "its machine does not have that address")
        } else {
            (join_names(failed.map(name_of).collect())?, "check --advertise and the firewall")
        };
        Some(format!("{who} can't reach {name} at its advertised address {address}; {why}"))
    }

    /// If this machine has a better address than the advertised one, records for diagnostics why
    /// the node has not switched to it. `answers` are the peers' results of dialling the better
    /// address, or `None` if this round has not tested it.
    fn report_better_address(&self, facts: &AddressFacts, answers: Option<&[DialBackAnswer]>) {
        let better = facts.better().first().map(|ranked| ranked.address);
        let Some(better) = better.filter(|_| facts.members > 0 && !facts.is_failing()) else {
            return self.shared.addresses.set_better(None);
        };
        let members = self.ours.members.values();
        let obstacle = if let Some(answers) = answers {
            let who = |outcome| {
                let answers = answers.iter().filter(|answer| answer.is_reached == outcome);
                join_names(
                    answers
                        .filter_map(|answer| Some(self.member_of(answer)?.name.to_string()))
                        .collect(),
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
            let down =
                members.filter(|member| !member.is_linked()).map(|member| member.name.to_string());
            let Some(who) = join_names(down.collect()) else { return };
            format!("which can't be tested without {who}")
        };
        let better = facts.tests.first().map_or(better, |(tested, _)| *tested);
        let name = &self.ours.hello.name;
        let current = &self.ours.hello.address;
        let obstacle = format!("{name} advertises {current} instead of {better}, {obstacle}");
        let mut seeds = self.monitor.known_seeds.borrow().clone();
        seeds.retain(|seed| *seed != better && !seed.ip().is_loopback());
        let addresses = [better].iter().chain(&seeds).map(SocketAddr::to_string).collect();
        self.shared.addresses.set_better(Some(BetterAddress { addresses, obstacle }));
    }

    /// Opens the peer port for the IP version of `address`, unless the operator has set `--listen`
    /// or `--advertise`.
    fn listen_for(&self, address: SocketAddr) {
        if self.monitor.detection == Some(AddressDetection::AnyVersion)
            // If the port is already open for this IP version, binding fails, and nothing more is
            // done. That is intended.
            && let Ok(listener) = own_address::listen_on_all(self.with_port(address))
        {
            let _ = self.listeners.try_send(listener); // At most one is ever sent, so it fits.
        }
    }

    /// Makes the node advertise `address` to its peers, and waits until the change is saved.
    ///
    /// Calling this with the current address is useful too: it updates this node's entry in the
    /// member list, in case that still has an older address.
    async fn advertise(&self, address: String) {
        let _ = self.shared.inputs.send(PeerInput::OwnAddress(address.clone())).await;
        let before = &self.ours.hello.address;
        if address != *before {
            tracing::info!("advertising {address} instead of {before}");
            let mut views = self.shared.views();
            let _ = timeout(SAVING_TIME_MAX, views.wait_for(|view| view.hello.address == address))
                .await;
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

/// Counts the peers whose attempt to dial back had the result `is_reached`.
fn count(answers: &[DialBackAnswer], is_reached: bool) -> usize {
    answers.iter().filter(|answer| answer.is_reached == Some(is_reached)).count()
}

/// Returns at most `count` peers, starting at the index `first` and wrapping around.
fn rotated(
    mut peers: Vec<DialBackPeer>,
    first: usize,
    count: usize,
) -> impl Iterator<Item = DialBackPeer> {
    let first = first.checked_rem(peers.len()).unwrap_or(0);
    peers.rotate_left(first);
    peers.into_iter().take(count)
}

/// Formats the first few of the sorted names as a list. Returns `None` if there are no names.
fn join_names(mut names: Vec<String>) -> Option<String> {
    names.sort();
    let more = if names.len() > NAMED_MAX { " and others" } else { "" };
    names.truncate(NAMED_MAX);
    (!names.is_empty()).then(|| names.join(", ") + more)
}
