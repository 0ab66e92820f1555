//! Checks that peers can reach this node's advertised address, and corrects one that was detected.
//!
//! # The rules
//!
//! 1. The node asks a few peers to [dial it back](dial_back): at its first link, then in rotation.
//!    Without a link or an answer, it also asks the seeds, since all stored addresses may be wrong.
//! 2. If one fails, it asks all members, and repeats that until none fails. Both sides report a
//!    failure only the second time.
//! 3. A detected address is replaced if more peers reach another address of this machine. So one
//!    that works for all is never given up, unless the machine has lost it for some time.
//! 4. Earlier versions don't dial back. If only they answer, the node guesses, but only if it has
//!    nothing to lose: for some time, its address is lost or it has no link. If a guess brings no
//!    link, the next one undoes it.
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
use tokio::time::{Instant, timeout};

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

/// So many failing rounds in a row try other addresses. After that, one in so many does, since the
/// fault is probably that of a peer.
const SEARCH_ROUNDS: usize = 8;

/// How long a node keeps an address that its machine has lost, or at which no earlier version dials
/// it. A network that restarts is back by then.
const GRACE_TIME: Duration = Duration::from_secs(6);

/// How long a node with links waits for the addresses of its seeds: one silent name server.
const RESOLVING_TIME_MAX: Duration = Duration::from_secs(7);

/// The most peers that a finding names.
const NAMED_MAX: usize = 3;

/// How long a round waits until a new address is on the disk.
const SAVING_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AddressState {
    Unchecked,
    Reached,
    Failing,
    /// Only members of earlier versions answer, and none has a link.
    Unlinked,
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
        let mut state = AddressState::Unchecked;
        let mut views = shared.views();
        let mut number = 0;
        self.first_address = shared.view().hello.address.parse().ok();
        let mut doubted_since = None;
        let mut failing_rounds = 0_usize;
        while !shared.excluded.is_cancelled() {
            let ours = shared.view();
            let had_links = ours.has_links();
            let members = ours.members.len();
            if state == AddressState::Reached && !had_links {
                state = AddressState::Unchecked;
            }
            let detected = self.detection.and(ours.hello.address.parse::<SocketAddr>().ok());
            let unchecked = |state| detected.filter(|_| state == AddressState::Unchecked);
            shared.addresses.set_unchecked(unchecked(state).map(|it| it.ip()));
            let is_lost = detected.is_some_and(|it| !is_own(&it));
            let is_doubted = is_lost || state == AddressState::Unlinked;
            doubted_since = is_doubted.then(|| doubted_since.unwrap_or_else(Instant::now));
            let may_change = match doubted_since {
                Some(since) => since.elapsed() >= GRACE_TIME,
                None => {
                    failing_rounds < SEARCH_ROUNDS || failing_rounds.is_multiple_of(SEARCH_ROUNDS)
                }
            };
            if self.detection.is_some() || members > 0 {
                // A node with a link waits for no name server.
                let seeds = tokio::select! {
                    biased;
                    _ = views.wait_for(PeerLinkClusterView::has_links) => Vec::new(),
                    seeds = self.resolve_seeds(&ours.hello.address) => seeds,
                };
                let shared = &shared;
                let listeners = &listeners;
                let before = ours.hello.address.clone();
                let round = CheckRound { monitor: &self, shared, listeners, ours, seeds, number };
                state = round.run(state, is_lost, may_change).await;
                failing_rounds =
                    if state == AddressState::Failing { failing_rounds + 1 } else { 0 };
                if shared.view.borrow().hello.address != before {
                    doubted_since = None;
                    failing_rounds = 0;
                }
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

    async fn resolve_seeds(&self, own: &str) -> Vec<String> {
        let mut look_ups = JoinSet::new();
        for seed in self.seeds.clone() {
            let own = own.to_owned();
            look_ups.spawn(async move { address::each_of(&own, &seed).await });
        }
        let mut addresses = Vec::new();
        while let Some(ended) = look_ups.join_next().await {
            addresses.extend(ended.into_iter().flatten().flatten());
        }
        addresses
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
    async fn run(mut self, state: AddressState, is_lost: bool, may_change: bool) -> AddressState {
        if let Some(detection) = self.monitor.detection {
            // The others may be able to find this node only as a seed.
            for seed in self.seed_addresses().filter(|it| !it.ip().is_loopback()).filter(is_own) {
                self.listen_for(seed, detection);
            }
        }
        let answers = self.check(state, is_lost).await;
        let is_failing = is_lost || count(&answers, false) > 0;
        let has_verdict = answers.iter().any(|it| it.is_reached.is_some());
        let is_alone = self.ours.members.is_empty();
        let is_unlinked = !has_verdict && !is_alone && !self.shared.view.borrow().has_links();
        self.shared.addresses.set_own(self.finding(&answers, is_lost));
        let better = match self.monitor.detection.filter(|_| may_change) {
            Some(detection) if is_alone && !has_verdict => {
                self.follow_route(detection, is_lost).await
            }
            Some(_) if answers.is_empty() => None,
            Some(detection) if is_failing && has_verdict => {
                self.find_better(detection, &answers, is_lost).await
            }
            Some(detection) if is_lost || is_unlinked && state == AddressState::Unlinked => {
                self.guess(detection, &answers).await
            }
            Some(_) => Some(self.ours.hello.address.clone()),
            None => None,
        };
        if let Some(address) = better {
            self.advertise(address).await;
        }
        match state {
            _ if is_failing => AddressState::Failing,
            _ if !answers.is_empty() && is_unlinked => AddressState::Unlinked,
            _ if !answers.is_empty() => AddressState::Reached,
            AddressState::Reached => AddressState::Reached,
            AddressState::Unchecked | AddressState::Failing | AddressState::Unlinked => {
                AddressState::Unchecked
            }
        }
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
            let member = self.ours.members.iter().find(|(id, _)| self.ours.knows(**id, answer.key));
            member.map_or_else(|| answer.peer.address.clone(), |(_, it)| it.name.to_string())
        };
        let failed = answers.iter().filter(|it| it.is_reached == Some(false));
        let mut names: Vec<_> = failed.map(name_of).collect();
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
        answers: &[DialBackAnswer],
        is_lost: bool,
    ) -> Option<String> {
        let mut best = None;
        let mut most = if is_lost { 0 } else { count(answers, true) };
        let peers: Vec<_> = answers.iter().filter(|it| it.is_reached.is_some()).collect();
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
            let reached = count(&self.ask(asked, &address).await, true);
            if reached > most {
                best = Some(address.clone());
                most = reached;
            }
            tried.push(address);
            if most == peers.len() || tried.len() > CANDIDATES_MAX {
                break;
            }
        }
        best
    }

    /// Another address to try: one from which peers were reached, or else the first one, or any.
    async fn guess(
        &self,
        detection: AddressDetection,
        answers: &[DialBackAnswer],
    ) -> Option<String> {
        let mut others = spawn_blocking(own_address::of_interfaces).await.ok()?;
        others.shuffle(&mut rand::rng());
        let first = self.monitor.first_address.filter(is_own);
        let candidates = answers.iter().map(|it| it.source).chain(first).chain(others);
        candidates
            .filter(|it| self.with_port(*it) != self.ours.hello.address)
            .find(|it| self.listen_for(*it, detection))
            .map(|it| self.with_port(it))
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

fn bits(address: SocketAddr) -> u128 {
    match address {
        SocketAddr::V4(it) => it.ip().to_ipv6_mapped().to_bits(),
        SocketAddr::V6(it) => it.ip().to_bits(),
    }
}
