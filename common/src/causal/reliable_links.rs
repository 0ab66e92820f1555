//! Reliable links (perfect links: Cachin, Guerraoui, Rodrigues 2011, §2.4) over connections that
//! break: writes are sent, acknowledged, sent again, and relayed.
//!
//! A link carries the writes of each writer in the order of their counters. The receiver's clock
//! acknowledges all writes up to a counter, and `beyond` acknowledges individual later ones.
//! Heartbeats are numbered and acknowledged, too. If a member has received a heartbeat, but not the
//! writes sent before it on the same connection, these were lost. They are sent again, with
//! exponential back-off.
//!
//! A writer sends its own writes. Another node relays them if it sees in heartbeats that a member
//! lacks them: at once if that member, or this node, does not hear the writer, otherwise after a
//! few heartbeats (lazy reliable broadcast, §3.3.2). If the member lacks many writes, a heartbeat
//! counts only if it reports a newer heartbeat of the writer: until then, the writes may still be
//! in transit on a slow link.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::causal::message::{Ack, BEYOND_MAX, Beat, Message};
use crate::causal::peer::{CausalPeer, FLIGHT_BYTES_MAX};
use crate::causal::unsent::DelayedClock;
use crate::causal::write::{WRITE_BYTES_MAX, Write};
use crate::causal::{Causal, CausalTimer, Effects};
use crate::clock::{Dot, VectorClock};
use crate::identity::NodeId;
use crate::observe::{CausalDetail, CausalEvent};
use crate::time::{Time, millis};

/// The size of a message with writes, in bytes; the write that exceeds it is its last.
const MESSAGE_BYTES: usize = 64 * 1024;

/// How long a write may wait for others while earlier ones are under way, if no client waits for
/// its acknowledgement: a member's commit costs the same for one write as for ten.
const PUMP_INTERVAL: Duration = Duration::from_millis(2);

/// How long a write may wait for others if a client waits for its acknowledgement.
const PUMP_URGENT: Duration = Duration::from_millis(1);

/// A write that would make a message larger than this is sent alone.
const LARGE_BYTES: usize = 1024 * 1024;

// The longest write fits into a frame.
const _: () = assert!(LARGE_BYTES <= WRITE_BYTES_MAX);

/// The most writes that a node's disk may have lost. Peers that claim to have more are not
/// believed.
const LOST_WRITES_MAX: u64 = 1 << 40;

/// A writer's writes are relayed after this many heartbeats, even if the writer is heard.
const RELAY_BEATS: u32 = 3;

/// Up to this many bytes are relayed even if they may be under way: the link may be dead instead.
const CHEAP_BYTES_MAX: u64 = 8 * 1024;

/// How often a member is notified that it needs a state transfer.
const BEHIND_INTERVAL: Duration = Duration::from_secs(1);

/// An acknowledgement is sent after this many writes, even if no client waits for it.
const ACK_WRITES: u64 = 512;

/// After this many heartbeats with equal clocks and different states, two nodes compare their
/// states.
const DIFFERS_BEATS: u32 = 3;

/// If that did not help, they do so again after this many more.
const DIFFERS_PERIOD: u32 = 50;

impl Causal {
    /// The writes that this node has; sent after this commit.
    pub(super) fn ack(&self) -> Ack {
        let beyond = self.incoming.dots().take(BEYOND_MAX).collect();
        Ack { clock: self.clock.clone(), beyond }
    }

    /// A heartbeat that names these peers as heard.
    pub(super) fn beat(&self, now: Time, heard: impl Iterator<Item = NodeId>) -> Message {
        let last = |id: NodeId| (id, self.peers.get(&id).map_or(0, |peer| peer.beat));
        Message::Beat(Beat {
            ack: self.ack(),
            wall_ms: self.hybrid.wall_ms(now),
            ready: self.ready,
            number: self.beats,
            hears: heard.map(last).collect(),
            hash: self.store.hash(),
            disk_full: self.free_space.is_full(),
        })
    }

    /// The time of a peer's wall clock, from its last heartbeat.
    pub(crate) fn wall_ms_of(&self, peer: NodeId, now: Time) -> Option<u64> {
        let (at, wall_ms) = self.peers.get(&peer)?.wall?;
        Some(wall_ms.saturating_add(millis(now.since(at))))
    }

    /// The connected members that are not suspected.
    pub(super) fn heard(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.peers.keys().copied().filter(|peer| !self.is_suspected(*peer))
    }

    pub(super) fn on_beat(&mut self, now: Time, from: NodeId, beat: Beat, effects: &mut Effects) {
        let Beat { ack, wall_ms, ready, number, hears, hash, disk_full } = beat;
        let is_same = ack.clock == self.clock && hash != self.store.hash();
        let is_equal = ack.clock == self.clock && !is_same && ready && self.ready;
        let peer = self.peers.get_mut(&from).expect("it is connected");
        if !peer.greeted {
            peer.delayed_clock = DelayedClock::overdue(&ack.clock);
        }
        peer.greeted = true;
        self.deaf.remove(&from);
        peer.wall = Some((now, wall_ms));
        peer.ready = ready;
        peer.disk_full = disk_full;
        peer.beat = number;
        peer.hears = hears.iter().map(|(id, _)| *id).collect();
        let own = hears.iter().find(|(id, _)| *id == self.config.node).map(|(_, number)| *number);
        // With probes, a peer gets only some of the heartbeats; the prober finds one-way links.
        peer.note_heard(own, if self.probed.is_some() { 0 } else { self.beats_sent });
        peer.is_level = is_equal && self.probed.as_ref().is_some_and(|it| it.is_announced_by(own));
        let before = std::mem::replace(&mut peer.beats_heard, hears);
        peer.differs = if is_same { peer.differs + 1 } else { 0 };
        let differs = peer.differs % DIFFERS_PERIOD == DIFFERS_BEATS;
        let is_overtaken = self.known.get(&from).is_some_and(|known| !ack.clock.covers(known));
        self.on_ack(now, from, ack, effects);
        if let Some(number) = own {
            self.send_lost(now, from, number);
            self.await_delivery_to(now, from, number);
        }
        self.choose_relays(from, &before, is_overtaken);
        if differs {
            effects.observe(CausalEvent::StatesDiffer { peer: from });
            self.begin_sync(now, from, effects);
        } else if !self.ready && ready {
            self.begin_sync(now, from, effects);
        }
    }

    /// A member has acknowledged writes.
    pub(super) fn on_ack(&mut self, now: Time, from: NodeId, ack: Ack, effects: &mut Effects) {
        let Ack { clock, beyond } = ack;
        if !self.believes(&clock) {
            return;
        }
        self.owed = self.owed.max(clock.get(self.config.node));
        let known = self.known.entry(from).or_default();
        let Some(peer) = self.peers.get_mut(&from) else { return };
        let before = peer.sent.keys().map(|node| known.get(*node)).sum::<u64>();
        let mut has_progressed = false;
        if !known.covers(&clock) {
            // It was not sent any writes after these yet.
            peer.behind_sent_at = None;
            self.are_acks_due = true;
            has_progressed = true;
        }
        known.merge(&clock);
        peer.delayed_clock.sample(now, known);
        let after = peer.sent.keys().map(|node| known.get(*node)).sum::<u64>();
        peer.beyond = beyond.into_iter().collect();
        if after > before {
            peer.retry.reset();
        }
        self.is_pump_due = true;
        if has_progressed {
            self.trace(effects, |_| CausalDetail::HandleAck { peer: from, clock });
        }
    }

    /// A member has got a heartbeat of this node, but lacks writes that were sent before it on the
    /// same connection: they were lost, and are sent again. Writes that are only slow are not,
    /// since they would fill a slow link.
    fn send_lost(&mut self, now: Time, member: NodeId, number: u64) {
        let known = self.known.entry(member).or_default();
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let lost = peer.lost(number, known);
        let heartbeat = self.config.heartbeat_interval;
        if !lost.is_empty() && peer.retry.attempt(now, heartbeat, &mut self.dice) {
            peer.sent.retain(|writer, _| !lost.contains(writer));
            self.is_pump_due = true;
        }
    }

    /// Whether a peer's claim about this node's writes is credible: no disk loses so many.
    pub(super) fn believes(&self, clock: &VectorClock) -> bool {
        let own = self.config.node;
        clock.get(own) <= self.clock.get(own) + LOST_WRITES_MAX
    }

    /// A member's client waits for writes: sends that member everything it lacks, whoever wrote it.
    pub(super) fn on_want(&mut self, now: Time, from: NodeId, ack: Ack, effects: &mut Effects) {
        self.on_ack(now, from, ack, effects);
        let lacking: Vec<NodeId> = self.lacking(from).collect();
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.relays.extend(lacking);
        }
    }

    /// The other nodes whose writes a member lacks and this node has.
    fn lacking(&self, member: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let known = self.known.get(&member);
        let lacks = move |dot: &Dot| known.is_none_or(|known| !known.contains(*dot));
        let others = move |dot: &Dot| dot.node != self.config.node;
        self.clock.iter().filter(move |dot| others(dot) && lacks(dot)).map(|dot| dot.node)
    }

    /// `before` has the heartbeats that the member had received when it sent its previous one.
    /// Heartbeats that an acknowledgement has overtaken arrive in bursts, and show no delay.
    fn choose_relays(&mut self, member: NodeId, before: &[(NodeId, u64)], is_overtaken: bool) {
        let lacking: Vec<NodeId> = self.lacking(member).collect();
        let is_heard = |id: &NodeId| self.peers.contains_key(id) && !self.is_suspected(*id);
        let heard: Vec<NodeId> = lacking.iter().copied().filter(is_heard).collect();
        let Some(peer) = self.peers.get_mut(&member) else { return };
        peer.lags.retain(|writer, _| lacking.contains(writer));
        peer.relays.retain(|writer| lacking.contains(writer));
        for writer in lacking {
            let has = self.known.get(&member).map_or(0, |known| known.get(writer));
            let (had, beats) = peer.lags.entry(writer).or_default();
            let lacked = self.log.bytes_between(writer, has, self.clock.get(writer));
            let is_under_way = lacked > CHEAP_BYTES_MAX
                && peer.beats_heard.iter().any(|beat| beat.0 == writer && before.contains(beat));
            *beats =
                if *had == has { *beats + u32::from(!is_under_way && !is_overtaken) } else { 0 };
            *had = has;
            // A member has its own writes, unless its disk has lost them.
            let is_heard =
                writer == member || (heard.contains(&writer) && peer.hears.contains(&writer));
            if !is_heard || *beats >= RELAY_BEATS {
                peer.relays.insert(writer);
            } else if *beats == 0 {
                // It makes progress on its own, or with what was relayed.
                peer.relays.remove(&writer);
            }
        }
    }

    /// Sends members the writes they lack, as far as each link has capacity: a slow member does
    /// not delay others. A message to several members is encoded only once.
    pub(super) fn pump(&mut self, now: Time, effects: &mut Effects) {
        if !std::mem::take(&mut self.is_pump_due) {
            return;
        }
        let pumped = self.pumped;
        let mut groups: BTreeMap<(NodeId, u64), Vec<NodeId>> = BTreeMap::new();
        let takes_writes = |peer: &CausalPeer| peer.greeted && !peer.disk_full;
        for (id, peer) in self.peers.iter().filter(|(_, peer)| takes_writes(peer)) {
            let Some(known) = self.known.get(id) else { continue };
            for writer in peer.relays.iter().copied().chain([self.config.node]) {
                let sent = peer.sent(writer, known);
                if self.clock.get(writer) > sent && self.window_bytes(*id, writer, sent) > 0 {
                    groups.entry((writer, sent)).or_default().push(*id);
                }
            }
        }
        for ((writer, sent), members) in groups {
            let is_urgent = self.acks.has_behind(writer, sent);
            let pause = if is_urgent { PUMP_URGENT } else { PUMP_INTERVAL };
            // While writes are under way, new ones are collected and sent together (Nagle, RFC
            // 896).
            if now.since(pumped) >= pause || self.is_idle(writer, sent, &members) {
                self.send_behind(now, writer, sent, &members, effects);
            } else {
                self.is_pump_due = true;
                self.timers.set_by(CausalTimer::Pump, pumped + pause);
            }
        }
    }

    /// Whether all these members have acknowledged all writes of `writer` that they were sent.
    fn is_idle(&self, writer: NodeId, sent: u64, members: &[NodeId]) -> bool {
        let acked = |id: &NodeId| self.known.get(id).map_or(0, |known| known.get(writer));
        members.iter().all(|id| acked(id) >= sent)
    }

    /// How many more bytes of a writer's writes may be sent to a member that was sent those up to
    /// `sent`.
    fn window_bytes(&self, member: NodeId, writer: NodeId, sent: u64) -> u64 {
        let acked = self.known.get(&member).map_or(0, |known| known.get(writer));
        FLIGHT_BYTES_MAX.saturating_sub(self.log.bytes_between(writer, acked, sent))
    }

    /// Sends the writes of `writer` after the counter `sent` to all these members.
    fn send_behind(
        &mut self,
        now: Time,
        writer: NodeId,
        sent: u64,
        members: &[NodeId],
        effects: &mut Effects,
    ) {
        let bytes_max =
            members.iter().map(|id| self.window_bytes(*id, writer, sent)).min().unwrap_or(0);
        let Some(writes) = self.log.behind(writer, sent) else {
            for id in members {
                self.notify_behind(now, *id, effects);
            }
            return;
        };
        let messages = in_messages(writes, bytes_max, |dot| {
            members.iter().all(|id| self.peers[id].beyond.contains(&dot))
        });
        let Some(last) = messages.last().and_then(|writes| writes.last()).map(|write| write.dot)
        else {
            return;
        };
        self.pumped = now;
        let to: Arc<[NodeId]> = members.into();
        let is_urgent = self.acks.has_behind(writer, sent);
        for writes in messages {
            effects.send_each(&to, Message::Writes { writes, is_urgent });
        }
        for id in members {
            let peer = self.peers.get_mut(id).expect("it is connected");
            peer.sent.insert(writer, last.counter);
        }
    }

    fn notify_behind(&mut self, now: Time, member: NodeId, effects: &mut Effects) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        if peer.behind_sent_at.is_none_or(|at| now.since(at) >= BEHIND_INTERVAL) {
            peer.behind_sent_at = Some(now);
            effects.send(member, Message::Behind);
        }
    }

    /// Acknowledges writes that have arrived, at most once for each commit, and less often if no
    /// client waits.
    pub(super) fn acknowledge(&mut self, effects: &mut Effects) {
        let mut due = Vec::new();
        for (id, peer) in &mut self.peers {
            let is_much = peer.unacknowledged >= ACK_WRITES
                || peer.unacknowledged_bytes >= FLIGHT_BYTES_MAX / 4;
            if peer.is_ack_urgent || is_much {
                peer.unacknowledged = 0;
                peer.unacknowledged_bytes = 0;
                peer.is_ack_urgent = false;
                due.push(*id);
            }
        }
        for id in due {
            effects.send(id, Message::Ack(self.ack()));
        }
    }

    /// Drops the writes that all members have.
    pub(super) fn release_log(&mut self, effects: &mut Effects) {
        let mut stable: VectorClock = self.clock.clone();
        for member in self.members.keys().filter(|id| **id != self.config.node) {
            let known = self.known.get(member).cloned().unwrap_or_default();
            stable = stable.iter().map(|dot| lower(dot, &known)).collect();
        }
        let before = self.traced_bases();
        self.log.release(&stable);
        self.trace_log(before, |behind| CausalDetail::Collect { behind }, effects);
    }

    /// The number of writes that a member lacks, as far as is known.
    pub fn lag_of(&self, member: NodeId) -> u64 {
        let known = self.known.get(&member);
        let had = |dot: Dot| known.map_or(0, |known| known.get(dot.node)).min(dot.counter);
        self.clock.iter().map(|dot| dot.counter - had(dot)).sum()
    }
}

fn lower(dot: Dot, known: &VectorClock) -> Dot {
    Dot { counter: dot.counter.min(known.get(dot.node)), ..dot }
}

/// Splits the first writes into messages, without those that `is_there` already. Messages are added
/// until they exceed `bytes_max` bytes.
fn in_messages<'a>(
    writes: impl Iterator<Item = &'a Arc<Write>>,
    bytes_max: u64,
    is_there: impl Fn(Dot) -> bool,
) -> Vec<Vec<Arc<Write>>> {
    let mut messages: Vec<Vec<Arc<Write>>> = Vec::new();
    let mut bytes = usize::MAX;
    let mut all = 0;
    for write in writes.filter(|write| !is_there(write.dot)) {
        let is_full = bytes >= MESSAGE_BYTES || (bytes > 0 && bytes + write.weight() > LARGE_BYTES);
        if is_full {
            if all >= bytes_max {
                break;
            }
            messages.push(Vec::new());
            bytes = 0;
        }
        bytes += write.weight();
        all += write.weight() as u64;
        messages.last_mut().expect("one was just begun").push(Arc::clone(write));
    }
    messages
}
