//! Decides whose repair request a donor answers next, and how large the chunk may be.
//!
//! A donor has one chunk in flight, however many peers repair from it. So repairs never fill the
//! queue of its uplink, where they would delay Raft's messages and lease renewals.
//!
//! A requester's *turn* begins when its chunk is sent. The turn ends with the requester's next
//! request, with the end of its session or link, or when the requester stalls. The next turn goes
//! to the requester whose turns have taken the least time, and among equals to the oldest request.
//! So a requester behind a slow link gets only its share of the time, and can't starve those with
//! fast links.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::modes::broadcast::invariants::require;
use crate::modes::broadcast::repair::differing_buckets::DifferingBuckets;
use crate::modes::broadcast::repair::message::{RepairChunkId, RepairQuery, RepairRequest};
use crate::modes::broadcast::sync_donor::CHUNK_BYTES_MAX;

/// The initial and smallest target size of a repair chunk, in bytes. It takes 33 ms at 2 Mbit/s.
pub(super) const CHUNK_BYTES_MIN: usize = 8 * 1024;

/// How many election timeouts this node waits to hear from a peer after sending it a repair chunk.
/// Other peers' repairs are blocked meanwhile, because only one chunk may be in flight.
///
/// The wait restarts when the peer reports that it still expects the chunk. That stops once the
/// chunk has taken too long for its size (see `BYTES_PER_TIMEOUT_MIN`).
const SILENT_TIMEOUTS_MAX: u32 = 2;

/// The slowest delivery of a repair chunk that this node waits for, in bytes per election timeout.
///
/// If a chunk takes longer, it is presumed stuck behind other traffic. This node then serves the
/// next peer, even if the slow peer reports that it is still waiting.
const BYTES_PER_TIMEOUT_MIN: usize = 8 * 1024;

/// Schedules the repair requests of the peers that fetch keys from this node, so that only one
/// chunk is in flight at a time.
///
/// Invariant: `queue` has at most one request of each peer, which is the `latest_request` of that
/// peer's entry in `sessions`.
#[derive(Debug, Default)]
pub(in crate::modes::broadcast) struct RepairTurns {
    sessions: BTreeMap<NodeId, DonorSession>,
    queue: VecDeque<(NodeId, RepairQuery)>,
    in_flight: Option<ChunkInFlight>,
    /// The `time_used` that a new repair session starts with: that of the session served last. The
    /// session with the lowest `time_used` is served first, so one that started at 0 would starve
    /// the others (start-time fair queueing).
    served_time_used: Duration,
}

#[derive(Debug)]
struct DonorSession {
    latest_request: RepairChunkId,
    differing: DifferingBuckets,
    chunk_size: ChunkSize,
    /// When this node answered the peer's latest repair request, and the answer's size in bytes.
    /// `None` while the request is still queued.
    sent: Option<(Time, usize)>,
    /// The total time that this repair session's chunks have been in flight. For fairness, the
    /// session with the lowest value is served next.
    ///
    /// A new session starts with the value of the session served last. Starting at zero would let
    /// it starve the older sessions.
    time_used: Duration,
}

#[derive(Debug)]
struct ChunkInFlight {
    requester: NodeId,
    bytes: usize,
    sent_at: Time,
    /// When the peer last reported that it still waits for this chunk (a `Poll`). Starts as
    /// `sent_at`.
    polled_at: Time,
}

/// A peer's repair request that was just dequeued, with all that is needed to build the answer.
#[derive(Debug)]
pub(super) struct RepairTurn {
    pub(super) requester: NodeId,
    pub(super) id: RepairChunkId,
    pub(super) query: RepairQuery,
    pub(super) differing: DifferingBuckets,
    pub(super) chunk_bytes: usize,
}

impl RepairTurns {
    pub(in crate::modes::broadcast) fn check_invariants(&self) -> Result<(), &'static str> {
        let mut queued = BTreeSet::new();
        for (requester, _) in &self.queue {
            require(queued.insert(*requester), "a requester has at most one queued request")?;
            let session = self.sessions.get(requester);
            let is_unanswered = session.is_some_and(|session| session.sent.is_none());
            require(is_unanswered, "a queued request is the unanswered request of a session")?;
        }
        let Some(chunk) = &self.in_flight else { return Ok(()) };
        let session = self.sessions.get(&chunk.requester);
        let is_answered = session.is_some_and(|session| session.sent.is_some());
        require(is_answered, "the chunk in flight answers the latest request of a session")
    }

    /// Whether no peer is fetching keys from this node in an incremental repair.
    pub(in crate::modes::broadcast) fn is_idle(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Queues a repair request of the peer `from`, unless the peer has already sent a later one.
    /// The request also acknowledges the previous chunk that was sent to the peer.
    pub(super) fn enqueue(
        &mut self,
        now: Time,
        from: NodeId,
        request: RepairRequest,
        heartbeat_interval: Duration,
    ) {
        let id = request.id;
        let latest = self.sessions.get(&from).map(|session| session.latest_request);
        if latest.is_some_and(|latest| id < latest) {
            return;
        }
        if id.chunk == 0 {
            self.sessions.insert(from, DonorSession::new(id, self.served_time_used));
        }
        // Ignore the request if this node has missed the start of the repair session. The earlier
        // requests listed hash tree buckets that differ, and without them the repair would be
        // incomplete.
        let session = self.sessions.get_mut(&from);
        let Some(session) = session.filter(|known| known.latest_request.session == id.session)
        else {
            return;
        };
        if let Some((sent_at, bytes)) = session.sent.take() {
            session.time_used += now.since(sent_at);
            session.chunk_size.adapt(bytes, now.since(sent_at), heartbeat_interval);
        }
        session.latest_request = id;
        for (bucket, requester_hash) in request.differing {
            session.differing.insert(bucket, requester_hash);
        }
        self.withdraw(from);
        self.queue.push_back((from, request.query));
    }

    pub(super) fn on_poll(&mut self, now: Time, from: NodeId) {
        if let Some(chunk) = self.in_flight.as_mut().filter(|chunk| chunk.requester == from) {
            chunk.polled_at = now;
        }
    }

    pub(super) fn is_queued(&self, requester: NodeId, id: RepairChunkId) -> bool {
        let session = self.sessions.get(&requester);
        session.is_some_and(|session| session.latest_request == id && session.sent.is_none())
    }

    /// Forgets the repair session of `requester`, which has reported the end of session number
    /// `ended`. A newer session of that peer is kept.
    pub(super) fn end_session(&mut self, requester: NodeId, ended: u64) {
        let session = self.sessions.get(&requester);
        if session.is_some_and(|session| session.latest_request.session <= ended) {
            self.forget(requester);
        }
    }

    /// Stops serving the repair of the peer `requester`: drops its queued request, and stops
    /// waiting for it to acknowledge a chunk.
    pub(in crate::modes::broadcast) fn forget(&mut self, requester: NodeId) {
        self.sessions.remove(&requester);
        self.withdraw(requester);
    }

    fn withdraw(&mut self, requester: NodeId) {
        self.queue.retain(|(queued, _)| *queued != requester);
        self.in_flight.take_if(|chunk| chunk.requester == requester);
    }

    /// When this node stops waiting for the repair chunk in flight to be acknowledged, and serves
    /// the next queued request instead. `None` if no chunk is in flight.
    pub(super) fn deadline(&self, election_timeout: Duration) -> Option<Time> {
        let chunk = self.in_flight.as_ref()?;
        let silence = election_timeout * SILENT_TIMEOUTS_MAX;
        let timeouts = u32::try_from(chunk.bytes / BYTES_PER_TIMEOUT_MIN).expect("it fits a frame");
        let slowest_arrival = chunk.sent_at + election_timeout * timeouts;
        Some(chunk.polled_at.min(slowest_arrival) + silence)
    }

    /// Dequeues the repair request to answer next. For fairness, it chooses the peer whose chunks
    /// have been in flight for the least total time.
    ///
    /// Only one chunk may be in flight, so call this once the previous chunk is acknowledged or has
    /// timed out.
    pub(super) fn take_next(&mut self) -> Option<RepairTurn> {
        self.in_flight = None;
        let time_used = |position: &usize| self.sessions[&self.queue[*position].0].time_used;
        let next = (0..self.queue.len()).min_by_key(time_used)?;
        let (requester, query) = self.queue.remove(next)?;
        let session = &self.sessions[&requester];
        self.served_time_used = session.time_used;
        Some(RepairTurn {
            requester,
            id: session.latest_request,
            query,
            differing: session.differing.clone(),
            chunk_bytes: session.chunk_size.bytes,
        })
    }

    /// Records that a chunk of `bytes` is in flight to `requester`, whose request
    /// [`Self::take_next`] has just returned.
    pub(super) fn on_sent(&mut self, now: Time, requester: NodeId, bytes: usize) {
        let session = self.sessions.get_mut(&requester).expect("its request was queued");
        session.sent = Some((now, bytes));
        self.in_flight = Some(ChunkInFlight { requester, bytes, sent_at: now, polled_at: now });
    }
}

impl DonorSession {
    fn new(first_request: RepairChunkId, time_used: Duration) -> Self {
        Self {
            latest_request: first_request,
            differing: DifferingBuckets::default(),
            chunk_size: ChunkSize::SMALLEST,
            sent: None,
            time_used,
        }
    }
}

/// The size of a session's chunks. It adapts so that a chunk occupies the link for one or two
/// heartbeat intervals: a slow link gets small chunks, and a fast link gets large chunks even if
/// its latency is high.
#[derive(Debug, Clone, Copy)]
struct ChunkSize {
    bytes: usize,
    /// The shortest time from sending a chunk to receiving the next request: an estimate of the
    /// link's latency.
    shortest_round_trip: Duration,
}

impl ChunkSize {
    const SMALLEST: Self = Self { bytes: CHUNK_BYTES_MIN, shortest_round_trip: Duration::MAX };

    fn adapt(&mut self, sent_bytes: usize, round_trip: Duration, heartbeat_interval: Duration) {
        self.shortest_round_trip = self.shortest_round_trip.min(round_trip);
        let transmission = round_trip - self.shortest_round_trip;
        if transmission > heartbeat_interval * 2 {
            self.bytes = CHUNK_BYTES_MIN.max(self.bytes / 2);
        } else if transmission < heartbeat_interval && sent_bytes >= self.bytes {
            self.bytes = CHUNK_BYTES_MAX.min(self.bytes * 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);
    const TIMEOUT: Duration = Duration::from_secs(1);

    #[test]
    fn requesters_take_turns_in_the_order_of_their_requests() {
        let mut turns = queued([3, 1, 2]);
        let mut served = Vec::new();
        for _ in 0..6 {
            let turn = send_next(&mut turns, 100);
            served.push(turn.requester.0);
            enqueue(&mut turns, turn.requester.0, turn.id.chunk + 1);
        }
        assert_eq!(served, [3, 1, 2, 3, 1, 2]);
    }

    #[test]
    fn a_slow_requester_gets_its_share_of_the_time_and_not_of_the_chunks() {
        let mut turns = queued([1, 2]);
        let mut now = Time::default();
        let mut chunks = [0_u32; 2];
        while now < Time(TIMEOUT * 10) {
            let turn = turns.take_next().expect("both have a request queued");
            turns.on_sent(now, turn.requester, 100);
            let is_slow = turn.requester == NodeId(1);
            now = now + if is_slow { TIMEOUT } else { TIMEOUT / 100 };
            chunks[usize::from(!is_slow)] += 1;
            let query = RepairQuery::Branches;
            let request = RepairRequest { id: id(turn.id.chunk + 1), differing: Vec::new(), query };
            turns.enqueue(now, turn.requester, request, INTERVAL);
        }
        assert_eq!(chunks, [5, 500]);
    }

    #[test]
    fn a_silent_requester_loses_its_turn_and_keeps_its_session() {
        let mut turns = queued([1, 2]);
        send_next(&mut turns, 1_000_000);
        assert_eq!(turns.deadline(TIMEOUT), Some(Time(TIMEOUT * 2)));
        assert_eq!(send_next(&mut turns, 100).requester, NodeId(2));
        enqueue(&mut turns, 1, 1);
        assert!(turns.is_queued(NodeId(1), id(1)));
        assert!(turns.deadline(TIMEOUT).is_some(), "the late request has ended another's turn");
    }

    #[test]
    fn polls_extend_a_turn_only_as_far_as_the_size_of_its_chunk_needs() {
        for (bytes, timeouts) in [(100, 2), (CHUNK_BYTES_MIN, 3), (1_000_000, 12)] {
            let mut turns = queued([1]);
            send_next(&mut turns, bytes);
            turns.on_poll(Time(TIMEOUT * 10), NodeId(1));
            assert_eq!(turns.deadline(TIMEOUT), Some(Time(TIMEOUT * timeouts)));
        }
    }

    #[test]
    fn a_request_of_an_unknown_session_is_not_answered() {
        let mut turns = RepairTurns::default();
        enqueue(&mut turns, 1, 1);
        assert!(turns.take_next().is_none());
    }

    #[test]
    fn the_size_of_chunks_follows_the_bandwidth_and_not_the_latency() {
        let cases = [(1, 8, 8), (1, 250, 32), (300, 250, 32), (300, 10_000, 256)];
        for (latency_ms, bytes_per_ms, expected_kib) in cases {
            let latency = Duration::from_millis(latency_ms);
            let mut size = ChunkSize::SMALLEST;
            size.adapt(0, latency, INTERVAL);
            for _ in 0..20 {
                let transmission = Duration::from_millis(size.bytes as u64 / bytes_per_ms);
                size.adapt(size.bytes, latency + transmission, INTERVAL);
            }
            assert_eq!(size.bytes / 1024, expected_kib, "{latency_ms} ms, {bytes_per_ms} kB/s");
        }
    }

    fn id(chunk: u64) -> RepairChunkId {
        RepairChunkId { session: 1, chunk }
    }

    fn queued<const N: usize>(requesters: [u64; N]) -> RepairTurns {
        let mut turns = RepairTurns::default();
        for requester in requesters {
            enqueue(&mut turns, requester, 0);
        }
        turns
    }

    fn enqueue(turns: &mut RepairTurns, requester: u64, chunk: u64) {
        let query = RepairQuery::Branches;
        let request = RepairRequest { id: id(chunk), differing: Vec::new(), query };
        turns.enqueue(Time::default(), NodeId(requester), request, INTERVAL);
    }

    fn send_next(turns: &mut RepairTurns, bytes: usize) -> RepairTurn {
        let turn = turns.take_next().expect("a request is queued");
        turns.on_sent(Time::default(), turn.requester, bytes);
        turn
    }
}
