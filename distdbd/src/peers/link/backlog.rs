//! The queue of messages for a link that can't send as fast as the node produces them.
//!
//! Messages wait in lanes, which are served round-robin. So a message waits for those in its own
//! lane, and for one time slice of each other lane. A large frame takes several time slices, one
//! for each [`fragment`].
//!
//! The kernel buffers at most 32 KiB of unsent data, so the rest waits here. The senders limit this
//! backlog: a member may have 8 MiB of Raft entries unacknowledged, and 1 MiB from each causal
//! writer. `driver/backpressure.rs` delays broadcast and forwarded writes. Each forwarded request
//! has only one answer.
//!
//! No protocol relies on the order of messages in different lanes. Within a lane, order matters:
//!
//! | lane | what would go wrong if one overtook another |
//! |---|---|
//! | `Log` | a follower refuses entries and heartbeats after a gap, and they are sent again |
//! | `Requests` | the leader ignores a request whose number is below that of the last |
//! | `Answers` | writes of a connection would be answered out of order |
//! | `Causal`, `Broadcast` | a heartbeat declares the writes lost that it has overtaken |
//! | `Broadcast` | the status of a repair declares the chunk lost that it has overtaken |
//!
//! A leader's heartbeat can't overtake its entries, so a substitute is sent ahead of them; see
//! [`LinkBacklog::early_heartbeat`].

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use common::consensus::message::{Append, Message as Raft};
use common::modes::broadcast::message::{Message as Broadcast, RepairMessage};
use common::modes::causal::message::Message as Causal;
use common::modes::raft::message::Message as RaftMode;
use common::node::Message;
use common::peer::{fragment, frame};
use distdb_protocol::term::{EntryId, Term};
use tokio::time::Instant;

/// How many bytes a lane sends in one time slice: enough to fill a TLS record. The frame that
/// exceeds it is the last of the slice.
const TIME_SLICE_BYTES: usize = 16 * 1024;

/// Frames above this size are sent in fragments, one per time slice. This many bytes take a quarter
/// of a second at 2 Mbit/s.
pub(super) const SHORT_FRAME_BYTES_MAX: usize = 64 * 1024;

/// The memory that a queued frame takes in addition to its encoded bytes.
const FRAME_OVERHEAD_BYTES: usize = 96;

/// A class of messages that keep their order on a link. Messages in different lanes may overtake
/// each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageLane {
    /// The lane that is served at the start of every time slice. It has short Raft messages, probes
    /// and causal acknowledgements. It also has requests for broadcast chunks, which would be
    /// repeated if they waited behind chunks.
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
            | Message::Notice(_)
            | Message::Probe(_) => Self::Urgent,
            Message::Broadcast(_) => Self::Broadcast,
            Message::Causal(_) => Self::Causal,
            Message::Raft(RaftMode::Ask { .. } | RaftMode::LeasePoll(_)) => Self::Requests,
            Message::Raft(
                RaftMode::Answer { .. }
                | RaftMode::Join(_)
                | RaftMode::JoinAsObserver(_)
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

/// An encoded message in a link's backlog.
#[derive(Debug, Clone)]
pub(crate) struct QueuedFrame {
    frame: Bytes,
    lane: MessageLane,
    /// For a Raft `Append`: a copy without its entries, and whether it had any.
    append: Option<Box<(Append, bool)>>,
    is_streamed: bool,
    /// The log indexes of the entries, if the message is a `Fed` for an observer; otherwise empty.
    fed: Range<u64>,
}

impl QueuedFrame {
    /// Copies the encoded `frame` of `message`. `is_streamed` says that a leader sends the message
    /// to a member whose log it is not probing.
    pub(super) fn new(message: &Message, frame: &[u8], is_streamed: bool) -> Self {
        let mut append = None;
        if let Message::Raft(RaftMode::Raft(Raft::Append(sent))) = message {
            let head = Append { entries: Vec::new(), ..*sent };
            append = Some(Box::new((head, !sent.entries.is_empty())));
        }
        let mut fed = 0..0;
        if let Message::Raft(RaftMode::Raft(Raft::Fed(sent))) = message {
            let first = sent.prev.index.next().0;
            fed = first..first + sent.entries.len() as u64;
        }
        let frame = Bytes::copy_from_slice(frame);
        Self { frame, lane: MessageLane::of(message), append, is_streamed, fed }
    }

    /// The length of the encoded frame, or of its unsent rest.
    pub(super) fn length(&self) -> usize {
        self.frame.len()
    }

    fn bytes(&self) -> usize {
        self.frame.len() + FRAME_OVERHEAD_BYTES
    }

    /// The term and the previous entry of an `Append` that has entries.
    fn start(&self) -> Option<(Term, EntryId)> {
        let (head, has_entries) = self.append.as_deref()?;
        has_entries.then_some((head.term, head.prev))
    }
}

/// The messages that wait to be sent on one link.
#[derive(Debug, Default)]
pub(super) struct LinkBacklog {
    lanes: [VecDeque<QueuedFrame>; LANES],
    /// The messages that an injected fault delays, each with its release time. Later messages queue
    /// behind them.
    delayed: VecDeque<(Instant, QueuedFrame)>,
    /// The memory that each lane takes, including its delayed messages.
    bytes: [usize; LANES],
    /// The lane that had the last time slice.
    last_lane: usize,
    /// The term and the previous entry of each queued `Append` that has entries.
    starts: VecDeque<(Term, EntryId)>,
    /// A heartbeat with the leader's latest round and commit index, to be sent ahead of the queued
    /// entries. Its `prev` is the entry before those, so the follower finds no gap. The follower's
    /// answer confirms reads (Raft thesis §6.4) without waiting for the entries.
    early_heartbeat: Option<Append>,
    /// The lane whose first frame is partly sent. Large frames of other lanes wait until it is
    /// complete, so that the peer needs only one reassembly buffer.
    fragmenting: Option<usize>,
}

impl LinkBacklog {
    /// How many time slices it takes to send a frame of `bytes` bytes.
    pub(super) fn time_slices_of(&self, bytes: usize) -> usize {
        if bytes > SHORT_FRAME_BYTES_MAX { bytes.div_ceil(TIME_SLICE_BYTES) } else { 1 }
    }

    pub(super) fn push(&mut self, queued_frame: QueuedFrame) {
        // Drop a message for an observer if its first entry is already queued, as after the
        // observer has started its request afresh.
        let mut waiting = self.lanes[queued_frame.lane as usize].iter();
        if !queued_frame.fed.is_empty()
            && waiting.any(|queued| queued.fed.contains(&queued_frame.fed.start))
        {
            return;
        }
        // Let a heartbeat overtake the queued entries, unless they are a single `Append` that may
        // be probing the follower's log. The heartbeat's answer would end that probe too early.
        if let Some((head, _)) = queued_frame.append.as_deref()
            && let Some((term, prev)) = self.starts.front().copied()
            && term == head.term
            && (queued_frame.is_streamed || self.starts.len() > 1)
        {
            self.early_heartbeat = Some(Append { prev, ..head.clone() });
        }
        self.starts.extend(queued_frame.start());
        self.bytes[queued_frame.lane as usize] += queued_frame.bytes();
        self.lanes[queued_frame.lane as usize].push_back(queued_frame);
    }

    pub(super) fn delay(&mut self, until: Instant, queued_frame: QueuedFrame) {
        self.bytes[queued_frame.lane as usize] += queued_frame.bytes();
        self.delayed.push_back((until, queued_frame));
    }

    /// When the first message that an injected fault delays may be sent.
    pub(super) fn due(&self) -> Option<Instant> {
        self.delayed.front().map(|(due, _)| *due)
    }

    /// Takes the first message that an injected fault delays, if its delay is over.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<QueuedFrame> {
        self.due().filter(|due| *due <= now)?;
        let (_, queued_frame) = self.delayed.pop_front()?;
        self.bytes[queued_frame.lane as usize] -= queued_frame.bytes();
        Some(queued_frame)
    }

    /// Whether any message is ready to be sent, not counting those that a fault delays.
    pub(super) fn has_ready_frames(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.is_empty())
    }

    /// Appends the frames of the next time slice to `out`: the urgent ones, and those of the next
    /// lane.
    pub(super) fn take_time_slice(&mut self, out: &mut Vec<u8>) {
        if let Some(early_heartbeat) = self.early_heartbeat.take() {
            frame::encode(&Message::Raft(RaftMode::Raft(Raft::Append(early_heartbeat))), out);
        }
        self.take_from(MessageLane::Urgent as usize, out);
        let mut round_robin = (1..=LANES).map(|step| (self.last_lane + step) % LANES);
        let is_next = |at: &usize| *at != MessageLane::Urgent as usize && self.can_send(*at);
        if let Some(lane) = round_robin.find(is_next) {
            self.last_lane = lane;
            self.take_from(lane, out);
        }
    }

    fn can_send(&self, lane: usize) -> bool {
        let is_free = self.fragmenting.is_none_or(|other| other == lane);
        self.lanes[lane]
            .front()
            .is_some_and(|first| is_free || self.time_slices_of(first.frame.len()) == 1)
    }

    fn take_from(&mut self, lane: usize, out: &mut Vec<u8>) {
        let end = out.len() + TIME_SLICE_BYTES;
        while out.len() < end
            && self.can_send(lane)
            && let Some(mut queued_frame) = self.lanes[lane].pop_front()
        {
            let is_long =
                self.fragmenting == Some(lane) || self.time_slices_of(queued_frame.length()) > 1;
            if is_long && queued_frame.length() > TIME_SLICE_BYTES {
                fragment::encode(&queued_frame.frame.split_to(TIME_SLICE_BYTES), false, out);
                self.bytes[lane] -= TIME_SLICE_BYTES;
                self.fragmenting = Some(lane);
                self.lanes[lane].push_front(queued_frame);
                return;
            }
            self.bytes[lane] -= queued_frame.bytes();
            if queued_frame.start().is_some() {
                self.starts.pop_front();
            }
            if is_long {
                fragment::encode(&queued_frame.frame, true, out);
                self.fragmenting = None;
                // End the slice, so that large frames of other lanes go before this lane's next
                // one.
                break;
            }
            out.extend_from_slice(&queued_frame.frame);
        }
        if self.lanes[lane].is_empty() {
            self.lanes[lane].shrink_to(TIME_SLICE_BYTES / FRAME_OVERHEAD_BYTES);
        }
    }

    /// The memory that the messages of a lane take.
    pub(super) fn bytes_in(&self, lane: MessageLane) -> usize {
        self.bytes[lane as usize]
    }

    /// The memory that the messages of all lanes take.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.iter().sum()
    }
}
