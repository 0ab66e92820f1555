use common::consensus::log::{Entry, Payload};
use common::modes::raft::message::Ask;
use distdb_protocol::term::{Ballot, Index, Stamp};

use super::*;
use crate::peers::link::frame_decoder::PeerFrameDecoder;

#[test]
fn a_vote_and_a_forwarded_read_overtake_entries() {
    let vote = raft(Raft::Vote { term: Term(2), ballot: Ballot::Transfer, granted: true });
    let read = ask(1, Ask::Read);
    let sent = sent(&[append(1, 0, 1, 1), append(1, 1, 1, 1), read.clone(), vote.clone()]);
    assert_eq!(sent, [vote, append(1, 0, 1, 1), read, append(1, 1, 1, 1)]);
}

/// If the request waited, two members that merge each other's keys would repeat their requests
/// without end.
#[test]
fn a_request_for_a_chunk_overtakes_other_broadcast_messages() {
    let refusal = Message::Broadcast(Broadcast::SyncRefused { session: 1 });
    let request = Message::Broadcast(Broadcast::SyncRequest { session: 1, chunk: 0, after: None });
    assert_eq!(sent(&[refusal.clone(), request.clone()]), [request, refusal]);
}

#[test]
fn forwarded_requests_stay_in_order() {
    let write = |number| ask(number, Ask::Propose(vec![0; TIME_SLICE_BYTES].into()));
    let requests = [write(1), write(2), ask(3, Ask::Read)];
    assert_eq!(sent(&requests), requests);
}

#[test]
fn the_latest_round_goes_before_waiting_entries_and_leaves_no_gap() {
    let waiting = [append(1, 5, 1, 1), append(1, 6, 1, 1), append(1, 7, 0, 2), append(1, 7, 0, 3)];
    assert_eq!(sent(&waiting), [&[append(1, 5, 0, 3)], waiting.as_slice()].concat());
}

#[test]
fn no_round_overtakes_a_probe_or_the_entries_of_another_term() {
    let probe = [append(1, 5, 1, 1), append(1, 5, 0, 2), append(1, 5, 0, 3)];
    assert_eq!(sent(&probe), probe);
    let terms = [append(1, 5, 1, 1), append(1, 6, 1, 1), append(3, 4, 0, 1)];
    assert_eq!(sent(&terms), terms);
}

#[test]
fn an_observer_does_not_get_the_entries_again_that_are_still_waiting() {
    let fed = |prev, entries| {
        let Message::Raft(RaftMode::Raft(Raft::Append(sent))) = append(1, prev, entries, 0) else {
            panic!("it is an append")
        };
        raft(Raft::Fed(sent))
    };
    assert_eq!(sent(&[fed(5, 2), fed(5, 1), fed(6, 2), fed(7, 1)]), [fed(5, 2), fed(7, 1)]);
}

#[test]
fn a_vote_and_a_round_pass_a_long_entry_that_is_partly_sent() {
    let long = long_append(1_000_000);
    let round = append(1, 6, 0, 2);
    let vote = raft(Raft::Vote { term: Term(2), ballot: Ballot::Transfer, granted: true });
    let mut backlog = LinkBacklog::default();
    let mut out = Vec::new();
    backlog.push(queued_frame(&long, true));
    backlog.take_time_slice(&mut out);
    assert!(out.len() < 2 * TIME_SLICE_BYTES);
    backlog.push(queued_frame(&round, true));
    backlog.push(queued_frame(&vote, false));
    assert_eq!(arrived(backlog, out), [append(1, 5, 0, 2), vote, long, round]);
}

#[test]
fn long_frames_of_several_lanes_arrive_intact_and_in_the_order_of_their_lanes() {
    let around = |bytes| bytes - 40..bytes + 4;
    for bytes in around(SHORT_FRAME_BYTES_MAX).chain(around(3 * SHORT_FRAME_BYTES_MAX)) {
        let requests = [ask(1, Ask::Propose(vec![7; bytes].into())), ask(2, Ask::Read)];
        let long = long_append(4 * SHORT_FRAME_BYTES_MAX);
        let mut backlog = LinkBacklog::default();
        for message in requests.iter().chain([&long]) {
            backlog.push(queued_frame(message, false));
        }
        let (log, others): (Vec<_>, Vec<_>) = arrived(backlog, Vec::new())
            .into_iter()
            .partition(|message| MessageLane::of(message) == MessageLane::Log);
        assert!(log == [long] && others == requests, "{bytes}");
    }
}

/// The last fragment of each frame is short, and leaves most of its time slice unused.
#[test]
fn lanes_take_turns_with_their_long_frames() {
    let write = |number| ask(number, Ask::Propose(vec![0; 8 * TIME_SLICE_BYTES].into()));
    let long = long_append(8 * TIME_SLICE_BYTES);
    let sent = sent(&[write(1), write(2), write(3), long.clone(), long]);
    let lanes: Vec<_> = sent
        .iter()
        .filter(|message| queued_frame(message, false).length() > TIME_SLICE_BYTES)
        .collect();
    let lanes: Vec<_> = lanes.into_iter().map(MessageLane::of).collect();
    assert_eq!(
        lanes,
        [
            MessageLane::Log,
            MessageLane::Requests,
            MessageLane::Log,
            MessageLane::Requests,
            MessageLane::Requests
        ]
    );
}

/// The order in which `messages` are sent if they are all queued at once.
fn sent(messages: &[Message]) -> Vec<Message> {
    let mut backlog = LinkBacklog::default();
    for message in messages {
        backlog.push(queued_frame(message, false));
    }
    arrived(backlog, Vec::new())
}

/// What the peer reads from `out` and the rest of the backlog.
fn arrived(mut backlog: LinkBacklog, mut out: Vec<u8>) -> Vec<Message> {
    while backlog.has_ready_frames() {
        backlog.take_time_slice(&mut out);
    }
    assert_eq!((backlog.bytes(), backlog.starts.len(), backlog.fragmenting), (0, 0, None));
    let taken = PeerFrameDecoder::default().take(&mut out[..].into()).expect("valid");
    taken.expect("there are messages").0.messages
}

fn queued_frame(message: &Message, is_streamed: bool) -> QueuedFrame {
    let mut out = Vec::new();
    frame::encode(message, &mut out);
    QueuedFrame::new(message, &out, is_streamed)
}

/// An `Append` of round 1 with entry 6, whose command has `bytes` bytes.
fn long_append(bytes: usize) -> Message {
    append_of(bytes, 1, 5, 1, 1)
}

/// An `Append` in which each entry fills one time slice.
fn append(term: u64, prev: u64, entries: usize, round: u64) -> Message {
    append_of(TIME_SLICE_BYTES, term, prev, entries, round)
}

fn append_of(bytes: usize, term: u64, prev: u64, entries: usize, round: u64) -> Message {
    let term = Term(term);
    let command = vec![0; bytes].into();
    let entry = Entry { term, payload: Payload::Written { stamp: Stamp::default(), command } };
    let prev = EntryId { term, index: Index(prev) };
    let entries = vec![entry; entries];
    raft(Raft::Append(Append { term, prev, entries, commit: Index(0), round, has_space: true }))
}

fn ask(ask: u64, what: Ask) -> Message {
    Message::Raft(RaftMode::Ask { ask, term: Term(1), what })
}

fn raft(message: Raft) -> Message {
    Message::Raft(RaftMode::Raft(message))
}
