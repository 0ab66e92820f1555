//! The messages that wait for a link that is slower than its sender.
//!
//! They wait in lanes, which are served round-robin. So a message waits for those in its own lane,
//! and for one time slice of each other lane. A long frame takes several time slices, one for each
//! [`fragment`]. A peer of version 0.2.0 can't read fragments, and gets each frame in one piece.
//!
//! The kernel buffers at most 32 KiB of unsent data, so the rest waits here. The senders limit it:
//! a member may have 8 MiB of Raft entries unacknowledged, and 1 MiB from each causal writer.
//! `driver/backpressure.rs` delays broadcast and forwarded writes. A forwarded request has one
//! answer.
//!
//! No protocol relies on the order of messages in different lanes. Within a lane, it does:
//!
//! | lane | what would go wrong if one overtook another |
//! |---|---|
//! | `Log` | a follower refuses entries and heartbeats after a gap, and they are sent again |
//! | `Requests` | the leader ignores a request whose number is below that of the last |
//! | `Answers` | writes of a connection would be answered out of order |
//! | `Causal`, `Broadcast` | a heartbeat declares the writes lost that it has overtaken |
//! | `Broadcast` | the status of a repair declares the chunk lost that it has overtaken |
//!
//! A leader's heartbeat can't overtake its entries, but a [`LinkBacklog::beat`] stands in for it.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use common::broadcast::message::{Message as Broadcast, RepairMessage};
use common::causal::message::Message as Causal;
use common::node::Message;
use common::peer::{fragment, frame};
use common::raft::message::{Append, Message as Raft};
use common::raft_mode::message::Message as RaftMode;
use common::term::{EntryId, Term};
use tokio::time::Instant;

/// What a lane sends in its turn; the frame that exceeds it is the last. It fills a TLS record.
const TURN_BYTES: usize = 16 * 1024;

/// Longer frames are sent in fragments of one turn each. This many bytes take a quarter of a second
/// at 2 Mbit/s.
pub(super) const SHORT_FRAME_BYTES_MAX: usize = 64 * 1024;

/// The memory that a waiting frame takes beyond its bytes.
const PARCEL_BYTES: usize = 96;

/// A kind of messages that stay in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageLane {
    /// Short messages of consensus, probes, causal acknowledgements, and requests for broadcast
    /// chunks, which would be repeated if they waited behind chunks. They begin every turn.
    Urgent,
    Log,
    Requests,
    Answers,
    Causal,
    Broadcast,
}

const LANES: usize = MessageLane::Broadcast as usize + 1;

impl MessageLane {
    fn of(message: &Message) -> Self {
        match message {
            Message::Broadcast(
                Broadcast::SyncRequest { .. }
                | Broadcast::Repair(
                    RepairMessage::Request(_) | RepairMessage::Poll(_) | RepairMessage::End { .. },
                ),
            )
            | Message::Causal(Causal::Ack(_))
            | Message::Probe(_) => Self::Urgent,
            Message::Broadcast(_) => Self::Broadcast,
            Message::Causal(_) => Self::Causal,
            Message::Raft(RaftMode::Ask { .. } | RaftMode::LeasePoll(_)) => Self::Requests,
            Message::Raft(
                RaftMode::Answer { .. }
                | RaftMode::Join(_)
                | RaftMode::JoinRefused(..)
                | RaftMode::LeasePolled { .. }
                | RaftMode::ConnectedAgents(_)
                | RaftMode::ReplaceAgent(..)
                | RaftMode::AskClaim { .. }
                | RaftMode::ClaimDecided { .. },
            ) => Self::Answers,
            Message::Raft(RaftMode::Raft(message)) => match message {
                Raft::RequestVote { .. }
                | Raft::Vote { .. }
                | Raft::Appended(_)
                | Raft::Hungry(_)
                | Raft::Relayed(_)
                | Raft::Sated
                | Raft::Health(_)
                | Raft::Volunteer
                | Raft::Reaches(_)
                | Raft::Stopping
                | Raft::Absent(_)
                | Raft::Profile(_)
                | Raft::VotingProfile(..)
                | Raft::StopConfirmed
                | Raft::Failures(_)
                | Raft::AgedFailures { .. }
                | Raft::ImpairedHealth(..)
                | Raft::Unfed(_) => Self::Urgent,
                Raft::Append(_)
                | Raft::Fed(_)
                | Raft::TimeoutNow { .. }
                | Raft::Removed
                | Raft::Diverged { .. }
                | Raft::Everywhere(_)
                | Raft::FeedFrom(_) => Self::Log,
            },
        }
    }
}

/// An encoded message.
#[derive(Debug, Clone)]
pub(crate) struct QueuedFrame {
    frame: Bytes,
    lane: MessageLane,
    /// If it is an `Append`: the same without entries, and whether it has any.
    append: Option<Box<(Append, bool)>>,
    is_streamed: bool,
    /// The indexes of the entries that it feeds to an observer.
    fed: Range<u64>,
}

impl QueuedFrame {
    /// `is_streamed` says that a leader sends it to a member whose log it is not probing.
    pub(super) fn new(message: &Message, frame: &[u8], is_streamed: bool) -> Self {
        let mut append = None;
        if let Message::Raft(RaftMode::Raft(Raft::Append(it))) = message {
            let head = Append { entries: Vec::new(), ..*it };
            append = Some(Box::new((head, !it.entries.is_empty())));
        }
        let mut fed = 0..0;
        if let Message::Raft(RaftMode::Raft(Raft::Fed(it))) = message {
            let first = it.prev.index.next().0;
            fed = first..first + it.entries.len() as u64;
        }
        let frame = Bytes::copy_from_slice(frame);
        Self { frame, lane: MessageLane::of(message), append, is_streamed, fed }
    }

    /// The length of its frame.
    pub(super) fn length(&self) -> usize {
        self.frame.len()
    }

    fn bytes(&self) -> usize {
        self.frame.len() + PARCEL_BYTES
    }

    /// The term and the previous entry of an `Append` that has entries.
    fn start(&self) -> Option<(Term, EntryId)> {
        let (head, has_entries) = self.append.as_deref()?;
        has_entries.then_some((head.term, head.prev))
    }
}

/// The waiting messages of a link.
#[derive(Debug, Default)]
pub(super) struct LinkBacklog {
    lanes: [VecDeque<QueuedFrame>; LANES],
    /// The messages that a fault holds back until a time, and all later ones.
    delayed: VecDeque<(Instant, QueuedFrame)>,
    /// For each lane, including its delayed messages.
    bytes: [usize; LANES],
    /// The lane that had the last turn.
    turn: usize,
    /// The starts of the waiting messages that have entries.
    starts: VecDeque<(Term, EntryId)>,
    /// A heartbeat with the leader's latest round and commit index, which goes before the waiting
    /// entries. It names the entry before them, so the follower finds no gap. Its answer confirms
    /// reads (thesis §6.4) without waiting for these entries.
    beat: Option<Append>,
    /// Whether the peer can read fragments.
    can_fragment: bool,
    /// The lane whose first frame is partly sent. Long frames of other lanes wait for its end, so
    /// that the peer needs only one buffer.
    fragmenting: Option<usize>,
}

impl LinkBacklog {
    pub(super) fn new(can_fragment: bool) -> Self {
        Self { can_fragment, ..Self::default() }
    }

    /// How many turns a frame of this length takes.
    pub(super) fn turns_of(&self, bytes: usize) -> usize {
        let is_long = self.can_fragment && bytes > SHORT_FRAME_BYTES_MAX;
        if is_long { bytes.div_ceil(TURN_BYTES) } else { 1 }
    }

    pub(super) fn push(&mut self, parcel: QueuedFrame) {
        // At cluster version 1, a feeder answers each repetition of an observer's question. The first
        // answer will do: it prompts the next question.
        let mut waiting = self.lanes[parcel.lane as usize].iter();
        if !parcel.fed.is_empty() && waiting.any(|it| it.fed.contains(&parcel.fed.start)) {
            return;
        }
        // Entries that wait alone may be a probe, which the answer to a beat would end too early.
        if let Some((head, _)) = parcel.append.as_deref()
            && let Some((term, prev)) = self.starts.front().copied()
            && term == head.term
            && (parcel.is_streamed || self.starts.len() > 1)
        {
            self.beat = Some(Append { prev, ..head.clone() });
        }
        self.starts.extend(parcel.start());
        self.bytes[parcel.lane as usize] += parcel.bytes();
        self.lanes[parcel.lane as usize].push_back(parcel);
    }

    pub(super) fn delay(&mut self, until: Instant, parcel: QueuedFrame) {
        self.bytes[parcel.lane as usize] += parcel.bytes();
        self.delayed.push_back((until, parcel));
    }

    /// When the first delayed message is due.
    pub(super) fn due(&self) -> Option<Instant> {
        self.delayed.front().map(|(due, _)| *due)
    }

    /// Takes the first delayed message, if it is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<QueuedFrame> {
        self.due().filter(|due| *due <= now)?;
        let (_, parcel) = self.delayed.pop_front()?;
        self.bytes[parcel.lane as usize] -= parcel.bytes();
        Some(parcel)
    }

    /// Whether a lane has a message.
    pub(super) fn has_turn(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.is_empty())
    }

    /// Appends the frames of the next turn to `out`.
    pub(super) fn take_turn(&mut self, out: &mut Vec<u8>) {
        if let Some(beat) = self.beat.take() {
            frame::encode(&Message::Raft(RaftMode::Raft(Raft::Append(beat))), out);
        }
        self.take_from(MessageLane::Urgent as usize, out);
        let mut in_turn = (1..=LANES).map(|step| (self.turn + step) % LANES);
        let is_next = |at: &usize| *at != MessageLane::Urgent as usize && self.can_send(*at);
        if let Some(lane) = in_turn.find(is_next) {
            self.turn = lane;
            self.take_from(lane, out);
        }
    }

    fn can_send(&self, lane: usize) -> bool {
        let is_free = self.fragmenting.is_none_or(|other| other == lane);
        self.lanes[lane].front().is_some_and(|it| is_free || self.turns_of(it.frame.len()) == 1)
    }

    fn take_from(&mut self, lane: usize, out: &mut Vec<u8>) {
        let end = out.len() + TURN_BYTES;
        while out.len() < end
            && self.can_send(lane)
            && let Some(mut parcel) = self.lanes[lane].pop_front()
        {
            let is_long = self.fragmenting == Some(lane) || self.turns_of(parcel.length()) > 1;
            if is_long && parcel.length() > TURN_BYTES {
                fragment::encode(&parcel.frame.split_to(TURN_BYTES), false, out);
                self.bytes[lane] -= TURN_BYTES;
                self.fragmenting = Some(lane);
                self.lanes[lane].push_front(parcel);
                return;
            }
            self.bytes[lane] -= parcel.bytes();
            if parcel.start().is_some() {
                self.starts.pop_front();
            }
            if is_long {
                fragment::encode(&parcel.frame, true, out);
                self.fragmenting = None;
                // The long frames of other lanes come before this lane's next one.
                break;
            }
            out.extend_from_slice(&parcel.frame);
        }
        if self.lanes[lane].is_empty() {
            self.lanes[lane].shrink_to(TURN_BYTES / PARCEL_BYTES);
        }
    }

    /// The memory that the messages of a lane take.
    pub(super) fn bytes_in(&self, lane: MessageLane) -> usize {
        self.bytes[lane as usize]
    }

    /// The size of the waiting messages of all lanes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.iter().sum()
    }
}
