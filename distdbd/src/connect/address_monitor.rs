//! Checks that peers can reach this node's advertised address, and corrects one that was detected.
//!
//! # The rules
//!
//! 1. The node asks a few peers to [dial it back](dial_back): at its first link, then in rotation.
//!    Without a link, it also asks the seeds, since all stored addresses may be wrong.
//! 2. If one fails, it asks all members, and repeats that until none fails. Both sides report a
//!    failure only the second time.
//! 3. A detected address is replaced if more peers reach another address of this machine. So one
//!    that works for all is never given up, unless the machine has lost it.
//! 4. If only earlier versions answer, an address counts as reached if a connection with one of
//!    them uses it. That may replace a detected address, but is never reported.
//! 5. A node that is alone follows the route to its seeds, as at its start. Without seeds, it
//!    stays as close to its first address as it can.
//!
//! A new address spreads as a new record of the member. Links that work are kept.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use common::identity::NodeId;
use common::invitation::secret::ClusterSecret;
use rand::seq::SliceRandom;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use crate::join::dial_back::{self, DialBackAnswer, DialBackPeer};
use crate::join::own_address::{self, AddressDetection, is_own};
use crate::join::seeds::JoinSeeds;
use crate::peers::handshake::HandshakeError;
use crate::peers::{PeerInput, PeerLinkClusterView, PeerLinkMemberView, SharedPeerState, address};

/// The pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_secs(2);

/// After all members were asked, the pause is at least this long for each. If one member can dial
/// nobody, all the others keep asking.
const MEMBER_PAUSE: Duration = Duration::from_millis(100);

/// While all is well, one connected member is asked in so many rounds, whatever their number.
const IDLE_ROUNDS: usize = 3;

/// The most peers of each kind that are asked while no failure is known.
const SAMPLE_MAX: usize = 3;

/// The most peers that are asked at the same time: each takes two descriptors.
const QUERIES_MAX: usize = 16;

/// The most other addresses that a round tries: each may take a timeout.
const CANDIDATES_MAX: usize = 8;

/// The most peers that a finding names.
const NAMED_MAX: usize = 3;

/// How long a round waits until a new address is on the disk.
const SAVING_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AddressState {
    Unchecked,
    Reached,
    Failing,
}

/// The settings of the checks.
pub(crate) struct AddressMonitor {
    /// `None` if the operator has given the address, which is then never changed.
    detection: Option<AddressDetection>,
    seeds: Vec<String>,
    secret: Option<ClusterSecret>,
    /// The address at the start, unless it is a name.
    first_address: Option<SocketAddr>,
}

impl AddressMonitor {
    pub(crate) fn new(detection: Option<AddressDetection>, seeds: &JoinSeeds) -> Self {
        Self {
            detection,
            seeds: seeds.addresses.clone(),
            secret: seeds.secret,
            first_address: None,
        }
    }

    /// Runs until the process ends, or is found to be a twin. Sends a second listener if an
    /// address of the other IP version needs one.
    pub(super) async fn run(
        mut self,
        shared: SharedPeerState,
        listeners: mpsc::Sender<TcpListener>,
    ) {
        let (mut state, mut views, mut number) = (AddressState::Unchecked, shared.views(), 0);
        self.first_address = shared.view().hello.address.parse().ok();
        while !shared.excluded.is_cancelled() {
            let ours = shared.view();
            let (had_links, members) = (ours.has_links(), ours.members.len());
            if state == AddressState::Reached && !had_links {
                state = AddressState::Unchecked;
            }
            let detected = self.detection.and(ours.hello.address.parse::<SocketAddr>().ok());
            let unchecked = |state| detected.filter(|_| state == AddressState::Unchecked);
            shared.addresses.set_unchecked(unchecked(state).map(|it| it.ip()));
            if self.detection.is_some() || members > 0 {
                let seeds = self.resolve_seeds(&shared).await;
                let (shared, listeners) = (&shared, &listeners);
                let round = CheckRound { monitor: &self, shared, listeners, ours, seeds, number };
                state = round.run(state, detected.is_some_and(|it| !is_own(&it))).await;
            }
            let mut pause = ROUND_PAUSE;
            if had_links {
                shared.addresses.set_unchecked(unchecked(state).map(|it| it.ip()));
            }
            if had_links && state == AddressState::Failing {
                pause = pause.max(MEMBER_PAUSE * u32::try_from(members).unwrap_or(0));
            }
            number += 1;
            let first_link = views.wait_for(|it| !had_links && it.has_links());
            if timeout(pause, first_link).await.is_ok_and(|it| it.is_err()) {
                return; // The process is ending.
            }
        }
        shared.addresses.set_own(None);
    }

    /// The addresses of the seeds. A node with a link needs none, and waits for no name server.
    async fn resolve_seeds(&self, shared: &SharedPeerState) -> Vec<String> {
        let (mut views, own) = (shared.views(), shared.view().hello.address);
        let resolving = async {
            let mut look_ups = JoinSet::new();
            for seed in self.seeds.clone() {
                let own = own.clone();
                look_ups.spawn(async move { address::each_of(&own, &seed).await });
            }
            let mut addresses = Vec::new();
            while let Some(ended) = look_ups.join_next().await {
                addresses.extend(ended.into_iter().flatten().flatten());
            }
            addresses
        };
        tokio::select! {
            biased;
            _ = views.wait_for(PeerLinkClusterView::has_links) => Vec::new(),
            addresses = resolving => addresses,
        }
    }
}

/// One round of checks, with the view at its beginning.
struct CheckRound<'a> {
    monitor: &'a AddressMonitor,
    shared: &'a SharedPeerState,
    listeners: &'a mpsc::Sender<TcpListener>,
    ours: PeerLinkClusterView,
    seeds: Vec<String>,
    number: usize,
}

impl CheckRound<'_> {
    /// `is_lost` says that the address was detected, and that this machine does not have it.
    async fn run(&self, state: AddressState, is_lost: bool) -> AddressState {
        let current = &self.ours.hello.address;
        if let Some(detection) = self.monitor.detection {
            // The others may be able to find this node only as a seed.
            for seed in self.seed_addresses().filter(|it| !it.ip().is_loopback()).filter(is_own) {
                self.listen_for(seed, detection);
            }
        }
        let mut answers = Vec::new();
        if state != AddressState::Failing && !is_lost {
            answers = self.ask(self.sample(state), current).await;
        }
        if state == AddressState::Failing || is_lost || answers.iter().any(|(_, it)| !it) {
            let everyone = self.members().chain(self.seed_peers().take(QUERIES_MAX));
            answers = self.ask(everyone.collect(), current).await;
        }
        let is_failing = is_lost || answers.iter().any(|(_, is_reached)| !is_reached);
        self.shared.addresses.set_own(self.finding(&answers, is_lost));
        let better = match self.monitor.detection {
            Some(detection) if answers.is_empty() && self.ours.members.is_empty() => {
                self.follow_route(detection, is_lost).await
            }
            Some(_) if answers.is_empty() => None,
            Some(detection) if is_failing => self.find_better(detection, &answers, is_lost).await,
            Some(_) => Some(current.clone()),
            None => None,
        };
        if let Some(address) = better {
            self.advertise(address).await;
        }
        match state {
            _ if is_failing => AddressState::Failing,
            _ if !answers.is_empty() => AddressState::Reached,
            AddressState::Reached => AddressState::Reached,
            AddressState::Unchecked | AddressState::Failing => AddressState::Unchecked,
        }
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
            AddressState::Unchecked | AddressState::Failing => SAMPLE_MAX,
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

    /// The answers that count, one for each node, and whether it reaches this one at `address`.
    async fn ask(&self, peers: Vec<DialBackPeer>, address: &str) -> Vec<(DialBackAnswer, bool)> {
        let (mut waiting, mut queries) = (peers.into_iter(), JoinSet::new());
        let mut by_key = BTreeMap::new();
        loop {
            for peer in waiting.by_ref().take(QUERIES_MAX - queries.len()) {
                let (secret, shared) = (self.monitor.secret, self.shared.clone());
                queries.spawn(dial_back::ask(peer, address.to_owned(), secret, shared));
            }
            let Some(ended) = queries.join_next().await else { break };
            by_key.extend(ended.ok().flatten().map(|answer| (answer.key, answer)));
        }
        let judge = |answer: DialBackAnswer| {
            let is_reached = answer.is_reached.unwrap_or_else(|| self.is_in_use(&answer, address));
            (answer, is_reached)
        };
        let mut answers: Vec<_> = by_key.into_values().map(judge).collect();
        let may_guess = self.monitor.detection.is_some();
        if !may_guess || answers.iter().any(|(it, _)| it.is_reached.is_some()) {
            answers.retain(|(it, _)| it.is_reached.is_some());
        } else if answers.iter().any(|(_, is_in_use)| *is_in_use) {
            answers.retain(|(_, is_in_use)| *is_in_use);
        }
        answers
    }

    /// Whether this node has dialled a peer from `address`, or has a link that the peer dialled.
    fn is_in_use(&self, answer: &DialBackAnswer, address: &str) -> bool {
        let hello = &self.ours.hello;
        let has_dialled = |id| !hello.is_dialler_to(id) && self.is_linked(id);
        self.with_port(answer.source) == address
            || hello.address == address && answer.peer.member.is_some_and(has_dialled)
    }

    fn finding(&self, answers: &[(DialBackAnswer, bool)], is_lost: bool) -> Option<String> {
        let (name, address) = (&self.ours.hello.name, &self.ours.hello.address);
        let name_of = |answer: &DialBackAnswer| {
            let member = self.ours.members.iter().find(|(id, _)| self.ours.knows(**id, answer.key));
            member.map_or_else(|| answer.peer.address.clone(), |(_, it)| it.name.to_string())
        };
        let failed = answers.iter().filter(|(it, _)| it.is_reached == Some(false));
        let mut names: Vec<_> = failed.map(|(it, _)| name_of(it)).collect();
        names.sort();
        let more = if names.len() > NAMED_MAX { " and others" } else { "" };
        names.truncate(NAMED_MAX);
        let (who, why) = match (names.is_empty(), is_lost) {
            (_, true) => ("peers".to_owned(), "its machine does not have that address"),
            (false, false) => (names.join(", ") + more, "check --advertise and the firewall"),
            (true, false) => return None,
        };
        Some(format!("{who} can't reach {name} at its advertised address {address}; {why}"))
    }

    /// The address of this machine that most peers reach, if they are more than reach the current
    /// one. Those from which it has reached them come first.
    async fn find_better(
        &self,
        detection: AddressDetection,
        answers: &[(DialBackAnswer, bool)],
        is_lost: bool,
    ) -> Option<String> {
        let reached = |all: &[(DialBackAnswer, bool)]| all.iter().filter(|(_, it)| *it).count();
        let (mut best, mut most) = (None, if is_lost { 0 } else { reached(answers) });
        let peers: Vec<_> = answers.iter().map(|(it, _)| it).collect();
        let mut others = spawn_blocking(own_address::of_interfaces).await.ok()?;
        // A machine may have more addresses than a round tries.
        others.shuffle(&mut rand::rng());
        let mut tried = vec![self.ours.hello.address.clone()];
        for candidate in peers.iter().map(|it| it.source).chain(others) {
            let address = self.with_port(candidate);
            if tried.contains(&address) || !self.listen_for(candidate, detection) {
                continue;
            }
            let asked = peers.iter().map(|it| it.peer.clone()).collect();
            let count = reached(&self.ask(asked, &address).await);
            if count > most {
                (best, most) = (Some(address.clone()), count);
            }
            tried.push(address);
            if most == peers.len() || tried.len() > CANDIDATES_MAX {
                break;
            }
        }
        best
    }

    /// The address for a node that has no peer to ask, if it should change.
    async fn follow_route(&self, detection: AddressDetection, is_lost: bool) -> Option<String> {
        // A seed on this machine shows the right network. Any other may follow the default route.
        let mut found = own_address::routing_to(self.seed_addresses().filter(is_own));
        if found.is_empty() {
            found = own_address::routing_to(self.seed_addresses());
        }
        let current = &self.ours.hello.address;
        if found.iter().any(|it| self.with_port(*it) == *current) {
            return None;
        }
        let has_moved = |first: &SocketAddr| self.with_port(*first) != *current;
        let first = self.monitor.first_address;
        if is_lost || self.monitor.seeds.is_empty() && first.as_ref().is_some_and(has_moved) {
            let mut others = spawn_blocking(own_address::of_interfaces).await.ok()?;
            // A new lease is in the same network, so it shares the longest prefix.
            others.sort_by_key(|it| first.map(|first| bits(first) ^ bits(*it)));
            found.extend(others);
        }
        found.into_iter().find(|it| self.listen_for(*it, detection)).map(|it| self.with_port(it))
    }

    /// Whether the peer port can be reached at `candidate`. Opens it for its IP version, if allowed.
    fn listen_for(&self, mut candidate: SocketAddr, detection: AddressDetection) -> bool {
        candidate.set_port(self.port());
        if detection == AddressDetection::AnyVersion
            // This fails if the port is open already.
            && let Ok(listener) = own_address::listen_on_all(candidate)
        {
            let _ = self.listeners.try_send(listener); // There is space for the only one.
        }
        candidate.is_ipv4() || detection != AddressDetection::Ipv4Only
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

    fn with_port(&self, mut address: SocketAddr) -> String {
        address.set_port(self.port());
        address.to_string()
    }

    fn port(&self) -> u16 {
        own_address::port_of(&self.ours.hello.address).expect("an advertised address has a port")
    }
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

fn bits(address: SocketAddr) -> u128 {
    match address {
        SocketAddr::V4(it) => it.ip().to_ipv6_mapped().to_bits(),
        SocketAddr::V6(it) => it.ip().to_bits(),
    }
}
