//! Dials every member that is not connected. Nodes are identified by their ids, never by their
//! addresses.
//!
//! A new node with a token dials the addresses of `--join` (the seeds), and asks to join. A member
//! also dials the seeds, less often, while another member is missing, because all members may have
//! new addresses (M8 in `spec/PROPERTIES.md`).
//!
//! A member that comes back dials the others itself. So while there is a leader, absent non-voters
//! are dialled rarely. But the leader keeps dialling members that it has never been linked to. Such
//! a member may run `distdbd recover`, which listens only briefly for members that it does not
//! know.
//!
//! A removed node that starts again exits with 0 when a member reports its removal. If the members'
//! keys or addresses have all changed, it only finds no peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use common::cluster::hello::HelloError;
use distdb_protocol::identity::{Incarnation, NodeId};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::join;
use crate::join::seeds::JoinSeeds;
use crate::peers::dial_event::{DialEvent, DialTarget};
use crate::peers::handshake::{self, HandshakeError};
use crate::peers::{PeerInput, SharedPeerState, link, twin_detection};

/// The pause after the first failed attempt to dial. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// The limit of the exponential backoff. A peer that comes back is found within this time, or at
/// once if it dials this node.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Detects a member that can't reach this node. This node may ask a member to open the link from
/// its side. If the member agrees this many times in a row, but no link appears, the member
/// presumably can't get through.
const ANSWERS_WITHOUT_LINK_MAX: u32 = 3;

/// How long to wait for a link after a successful handshake with a member, before dialling it
/// again.
///
/// A handshake does not always create the link. It may only ask the member to open the link from
/// its side, which takes a moment.
const ANSWERED_PAUSE: Duration = Duration::from_millis(250);

/// In a large cluster, nodes dial less often: each member beyond this number adds
/// [`PAUSE_PER_MEMBER`] to the minimum pause between attempts. The reason is that all members dial
/// a node that joins or starts, and each handshake costs as much as dozens of messages.
const SMALL_CLUSTER_MEMBERS: usize = 8;
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(5);

/// Peers that are not urgently needed, such as absent non-voters, are dialled this many times at
/// the normal rate. After that, they are retried more slowly.
const EAGER_ATTEMPTS: u32 = 10;
/// Slows down the dialling of absent non-voters. Each is retried after this time multiplied by the
/// number of absent members. So these retries total about ten per second, however many are absent.
const PAUSE_PER_ABSENT_MEMBER: Duration = Duration::from_millis(100);

/// The pause between attempts to dial a `--join` address, while there is a leader and all voters
/// are connected.
///
/// A member dials these addresses to find members that are missing. If only non-voters are missing,
/// that is not urgent.
const SEED_PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct DialState {
    address: String,
    /// Whether to keep dialling this peer after a failed attempt. If false, it gets only one
    /// attempt. An example is a peer that has asked to be dialled back, but is not in this node's
    /// member list yet.
    is_wanted: bool,
    phase: DialPhase,
    pause: Duration,
    /// The number of consecutive handshakes that succeeded without resulting in a link.
    answers_without_link: u32,
    was_linked: bool,
    /// Slows down the dialling of a peer that is not urgently needed, such as a non-voter. `None`
    /// for all other peers.
    ///
    /// The pair is `(minimum pause between attempts, attempts so far)`. The first
    /// [`EAGER_ATTEMPTS`] attempts are exempt from the pause.
    slow_retry: Option<(Duration, u32)>,
    /// The error of the latest attempt, or an empty string. A repeated error is not logged again.
    last_error: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DialPhase {
    Waiting(Instant),
    Trying,
    /// The peer is connected, and has been since this time.
    Linked(Instant),
}

/// Keeps this node connected to all members. It stops if this process turns out to duplicate
/// another running node.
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

    /// Runs the dialler. Returns `Some(reason)` if this node's request to join is denied
    /// permanently.
    pub(crate) async fn run(mut self) -> Option<String> {
        self.update_targets();
        while !self.shared.excluded.is_cancelled() {
            let due = self.targets.values().filter_map(DialState::due).min();
            let wait = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = self.shared.view.changed() => {
                    changed.ok()?;
                    self.update_targets();
                }
                event = self.events.recv() => {
                    if let Some(DialEvent::Tried(by, Err(HandshakeError::Denied(reason)))) = &event
                        && self.have_other_seeds_failed(by)
                    {
                        return Some(reason.clone());
                    }
                    self.on_event(event?);
                }
                () = wait => self.dial_due_targets(),
            }
        }
        twin_detection::announce(&self.seeds.addresses, &self.shared);
        None
    }

    /// Whether a denial of this node's join request by `seed` is final. It is final only if the
    /// node has not joined yet, and all other `--join` addresses have failed too. One denial is not
    /// enough, because that address may belong to an unrelated node.
    fn have_other_seeds_failed(&self, seed: &DialTarget) -> bool {
        !self.has_joined()
            && self
                .targets
                .iter()
                .all(|(other, state)| other == seed || !state.last_error.is_empty())
    }

    fn has_joined(&self) -> bool {
        self.shared.view.borrow().hello.cluster.is_some()
    }

    /// Updates the set of members and seeds that this node dials, to match its view of the cluster.
    fn update_targets(&mut self) {
        let view = self.shared.view.borrow_and_update().clone();
        let has_joined = view.hello.cluster.is_some();
        let are_all_linked = view.members.values().all(|member| member.linked_at.is_some());
        let size_pause = pause_for_size(view.members.len());
        let mut wanted: BTreeMap<DialTarget, String> = BTreeMap::new();
        if has_joined {
            let members = view.members.iter();
            wanted.extend(
                members.map(|(id, member)| (DialTarget::Member(*id), member.address.clone())),
            );
        }
        let dials_seeds = if has_joined { !are_all_linked } else { !self.seeds.joins_by_secret() };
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
                // Once this node has joined, the `--join` addresses are only a fallback. Delay
                // dialling them, so that the members' known addresses are tried first.
                DialTarget::Seed(_) if has_joined => DialPhase::Waiting(now + PAUSE_MAX),
                // The other member has the smaller id, so it is the one that opens the link. Give
                // it time to do so, before dialling it to ask for a call back.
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
                state.retry_now();
            }
        }
        self.update_slow_retries();
    }

    /// Decides which peers are dialled at a slower rate. While there is no leader, all are dialled
    /// at the normal rate.
    ///
    /// With a leader, non-voters are dialled slowly. So are the `--join` addresses, if all voters
    /// are connected. As an exception, the leader never slows down for a member that it has not yet
    /// been connected to.
    fn update_slow_retries(&mut self) {
        let view = self.shared.view.borrow();
        self.shared.link_errors.retain(|node| view.members.contains_key(node));
        let absent = || view.members.values().filter(|member| member.linked_at.is_none());
        let pause = PAUSE_PER_ABSENT_MEMBER * u32::try_from(absent().count()).unwrap_or(0);
        let leads = view.leader == Some(view.hello.node);
        for (target, state) in &mut self.targets {
            let pause = match target {
                _ if view.leader.is_none() => None,
                DialTarget::Seed(_) => absent().all(|member| !member.votes).then_some(SEED_PAUSE),
                DialTarget::Member(_) if leads && !state.was_linked => None,
                DialTarget::Member(id) => {
                    view.members.get(id).filter(|member| !member.votes).map(|_| pause)
                }
            };
            let attempts = state.slow_retry.map_or(0, |(_, attempts)| attempts);
            state.slow_retry = pause.map(|pause| (pause, attempts));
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
                // A member that has just connected may have no entry yet in `targets`, the peers to
                // dial.
                if let Some(state) = self.targets.get_mut(&DialTarget::Member(peer)) {
                    state.phase = DialPhase::Linked(Instant::now());
                    state.answers_without_link = 0;
                    state.was_linked = true;
                    state.slow_retry = None;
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
        // `awaited` is the dialled member, if there is still no link to it. A successful handshake
        // does not imply a link: if that member has the smaller id, it must still dial back.
        let awaited = match target {
            DialTarget::Member(peer) if !self.linked.contains_key(&peer) => Some(peer),
            DialTarget::Member(_) | DialTarget::Seed(_) => None,
        };
        state.answers_without_link =
            if outcome.is_ok() && awaited.is_some() { state.answers_without_link + 1 } else { 0 };
        let outcome =
            if state.answers_without_link >= ANSWERS_WITHOUT_LINK_MAX && state.pause == PAUSE_MAX {
                Err(HandshakeError::OneWay(self.shared.view().hello.address))
            } else {
                outcome
            };
        if let (Some(peer), Err(HandshakeError::Io(error))) = (awaited, &outcome)
            && error.kind() == std::io::ErrorKind::ConnectionRefused
        {
            // Report that the member's port is closed. If the queue is full, the report is dropped,
            // and the next failed attempt repeats it.
            let _ = self.shared.inputs.try_send(PeerInput::PortClosed(peer));
        }
        let has_failed = outcome.is_err();
        state.on_tried(&target, outcome, has_joined);
        if awaited.is_some() {
            let pause = pause_for_size(self.shared.view.borrow().members.len());
            state.wait_at_least(if has_failed { pause } else { pause.max(ANSWERED_PAUSE) });
        }
        if let Some(peer) = awaited
            && has_failed
        {
            self.shared.link_errors.set(peer, state.last_error.clone());
        }
        if has_failed && !state.is_wanted {
            self.targets.remove(&target);
        }
    }

    /// Dials a member that has asked to be dialled back. `incarnation` identifies the current run
    /// of its process.
    ///
    /// Does nothing if an attempt is under way, or if that same process is already connected. A
    /// second link would replace the first, and lose the messages in flight.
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
            self.dial_due_targets();
        }
    }

    fn dial_due_targets(&mut self) {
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
        let keeps_failing = self.targets.get(&target).is_some_and(|state| state.pause == PAUSE_MAX);
        let was_invited = seeds.token.is_some() || seeds.secret.is_some();
        let is_stranded = keeps_failing && self.linked.is_empty() && was_invited;
        tokio::spawn(async move {
            if shared.excluded.is_cancelled() {
                return;
            }
            let outcome = match target {
                DialTarget::Seed(_) => join::request_any(&address, &seeds, &shared).await,
                DialTarget::Member(node) => match dial_member(node, &address, &shared).await {
                    // The dialled member doesn't know that this node has joined. The member that
                    // admitted this node may have crashed before telling the others. So send the
                    // join request again, to the dialled member.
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

/// Returns the minimum pause between attempts to dial a member, given the number of other members.
fn pause_for_size(members: usize) -> Duration {
    let many = u32::try_from(members.saturating_sub(SMALL_CLUSTER_MEMBERS)).unwrap_or(u32::MAX);
    PAUSE_PER_MEMBER.saturating_mul(many).min(PAUSE_MAX)
}

impl DialState {
    fn new(address: String, phase: DialPhase) -> Self {
        Self {
            address,
            is_wanted: true,
            phase,
            pause: PAUSE_MIN,
            answers_without_link: 0,
            was_linked: matches!(phase, DialPhase::Linked(_)),
            slow_retry: None,
            last_error: String::new(),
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

    fn retry_now(&mut self) {
        if let DialPhase::Waiting(due) = &mut self.phase {
            *due = Instant::now();
            self.pause = PAUSE_MIN;
        }
    }

    /// Schedules the next attempt after a link has ended. The backoff is reset unless the link was
    /// very short-lived, which suggests a persistent problem.
    fn on_unlinked(&mut self) {
        if let DialPhase::Linked(since) = self.phase
            && since.elapsed() >= PAUSE_MAX
        {
            self.pause = PAUSE_MIN;
            self.last_error.clear();
        }
        self.wait();
    }

    fn wait(&mut self) {
        self.phase = DialPhase::Waiting(Instant::now() + self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    /// Handles the end of an attempt to dial: logs its error if that is new, and schedules the next
    /// attempt. If the attempt has opened a link, a separate `DialEvent::Linked` reports that,
    /// before or after this call.
    fn on_tried(
        &mut self,
        target: &DialTarget,
        outcome: Result<(), HandshakeError>,
        has_joined: bool,
    ) {
        let trouble = outcome.err().map(|error| error.to_string()).unwrap_or_default();
        let is_new_error = !trouble.is_empty() && trouble != self.last_error;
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
        self.last_error = trouble;
        if self.phase == DialPhase::Trying {
            self.wait();
        }
        if let Some((pause, attempts)) = self.slow_retry {
            self.slow_retry = Some((pause, attempts.saturating_add(1)));
            if attempts >= EAGER_ATTEMPTS {
                self.wait_at_least(pause);
            }
        }
    }
}

/// Connects to a member. If this node has the smaller id, the connection becomes their link.
/// Otherwise it only asks the member to dial back.
async fn dial_member(
    node: NodeId,
    address: &str,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let ours = shared.view();
    // If fault injection has cut off this member, fail before the handshake. With only the check
    // after it, the member would briefly see this node as connected.
    if ours.members.get(&node).is_some_and(|member| shared.faults.is_cut_off(&member.name)) {
        return Err(HandshakeError::Fault);
    }
    let (channel, theirs) = handshake::dial(node, address, &ours).await?;
    if shared.faults.is_cut_off(&theirs.name) {
        return Err(HandshakeError::Fault);
    }
    if ours.hello.is_dialler_to(theirs.node) {
        link::start(channel, theirs, shared).await;
    }
    Ok(())
}
