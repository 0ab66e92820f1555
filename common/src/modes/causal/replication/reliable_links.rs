//! Reliable links (perfect links: Cachin, Guerraoui, Rodrigues 2011, §2.4) over connections that
//! break: writes are sent, acknowledged, sent again, and relayed.
//!
//! A link carries the writes of each writer in the order of their counters. The receiver's clock
//! acknowledges all writes up to a counter, and `beyond` acknowledges individual later ones.
//! Heartbeats are numbered and acknowledged, too. If a member has received a heartbeat, but not the
//! writes sent before it on the same connection, those writes were lost. They are sent again, with
//! exponential back-off.
//!
//! A writer sends its own writes. Another node relays them to a member whose heartbeats show that
//! it lacks them (lazy reliable broadcast, §3.3.2). Relaying begins at once if the member or the
//! relaying node does not hear the writer, and otherwise after a few heartbeats without progress.
//! If the member lacks many writes, they may still be in transit on a slow link. Its heartbeat then
//! counts as "without progress" only if it reports a newer heartbeat of the writer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;
use distdb_store::causal::write::{WRITE_BYTES_MAX, Write};

use crate::modes::causal::message::{Ack, BEYOND_MAX, Message};
use crate::modes::causal::replication::peer::{CausalPeer, FLIGHT_BYTES_MAX};
use crate::modes::causal::{Causal, CausalTimer, Effects};
use crate::observe::CausalDetail;

/// The target size of a message with writes. A message ends with the write that reaches this size.
const MESSAGE_BYTES: usize = 64 * 1024;

/// How long new writes are collected into a batch while earlier ones are unacknowledged. Batches
/// save work, because a peer's commit costs the same for one write as for ten.
const BATCH_DELAY: Duration = Duration::from_millis(2);

/// How long new writes are collected into a batch if a client waits for their acknowledgement.
const BATCH_DELAY_URGENT: Duration = Duration::from_millis(1);

/// A write that would make a message larger than this starts a new message instead.
const LARGE_BYTES: usize = 1024 * 1024;

// A message with several writes (at most `LARGE_BYTES`) must fit in one network frame. The largest
// single write (`WRITE_BYTES_MAX`) is known to fit, so compare with that.
const _: () = assert!(LARGE_BYTES <= WRITE_BYTES_MAX);

/// The most writes that a node is assumed to lose through a disk failure.
///
/// After such a loss, peers know of writes by this node that it no longer has. If a peer claims
/// more than this many, its vector clock is ignored as faulty.
const LOST_WRITES_MAX: u64 = 1 << 40;

/// If a peer lacks a third node's writes and makes no progress for this many heartbeats, this node
/// relays the writes. It does so even if the peer is connected to that third node.
const RELAY_BEATS: u32 = 3;

/// If a peer lacks at most this many bytes of a third node's writes, this node relays them after
/// [`RELAY_BEATS`] heartbeats, even if they may still be in transit. A small duplicate costs
/// little, and the third node's link may be dead.
const EAGER_RELAY_BYTES_MAX: u64 = 8 * 1024;

/// The least time between two notifications that a peer needs a state transfer.
const BEHIND_INTERVAL: Duration = Duration::from_secs(1);

/// An acknowledgement is sent after this many writes, even if no client waits for it.
const ACK_WRITES: u64 = 512;

impl Causal {
    /// Builds an acknowledgement of the writes that this node has applied or buffered. A message
    /// that carries it leaves only after the applied writes are synced.
    pub(in crate::modes::causal) fn ack(&self) -> Ack {
        let beyond = self.delivery_buffer.dots().take(BEYOND_MAX).collect();
        Ack { clock: self.clock.clone(), beyond }
    }

    /// Handles an acknowledgement: records which writes the peer `from` has. Then schedules sending
    /// it more writes, and answering the clients that wait for acknowledgements.
    pub(in crate::modes::causal) fn on_ack(
        &mut self,
        now: Time,
        from: NodeId,
        ack: Ack,
        effects: &mut Effects,
    ) {
        let Ack { clock, beyond } = ack;
        if !self.is_credible(&clock) {
            return;
        }
        self.own_counter_at_peers = self.own_counter_at_peers.max(clock.get(self.config.node));
        let known = self.member_clocks.entry(from).or_default();
        let Some(peer) = self.peers.get_mut(&from) else { return };
        let before = peer.sent.keys().map(|node| known.get(*node)).sum::<u64>();
        let mut has_progressed = false;
        if !known.covers(&clock) {
            // The peer has acknowledged new writes. If it is still so far behind that it needs a
            // state transfer, it should learn that at once. So reset the rate limit for that
            // notification.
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
        self.is_send_due = true;
        if has_progressed {
            self.trace(effects, |_| CausalDetail::HandleAck { peer: from, clock });
        }
    }

    /// Schedules a resend of lost writes to `member`, which has confirmed heartbeat `number`. A
    /// write is lost if it was sent before that heartbeat and the member still lacks it. Later
    /// writes may still be in transit, and resending them would clog a slow link.
    pub(in crate::modes::causal) fn resend_lost_writes(
        &mut self,
        now: Time,
        member: NodeId,
        number: u64,
    ) {
        let known = self.member_clocks.entry(member).or_default();
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let lost = peer.writers_with_losses(number, known);
        let heartbeat = self.config.heartbeat_interval;
        if !lost.is_empty() && peer.retry.attempt(now, heartbeat, &mut self.rng) {
            peer.sent.retain(|writer, _| !lost.contains(writer));
            self.is_send_due = true;
        }
    }

    /// Whether a peer's vector `clock` is plausible in its count of this node's writes.
    ///
    /// The peer may count more than this node does, if this node's disk has lost writes. But an
    /// excess above `LOST_WRITES_MAX` means that the clock is faulty.
    pub(in crate::modes::causal) fn is_credible(&self, clock: &VectorClock) -> bool {
        let own = self.config.node;
        clock.get(own) <= self.clock.get(own) + LOST_WRITES_MAX
    }

    /// Handles a peer whose client waits for missing writes: relays to that peer all writes that it
    /// lacks, whoever wrote them.
    pub(in crate::modes::causal) fn on_want(
        &mut self,
        now: Time,
        from: NodeId,
        ack: Ack,
        effects: &mut Effects,
    ) {
        self.on_ack(now, from, ack, effects);
        let lacking: Vec<NodeId> = self.writers_missing_at(from).collect();
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.relays.extend(lacking);
        }
    }

    /// Returns the other nodes whose writes this node could relay to `member`: this node has some
    /// of their writes that `member` lacks.
    fn writers_missing_at(&self, member: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let known = self.member_clocks.get(&member);
        let lacks = move |dot: &Dot| known.is_none_or(|known| !known.contains(*dot));
        let others = move |dot: &Dot| dot.node != self.config.node;
        self.clock.iter().filter(move |dot| others(dot) && lacks(dot)).map(|dot| dot.node)
    }

    /// Decides whether to forward other nodes' writes to `member`. Called for each of its
    /// heartbeats.
    ///
    /// Each node normally sends its own writes. This node steps in if the writing node is
    /// unreachable, or if `member` has stopped receiving that node's writes.
    ///
    /// - `before`: for each node, the last heartbeat that `member` had received from it, according
    ///   to the previous heartbeat of `member`.
    /// - `is_overtaken`: this heartbeat was delayed, so that a newer acknowledgement arrived first.
    ///   Delayed heartbeats come in bursts, so they don't count as time without progress.
    pub(in crate::modes::causal) fn choose_relays(
        &mut self,
        member: NodeId,
        before: &[(NodeId, u64)],
        is_overtaken: bool,
    ) {
        let lacking: Vec<NodeId> = self.writers_missing_at(member).collect();
        let is_heard = |id: &NodeId| self.peers.contains_key(id) && !self.is_suspected(*id);
        let heard: Vec<NodeId> = lacking.iter().copied().filter(is_heard).collect();
        let Some(peer) = self.peers.get_mut(&member) else { return };
        peer.lags.retain(|writer, _| lacking.contains(writer));
        peer.relays.retain(|writer| lacking.contains(writer));
        for writer in lacking {
            let has = self.member_clocks.get(&member).map_or(0, |known| known.get(writer));
            let (had, beats) = peer.lags.entry(writer).or_default();
            let missing_bytes = self.log.bytes_between(writer, has, self.clock.get(writer));
            let is_under_way = missing_bytes > EAGER_RELAY_BYTES_MAX
                && peer.beats_heard.iter().any(|beat| beat.0 == writer && before.contains(beat));
            *beats =
                if *had == has { *beats + u32::from(!is_under_way && !is_overtaken) } else { 0 };
            *had = has;
            // Relay at once if this node or the member can't reach `writer`. Otherwise relay after
            // `RELAY_BEATS` heartbeats without progress. `writer` can be the member itself, if its
            // disk has lost writes. That case counts as reachable.
            let is_heard =
                writer == member || (heard.contains(&writer) && peer.hears.contains(&writer));
            if !is_heard || *beats >= RELAY_BEATS {
                peer.relays.insert(writer);
            } else if *beats == 0 {
                // The member is receiving this writer's writes again, either directly or from
                // earlier relaying. So stop relaying them.
                peer.relays.remove(&writer);
            }
        }
    }

    /// Sends each peer the writes that it lacks, as far as its send window allows, so a slow peer
    /// does not delay others. Peers that need the same writes share a message, which is encoded
    /// once.
    pub(in crate::modes::causal) fn send_writes(&mut self, now: Time, effects: &mut Effects) {
        if !std::mem::take(&mut self.is_send_due) {
            return;
        }
        let writes_sent_at = self.writes_sent_at;
        let mut groups: BTreeMap<(NodeId, u64), Vec<NodeId>> = BTreeMap::new();
        let takes_writes = |peer: &CausalPeer| peer.has_sent_beat && !peer.disk_full;
        for (id, peer) in self.peers.iter().filter(|(_, peer)| takes_writes(peer)) {
            let Some(known) = self.member_clocks.get(id) else { continue };
            for writer in peer.relays.iter().copied().chain([self.config.node]) {
                let sent = peer.sent(writer, known);
                if self.clock.get(writer) > sent && self.window_bytes(*id, writer, sent) > 0 {
                    groups.entry((writer, sent)).or_default().push(*id);
                }
            }
        }
        for ((writer, sent), members) in groups {
            let is_urgent = self.ack_waiters.awaits_write_after(writer, sent);
            let pause = if is_urgent { BATCH_DELAY_URGENT } else { BATCH_DELAY };
            // While earlier writes are unacknowledged, new ones are collected and sent as a batch
            // (Nagle, RFC 896).
            if now.since(writes_sent_at) >= pause || self.is_idle(writer, sent, &members) {
                self.send_writes_after(now, writer, sent, &members, effects);
            } else {
                self.is_send_due = true;
                self.timers.set_by(CausalTimer::SendWrites, writes_sent_at + pause);
            }
        }
    }

    /// Whether none of `writer`'s writes are in flight to `members`: each has acknowledged them up
    /// to `sent`, the counter of the last one sent.
    fn is_idle(&self, writer: NodeId, sent: u64, members: &[NodeId]) -> bool {
        let acked = |id: &NodeId| self.member_clocks.get(id).map_or(0, |known| known.get(writer));
        members.iter().all(|id| acked(id) >= sent)
    }

    /// How many more bytes of `writer`'s writes may be sent to `member` before it must acknowledge
    /// some. `sent` is the counter of the last such write that was sent.
    fn window_bytes(&self, member: NodeId, writer: NodeId, sent: u64) -> u64 {
        let acked = self.member_clocks.get(&member).map_or(0, |known| known.get(writer));
        FLIGHT_BYTES_MAX.saturating_sub(self.log.bytes_between(writer, acked, sent))
    }

    /// Sends `members` the writes of `writer` after the counter `sent`. If the log no longer has
    /// those writes, notifies the members that they need a state transfer.
    fn send_writes_after(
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
        let messages = split_into_messages(writes, bytes_max, |dot| {
            members.iter().all(|id| self.peers[id].beyond.contains(&dot))
        });
        let Some(last) = messages.last().and_then(|writes| writes.last()).map(|write| write.dot)
        else {
            return;
        };
        self.writes_sent_at = now;
        let to: Arc<[NodeId]> = members.into();
        let is_urgent = self.ack_waiters.awaits_write_after(writer, sent);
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

    /// Sends an acknowledgement to each peer that needs one urgently, or that has sent many writes
    /// since the last one. Other peers get theirs with the next heartbeat.
    pub(in crate::modes::causal) fn acknowledge(&mut self, effects: &mut Effects) {
        let mut due = Vec::new();
        for (id, peer) in &mut self.peers {
            let is_backlog_large = peer.unacknowledged >= ACK_WRITES
                || peer.unacknowledged_bytes >= FLIGHT_BYTES_MAX / 4;
            if peer.is_ack_urgent || is_backlog_large {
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

    /// Drops from the log the writes that all members have acknowledged.
    pub(in crate::modes::causal) fn release_log(&mut self, effects: &mut Effects) {
        let mut stable: VectorClock = self.clock.clone();
        for member in self.members.keys().filter(|id| **id != self.config.node) {
            let known = self.member_clocks.get(member).cloned().unwrap_or_default();
            stable = stable.iter().map(|dot| lower(dot, &known)).collect();
        }
        let before = self.log_bases_if_traced();
        self.log.release(&stable);
        self.trace_log(before, |behind| CausalDetail::Collect { behind }, effects);
    }

    /// Counts the writes that this node has and that `member` has not acknowledged.
    pub(crate) fn lag_of(&self, member: NodeId) -> u64 {
        let known = self.member_clocks.get(&member);
        let had = |dot: Dot| known.map_or(0, |known| known.get(dot.node)).min(dot.counter);
        self.clock.iter().map(|dot| dot.counter - had(dot)).sum()
    }
}

fn lower(dot: Dot, known: &VectorClock) -> Dot {
    Dot { counter: dot.counter.min(known.get(dot.node)), ..dot }
}

/// Packs `writes` into messages, skipping those for which `is_received` is true. No further message
/// is begun once the messages total `bytes_max` bytes.
fn split_into_messages<'a>(
    writes: impl Iterator<Item = &'a Arc<Write>>,
    bytes_max: u64,
    is_received: impl Fn(Dot) -> bool,
) -> Vec<Vec<Arc<Write>>> {
    let mut messages: Vec<Vec<Arc<Write>>> = Vec::new();
    let mut bytes = usize::MAX;
    let mut all = 0;
    for write in writes.filter(|write| !is_received(write.dot)) {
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
