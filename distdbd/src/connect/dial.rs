//! Dials every member that is not connected. Nodes are identified by their ids, never by their
//! addresses.
//!
//! At the addresses of `--join`, a new node with a token asks to join. A member also tries them, less
//! often, while another member is missing: all members may have new addresses (M8).
//!
//! A member that returns dials by itself. So while there is a leader, absent non-voters are dialled
//! rarely. The exception is for `distdbd recover`, which listens briefly for members that it does not
//! know: the leader keeps dialling those that it has never met.
//!
//! A removed node that starts again exits with 0 when a member reports its removal. If the members'
//! keys or addresses have all changed, it only finds no peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use common::cluster::hello::HelloError;
use common::identity::{Incarnation, NodeId};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::join;
use crate::join::seeds::JoinSeeds;
use crate::peers::dial_event::{DialEvent, DialTarget};
use crate::peers::handshake::{self, HandshakeError};
use crate::peers::{PeerInput, SharedPeerState, link, twin_detection};

/// The pause after the first failure; it doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// The longest pause. A peer that is back is found within this time, or at once if it dials itself.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// If a member has answered this often without dialling back, it can't reach this node.
const KNOCKS_MAX: u32 = 3;

/// The shortest pause after a handshake that has succeeded: the link is on its way.
const ANSWERED_PAUSE: Duration = Duration::from_millis(250);

/// In a cluster of more members than this, each member adds this much to the shortest pause. A node
/// that joins or starts is dialled by all, and a handshake costs as much as dozens of messages.
const FEW_MEMBERS: usize = 8;
const MEMBER_PAUSE: Duration = Duration::from_millis(5);

/// After so many attempts, the pause for an absent non-voter is this long for each absent member. So
/// all of them together cost ten attempts a second.
const EAGER_ATTEMPTS: u32 = 10;
const ABSENT_PAUSE: Duration = Duration::from_millis(100);

/// The pause for a seed while only non-voters are absent.
const SEED_PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct DialState {
    address: String,
    /// False for a new member that has connected before this node has heard of it.
    is_wanted: bool,
    phase: DialPhase,
    pause: Duration,
    /// How often in a row it has answered without a link being made.
    knocks: u32,
    was_linked: bool,
    /// If it may be dialled rarely: the pause for that, and the attempts since it may.
    rare: Option<(Duration, u32)>,
    /// The last trouble, to log it only once.
    trouble: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DialPhase {
    Waiting(Instant),
    Trying,
    /// Since this time.
    Linked(Instant),
}

/// Keeps this node connected to all members until the process ends, or is found to be a twin.
pub(crate) struct PeerDialler {
    shared: SharedPeerState,
    seeds: Arc<JoinSeeds>,
    events: mpsc::UnboundedReceiver<DialEvent>,
    targets: BTreeMap<DialTarget, DialState>,
    linked: BTreeMap<NodeId, Incarnation>,
}

impl PeerDialler {
    pub(crate) fn new(
        shared: SharedPeerState,
        seeds: JoinSeeds,
        events: mpsc::UnboundedReceiver<DialEvent>,
    ) -> Self {
        Self {
            shared,
            seeds: Arc::new(seeds),
            events,
            targets: BTreeMap::new(),
            linked: BTreeMap::new(),
        }
    }

    /// Returns the reason if this node is denied for good.
    pub(crate) async fn run(mut self) -> Option<String> {
        self.reconcile();
        while !self.shared.excluded.is_cancelled() {
            let due = self.targets.values().filter_map(DialState::due).min();
            let wait = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = self.shared.view.changed() => changed.ok().map(|()| self.reconcile())?,
                event = self.events.recv() => {
                    if let Some(DialEvent::Tried(by, Err(HandshakeError::Denied(reason)))) = &event
                        && self.is_last_hope(by)
                    {
                        return Some(reason.clone());
                    }
                    self.on_event(event?);
                }
                () = wait => self.try_due(),
            }
        }
        twin_detection::announce(&self.seeds.addresses, &self.shared);
        None
    }

    /// Whether joining has failed at all other addresses. A stranger may answer at any one of them.
    fn is_last_hope(&self, seed: &DialTarget) -> bool {
        !self.has_joined()
            && self.targets.iter().all(|(other, state)| other == seed || !state.trouble.is_empty())
    }

    fn has_joined(&self) -> bool {
        self.shared.view.borrow().hello.cluster.is_some()
    }

    /// Updates the list of members to dial.
    fn reconcile(&mut self) {
        let view = self.shared.view.borrow_and_update().clone();
        let has_joined = view.hello.cluster.is_some();
        let is_whole = view.members.values().all(|member| member.linked_at.is_some());
        let size_pause = size_pause(view.members.len());
        let mut wanted: BTreeMap<DialTarget, String> = BTreeMap::new();
        if has_joined {
            let members = view.members.iter();
            wanted.extend(members.map(|(id, it)| (DialTarget::Member(*id), it.address.clone())));
        }
        let dials_seeds = if has_joined { !is_whole } else { !self.seeds.joins_by_secret() };
        if dials_seeds {
            wanted.extend(
                self.seeds
                    .addresses
                    .iter()
                    .map(|seed| (DialTarget::Seed(seed.clone()), seed.clone())),
            );
        }
        self.targets.retain(|target, state| {
            state.is_wanted = wanted.contains_key(target);
            state.is_wanted || state.phase == DialPhase::Trying
        });
        for (target, address) in wanted {
            let linked = &self.linked;
            let is_linked = |id| linked.contains_key(id);
            let now = Instant::now();
            let phase = match &target {
                DialTarget::Member(id) if is_linked(id) => DialPhase::Linked(now),
                // The members' own addresses come first.
                DialTarget::Seed(_) if has_joined => DialPhase::Waiting(now + PAUSE_MAX),
                // Most likely it dials this node, and need not be asked to.
                DialTarget::Member(id) if !view.hello.is_dialler_to(*id) => {
                    DialPhase::Waiting(now + size_pause)
                }
                DialTarget::Member(_) | DialTarget::Seed(_) => DialPhase::Waiting(now),
            };
            let fresh = || DialState::new(address.clone(), phase);
            let is_seed = matches!(target, DialTarget::Seed(_));
            let state = self.targets.entry(target).or_insert_with(fresh);
            state.is_wanted = true;
            if is_seed && has_joined {
                state.pause = PAUSE_MAX;
            }
            if state.address != address {
                state.address = address;
                state.hurry();
            }
        }
        self.slow_down();
    }

    /// Decides which targets may be dialled rarely.
    fn slow_down(&mut self) {
        let view = self.shared.view.borrow();
        self.shared.link_errors.retain(|node| view.members.contains_key(node));
        let absent = || view.members.values().filter(|member| member.linked_at.is_none());
        let pause = ABSENT_PAUSE * u32::try_from(absent().count()).unwrap_or(0);
        let leads = view.leader == Some(view.hello.node);
        for (target, state) in &mut self.targets {
            let pause = match target {
                _ if view.leader.is_none() => None,
                DialTarget::Seed(_) => absent().all(|member| !member.votes).then_some(SEED_PAUSE),
                DialTarget::Member(_) if leads && !state.was_linked => None,
                DialTarget::Member(id) => {
                    view.members.get(id).filter(|it| !it.votes).map(|_| pause)
                }
            };
            let attempts = state.rare.map_or(0, |(_, attempts)| attempts);
            state.rare = pause.map(|pause| (pause, attempts));
            if let (None, DialPhase::Waiting(due)) = (pause, &mut state.phase) {
                *due = (Instant::now() + PAUSE_MAX).min(*due);
            }
        }
    }

    fn on_event(&mut self, event: DialEvent) {
        match event {
            DialEvent::Linked(peer, incarnation) => {
                self.linked.insert(peer, incarnation);
                self.shared.link_errors.clear(peer);
                // A member that has just connected to this node may not be among the targets yet.
                if let Some(state) = self.targets.get_mut(&DialTarget::Member(peer)) {
                    state.phase = DialPhase::Linked(Instant::now());
                    state.knocks = 0;
                    state.was_linked = true;
                    state.rare = None;
                }
            }
            DialEvent::Unlinked(peer) => {
                self.linked.remove(&peer);
                if let Some(state) = self.targets.get_mut(&DialTarget::Member(peer)) {
                    state.on_unlinked();
                }
            }
            DialEvent::Knocked { node, incarnation, address } => {
                self.on_knocked(node, incarnation, address);
            }
            DialEvent::Tried(target, outcome) => self.on_tried(target, outcome),
        }
    }

    fn on_tried(&mut self, target: DialTarget, outcome: Result<(), HandshakeError>) {
        let has_joined = self.has_joined();
        let Some(state) = self.targets.get_mut(&target) else { return };
        // A member has answered but is not linked yet: the one with the smaller id has to dial
        // back.
        let awaited = match target {
            DialTarget::Member(peer) if !self.linked.contains_key(&peer) => Some(peer),
            DialTarget::Member(_) | DialTarget::Seed(_) => None,
        };
        state.knocks = if outcome.is_ok() && awaited.is_some() { state.knocks + 1 } else { 0 };
        let outcome = if state.knocks >= KNOCKS_MAX && state.pause == PAUSE_MAX {
            Err(HandshakeError::OneWay(self.shared.view().hello.address))
        } else {
            outcome
        };
        if let (Some(peer), Err(HandshakeError::Io(error))) = (awaited, &outcome)
            && error.kind() == std::io::ErrorKind::ConnectionRefused
        {
            // If the driver is busy, the next attempt reports it.
            let _ = self.shared.inputs.try_send(PeerInput::PortClosed(peer));
        }
        let has_failed = outcome.is_err();
        state.on_tried(&target, outcome, has_joined);
        if awaited.is_some() {
            let pause = size_pause(self.shared.view.borrow().members.len());
            state.wait_at_least(if has_failed { pause } else { pause.max(ANSWERED_PAUSE) });
        }
        if let Some(peer) = awaited
            && has_failed
        {
            self.shared.link_errors.set(peer, state.trouble.clone());
        }
        if has_failed && !state.is_wanted {
            self.targets.remove(&target);
        }
    }

    /// Dials back, unless that is already under way, or the request is older than the current link:
    /// a second link would end the first, and lose its messages.
    fn on_knocked(&mut self, node: NodeId, incarnation: Incarnation, address: String) {
        if self.linked.get(&node) == Some(&incarnation) {
            return;
        }
        let target = DialTarget::Member(node);
        let phase = DialPhase::Waiting(Instant::now());
        let fresh = || DialState { is_wanted: false, ..DialState::new(String::new(), phase) };
        let state = self.targets.entry(target).or_insert_with(fresh);
        if state.phase != DialPhase::Trying {
            state.address = address;
            state.phase = phase;
            self.try_due();
        }
    }

    fn try_due(&mut self) {
        let now = Instant::now();
        let is_due = |state: &DialState| state.due().is_some_and(|due| due <= now);
        let due: Vec<_> = self.targets.iter().filter(|(_, state)| is_due(state)).collect();
        let due: Vec<_> = due.into_iter().map(|(t, s)| (t.clone(), s.address.clone())).collect();
        for (target, address) in due {
            if let Some(state) = self.targets.get_mut(&target) {
                state.phase = DialPhase::Trying;
            }
            self.spawn(target, address);
        }
    }

    fn spawn(&self, target: DialTarget, address: String) {
        let shared = self.shared.clone();
        let seeds = Arc::clone(&self.seeds);
        let keeps_failing = self.targets.get(&target).is_some_and(|it| it.pause == PAUSE_MAX);
        let was_invited = seeds.token.is_some() || seeds.secret.is_some();
        let is_stranded = keeps_failing && self.linked.is_empty() && was_invited;
        tokio::spawn(async move {
            if shared.excluded.is_cancelled() {
                return;
            }
            let outcome = match target {
                DialTarget::Seed(_) => join::request_any(&address, &seeds, &shared).await,
                DialTarget::Member(node) => match attempt(node, &address, &shared).await {
                    // The member that welcomed this node has failed before it informed this one.
                    Err(HandshakeError::RefusedBy(refused))
                        if is_stranded && refused.reason == HelloError::Stranger.to_string() =>
                    {
                        join::request(&address, &seeds, &shared).await
                    }
                    outcome => outcome,
                },
            };
            if let Err(HandshakeError::Twin { reason, twin }) = &outcome {
                twin_detection::stay_out(&address, twin, reason, &shared).await;
            } else if let Err(HandshakeError::Removed | HandshakeError::RemovedWithoutRecovery) =
                outcome
            {
                let may_be_recovery = matches!(outcome, Err(HandshakeError::Removed));
                let _ = shared.inputs.send(PeerInput::Removed { address, may_be_recovery }).await;
            }
            let _ = shared.dial.send(DialEvent::Tried(target, outcome));
        });
    }
}

/// The shortest pause between two attempts, with so many other members.
fn size_pause(members: usize) -> Duration {
    let many = u32::try_from(members.saturating_sub(FEW_MEMBERS)).unwrap_or(u32::MAX);
    MEMBER_PAUSE.saturating_mul(many).min(PAUSE_MAX)
}

impl DialState {
    fn new(address: String, phase: DialPhase) -> Self {
        Self {
            address,
            is_wanted: true,
            phase,
            pause: PAUSE_MIN,
            knocks: 0,
            was_linked: matches!(phase, DialPhase::Linked(_)),
            rare: None,
            trouble: String::new(),
        }
    }

    fn due(&self) -> Option<Instant> {
        match self.phase {
            DialPhase::Waiting(due) => Some(due),
            DialPhase::Trying | DialPhase::Linked(_) => None,
        }
    }

    fn wait_at_least(&mut self, pause: Duration) {
        if let DialPhase::Waiting(due) = &mut self.phase {
            *due = (Instant::now() + pause).max(*due);
        }
    }

    fn hurry(&mut self) {
        if let DialPhase::Waiting(due) = &mut self.phase {
            *due = Instant::now();
            self.pause = PAUSE_MIN;
        }
    }

    /// Tries again soon. If the link was very short, waits longer, since something is wrong with
    /// it.
    fn on_unlinked(&mut self) {
        if let DialPhase::Linked(since) = self.phase
            && since.elapsed() >= PAUSE_MAX
        {
            self.pause = PAUSE_MIN;
            self.trouble.clear();
        }
        self.wait();
    }

    fn wait(&mut self) {
        self.phase = DialPhase::Waiting(Instant::now() + self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    /// Tries again later. If the attempt has led to a link, the driver reports that separately,
    /// before or after this.
    fn on_tried(
        &mut self,
        target: &DialTarget,
        outcome: Result<(), HandshakeError>,
        has_joined: bool,
    ) {
        let trouble = outcome.err().map(|error| error.to_string()).unwrap_or_default();
        let is_new_error = !trouble.is_empty() && trouble != self.trouble;
        if is_new_error && !has_joined {
            tracing::warn!(
                address = self.address,
                trouble,
                "can't join through this address; retrying. Check that the member is running and \
                 that no firewall blocks it; if it has another address, use --join TOKEN,HOST:PORT"
            );
        } else if is_new_error {
            tracing::info!(?target, address = self.address, trouble, "can't connect");
        }
        self.trouble = trouble;
        if self.phase == DialPhase::Trying {
            self.wait();
        }
        if let Some((pause, attempts)) = self.rare {
            self.rare = Some((pause, attempts.saturating_add(1)));
            if attempts >= EAGER_ATTEMPTS {
                self.wait_at_least(pause);
            }
        }
    }
}

/// Connects to a member. If this node has the smaller id, the connection stays; if not, it only
/// asks to be dialled back.
async fn attempt(
    node: NodeId,
    address: &str,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let ours = shared.view();
    // Also before the handshake, or the member would count this node as connected for a moment.
    if ours.members.get(&node).is_some_and(|member| shared.faults.is_cut_off(&member.name)) {
        return Err(HandshakeError::Fault);
    }
    let (channel, theirs) = handshake::dial(node, address, &ours).await?;
    if shared.faults.is_cut_off(&theirs.hello.name) {
        return Err(HandshakeError::Fault);
    }
    if ours.hello.is_dialler_to(theirs.hello.node) {
        link::start(channel, theirs, &ours.hello, shared).await;
    }
    Ok(())
}
