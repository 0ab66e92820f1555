//! Checks that peers can reach this node's advertised address. If the address was detected rather
//! than configured, this module also corrects it.
//!
//! # The rules
//!
//! 1. The node asks a few peers to [dial it back](crate::join::dial_back): at its first link, then
//!    in rotation. Without a link or an answer, it also asks the seeds, since all stored addresses
//!    may be wrong.
//! 2. If a peer fails to reach the node, the node asks all members, and repeats that until none
//!    fails. Both sides report a failure only when it occurs a second time.
//! 3. After each check of a detected address, [`choice`] decides which other addresses to test, and
//!    whether to switch to one.
//!
//! A new address reaches the other members as a new version of this member's record. Working links
//! stay open.

mod choice;
mod ranking;
mod round;

use std::net::SocketAddr;
use std::time::Duration;

use distdb_protocol::invitation::secret::ClusterSecret;
use distdb_protocol::time::Time;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::connect::address_monitor::choice::AddressChooser;
use crate::connect::address_monitor::round::{AddressState, CheckRound};
use crate::join::own_address::AddressDetection;
use crate::join::seeds::JoinSeeds;
use crate::peers::{PeerLinkClusterView, SharedPeerState, address};

/// The pause between two rounds of checking that peers can reach this node's advertised address.
const ROUND_PAUSE: Duration = Duration::from_secs(2);

/// Slows down the checks of this node's advertised address while a peer can't reach it. The pause
/// between checks is then at least this time multiplied by the number of members.
///
/// This limits the load, because each such check involves all members. One member that can dial
/// nobody makes all the others run these checks.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(100);

/// How often the host names in `--join` are resolved again. This node prefers to advertise the
/// local address from which it reaches those hosts, so it needs their current IP addresses.
const LOOK_UP_PAUSE: Duration = Duration::from_secs(30);

/// Periodically checks that peers can reach this node's advertised address.
pub(crate) struct AddressMonitor {
    /// How the advertised address was detected automatically. `None` if the operator has configured
    /// the address, in which case the monitor never changes it.
    detection: Option<AddressDetection>,
    seeds: Vec<String>,
    secret: Option<ClusterSecret>,
    /// The address that was advertised when the process started, unless that was a host name.
    first_address: Option<SocketAddr>,
    /// The seeds' IP addresses, from the latest look-up that found any.
    known_seeds: watch::Sender<Vec<SocketAddr>>,
}

impl AddressMonitor {
    pub(crate) fn new(detection: Option<AddressDetection>, seeds: &JoinSeeds) -> Self {
        Self {
            detection,
            seeds: seeds.addresses.clone(),
            secret: seeds.secret,
            first_address: None,
            known_seeds: watch::Sender::default(),
        }
    }

    /// Keeps checking this node's advertised address. Stops early if another process turns out to
    /// run as the same member.
    ///
    /// If the node needs to listen on the other IP version too, the new listener is sent to
    /// `listeners`.
    pub(super) async fn run(
        mut self,
        shared: SharedPeerState,
        listeners: mpsc::Sender<TcpListener>,
    ) {
        self.first_address = shared.view().hello.address.parse().ok();
        tokio::select! {
            () = self.run_rounds(&shared, &listeners) => {}
            () = self.keep_resolving(&shared), if self.detection.is_some() => {}
        }
    }

    async fn run_rounds(&self, shared: &SharedPeerState, listeners: &mpsc::Sender<TcpListener>) {
        let began = Instant::now();
        let mut chooser = AddressChooser::default();
        let mut state = AddressState::Unchecked;
        let mut views = shared.views();
        let mut number = 0;
        while !shared.excluded.is_cancelled() {
            let ours = shared.view();
            let had_links = ours.has_links();
            let members = ours.members.len();
            if state == AddressState::Reached && !had_links {
                state = AddressState::Unchecked;
            }
            let detected = self.detection.and(ours.hello.address.parse::<SocketAddr>().ok());
            let unchecked = |state| detected.filter(|_| state == AddressState::Unchecked);
            shared.addresses.set_unchecked(unchecked(state).map(|address| address.ip()));
            if self.detection.is_some() || members > 0 {
                // Another node must dial this one to test its address. If no member is connected,
                // the `--join` hosts are asked to, so resolve their names. Once a member connects,
                // they are no longer needed.
                let seeds = tokio::select! {
                    biased;
                    _ = views.wait_for(PeerLinkClusterView::has_links) => Vec::new(),
                    seeds = self.resolve_seeds(&ours.hello.address) => seeds,
                };
                let round = CheckRound { monitor: self, shared, listeners, ours, seeds, number };
                state = round.run(Time(began.elapsed()), state, &mut chooser).await;
            }
            let mut pause = ROUND_PAUSE;
            if had_links {
                shared.addresses.set_unchecked(unchecked(state).map(|address| address.ip()));
            }
            if had_links && state == AddressState::Failing {
                pause = pause.max(PAUSE_PER_MEMBER * u32::try_from(members).unwrap_or(0));
            }
            number += 1;
            let first_link = views.wait_for(|view| !had_links && view.has_links());
            if timeout(pause, first_link).await.is_ok_and(|result| result.is_err()) {
                return; // The process is ending.
            }
        }
        shared.addresses.set_own(None);
        shared.addresses.set_better(None);
    }

    async fn keep_resolving(&self, shared: &SharedPeerState) {
        loop {
            self.resolve_seeds(&shared.view().hello.address).await;
            sleep(LOOK_UP_PAUSE).await;
        }
    }

    async fn resolve_seeds(&self, own: &str) -> Vec<String> {
        let mut look_ups = JoinSet::new();
        for seed in self.seeds.clone() {
            let own = own.to_owned();
            look_ups.spawn(async move { address::each_of(&own, &seed).await });
        }
        let mut addresses = Vec::<String>::new();
        while let Some(ended) = look_ups.join_next().await {
            addresses.extend(ended.into_iter().flatten().flatten());
        }
        if !addresses.is_empty() {
            self.known_seeds.send_replace(
                addresses.iter().filter_map(|address| address.parse().ok()).collect(),
            );
        }
        addresses
    }
}
