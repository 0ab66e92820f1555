//! A message of each kind, as harmful as it can be made.
//!
//! Each kind names the next one, and no `match` has a wildcard arm, so a new kind of message does
//! not compile until it is added here.

use std::iter::successors;
use std::sync::Arc;

use common::cluster::members::{Member, Members};
use common::cluster::probing::{Probe, Rumor};
use common::consensus::configuration::Configuration;
use common::consensus::log::{Entry as LogEntry, Payload};
use common::consensus::message::{Append, Appended, Message as Raft, Relayed};
use common::modes::broadcast::message::{
    ComparisonReport, Heartbeat, Message as Broadcast, RepairChunk, RepairChunkId, RepairContent,
    RepairMessage, RepairQuery, RepairRequest, SyncChunk,
};
use common::modes::causal::message as causal;
use common::modes::causal::message::{Ack, Beat, Message as Causal};
use common::modes::raft::message::{
    Answered, Ask, LeasePoll, LeaseQuestion, Message as RaftMode, Newcomer,
};
use common::node::Message;
use common::storage::FreeSpace;
use distdb_protocol::clock::version::Version;
use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::{Incarnation, InvitationId, LeaseId, NodeId};
use distdb_protocol::invitation::{Denial, Ticket};
use distdb_protocol::key::Key;
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::{Ballot, EntryId, Index, Match, Term};
use distdb_protocol::value::Value;
use distdb_store::broadcast::{Entry, Write};
use distdb_store::causal::hybrid::Timestamp;
use distdb_store::causal::write::Write as CausalWrite;
use distdb_store::kv::agents::{AgentEnrolRequest, AgentSharedSecret};
use distdb_store::kv::command::{Command, Origin};

/// Above all that a young cluster has reached.
const HIGH: u64 = 1 << 30;

/// The id that a stranger gives itself.
pub(crate) const STRANGER: NodeId = NodeId(1);

/// One of each kind, of all modes.
pub(crate) fn all() -> Vec<Message> {
    let heartbeat = Heartbeat {
        number: HIGH,
        clock: HIGH,
        ready: true,
        members: 1,
        mesh: 1,
        disk_full: false,
        doubt: None,
    };
    let broadcast = successors(Some(Broadcast::Heartbeat(heartbeat)), after_broadcast);
    let raft = successors(Some(RaftMode::Raft(Raft::Removed)), after_raft_mode);
    let causal = successors(Some(Causal::Behind), after_causal);
    let all = broadcast.map(Message::Broadcast).chain(raft.map(Message::Raft));
    let probe = Probe { number: 1, rumors: vec![Rumor::Silent(STRANGER)], ..Probe::default() };
    all.chain(causal.map(Message::Causal)).chain([Message::Probe(probe)]).collect()
}

fn after_broadcast(kind: &Broadcast) -> Option<Broadcast> {
    Some(match kind {
        Broadcast::Heartbeat(beat) => {
            let report = ComparisonReport { round: HIGH, is_open: true, ..Default::default() };
            Broadcast::Compare(beat.clone(), report)
        }
        Broadcast::Compare(..) => Broadcast::Write { number: HIGH, write: write() },
        Broadcast::Write { .. } => {
            let name = "stranger".parse().expect("a name");
            let address = "127.0.0.1:1".to_owned();
            let mut members = Members::default();
            members.merge(Member {
                id: STRANGER,
                name,
                address,
                epoch: HIGH,
                keys: Default::default(),
            });
            Broadcast::Members(members)
        }
        Broadcast::Members(_) => Broadcast::SyncRequest { session: 1, chunk: 0, after: None },
        Broadcast::SyncRequest { .. } => Broadcast::SyncChunk(SyncChunk {
            session: 1,
            chunk: 0,
            clock: HIGH,
            heard: [].into(),
            connected: [].into(),
            entries: vec![write()],
            done: true,
        }),
        Broadcast::SyncChunk(_) => Broadcast::SyncRefused { session: 1 },
        Broadcast::SyncRefused { .. } => Broadcast::RotateKey,
        Broadcast::RotateKey => Broadcast::Version(2),
        Broadcast::Version(_) => Broadcast::Repair(RepairMessage::End { session: 1 }),
        Broadcast::Repair(kind) => Broadcast::Repair(after_repair(kind)?),
    })
}

fn after_repair(kind: &RepairMessage) -> Option<RepairMessage> {
    let id = RepairChunkId { session: 1, chunk: 0 };
    Some(match kind {
        RepairMessage::End { .. } => {
            let query = RepairQuery::Branches;
            RepairMessage::Request(RepairRequest { id, differing: Vec::new(), query })
        }
        RepairMessage::Request(_) => {
            let content = RepairContent::Entries { entries: vec![write()], continues_after: None };
            RepairMessage::Chunk(RepairChunk { id, clock: HIGH, content })
        }
        RepairMessage::Chunk(_) => RepairMessage::Poll(id),
        RepairMessage::Poll(_) => RepairMessage::Status { id, is_queued: false },
        RepairMessage::Status { .. } => return None,
    })
}

fn after_raft_mode(kind: &RaftMode) -> Option<RaftMode> {
    Some(match kind {
        RaftMode::Raft(kind) => match after_raft(kind) {
            Some(next) => RaftMode::Raft(next),
            None => {
                let command = Command::Asked(Request::put(key("raft"), value()));
                let what = Ask::Propose(command.encode(&Origin::default()));
                RaftMode::Ask { ask: HIGH, term: Term(HIGH), what }
            }
        },
        RaftMode::Ask { .. } => RaftMode::Answer { ask: 1, outcome: Answered::NotLeader },
        RaftMode::Answer { .. } => RaftMode::Join(Newcomer {
            node: STRANGER,
            name: "stranger".parse().expect("a name"),
            key: Default::default(),
            address: "127.0.0.1:1".to_owned(),
            ticket: Ticket { invitation: InvitationId(1), index: 0, is_proven: true },
            is_observer: false,
        }),
        RaftMode::Join(who) => RaftMode::JoinAsObserver(who.clone()),
        RaftMode::JoinAsObserver(who) => {
            RaftMode::JoinRefused(Box::new(who.clone()), Denial::Used.into())
        }
        RaftMode::JoinRefused(..) => RaftMode::AskClaim { name: key("lock"), token: 1 },
        RaftMode::AskClaim { .. } => {
            RaftMode::ClaimDecided { token: 1, is_granted: true, revision: HIGH }
        }
        RaftMode::ClaimDecided { .. } => RaftMode::LeasePoll(LeasePoll {
            term: Term(HIGH),
            number: 1,
            question: LeaseQuestion::Remember,
            leases: vec![LeaseId(1)],
        }),
        RaftMode::LeasePoll(_) => {
            RaftMode::LeasePolled { term: Term(HIGH), number: 1, ages_ms: vec![HIGH] }
        }
        RaftMode::LeasePolled { .. } => RaftMode::ConnectedAgents([0, u64::MAX].into()),
        RaftMode::ConnectedAgents(_) => {
            let request = AgentEnrolRequest {
                name: "intruder".parse().expect("a name"),
                key: Default::default(),
                invitation: Some(InvitationId(1)),
                secret: AgentSharedSecret([0; 32]),
                absence_ms: u64::MAX,
            };
            RaftMode::ReplaceAgent(Box::new(request), 0)
        }
        RaftMode::ReplaceAgent(..) => return None,
    })
}

fn after_raft(kind: &Raft) -> Option<Raft> {
    let (term, last) = (Term(HIGH), EntryId { term: Term(HIGH), index: Index(HIGH) });
    let node = STRANGER;
    let name = || "stranger".parse().expect("a name");
    Some(match kind {
        Raft::Removed => Raft::RequestVote { term, last, ballot: Ballot::Transfer },
        Raft::RequestVote { .. } => Raft::Vote { term, ballot: Ballot::Real, granted: false },
        Raft::Vote { .. } => {
            let alone = Configuration::alone(node, name(), Default::default());
            let payload = Payload::Configuration(Box::new(alone));
            let entries = vec![LogEntry { term, payload }];
            let commit = Index(1);
            Raft::Append(Append {
                term,
                prev: EntryId::default(),
                entries,
                commit,
                round: 1,
                has_space: true,
            })
        }
        Raft::Append(_) => {
            let outcome = Match::Up(Index(HIGH));
            Raft::Appended(Appended {
                term,
                round: HIGH,
                outcome,
                checkpoint: None,
                free_space: FreeSpace::Free,
            })
        }
        Raft::Appended(_) => Raft::TimeoutNow { term },
        Raft::TimeoutNow { .. } => Raft::Diverged { index: Index(1) },
        Raft::Diverged { index } => Raft::Everywhere(*index),
        Raft::Everywhere(_) => Raft::FeedFrom(node),
        Raft::FeedFrom(_) => Raft::Hungry(Index(0)),
        Raft::Hungry(_) => {
            let entries = vec![LogEntry { term, payload: Payload::Noop }];
            let commit = Index(1);
            Raft::Fed(Append {
                term,
                prev: EntryId::default(),
                entries,
                commit,
                round: 1,
                has_space: true,
            })
        }
        Raft::Fed(_) => Raft::Relayed(Relayed {
            term,
            round: HIGH,
            commit: Index(HIGH),
            everywhere: Index(HIGH),
            has_space: false,
            interval_ms: 1,
            hops: 0,
        }),
        Raft::Relayed(_) => Raft::Sated,
        Raft::Sated => Raft::Unfed(Some(node)),
        Raft::Unfed(_) => Raft::Health(common::consensus::message::HealthReport::SOUND),
        Raft::Health(_) => Raft::Volunteer,
        Raft::Volunteer => Raft::Reaches(vec![node]),
        Raft::Reaches(_) => Raft::Stopping,
        Raft::Stopping => Raft::Absent(vec![(node, Default::default())]),
        Raft::Absent(_) => Raft::Profile(Default::default()),
        Raft::Profile(_) => Raft::VotingProfile(Default::default(), Default::default()),
        Raft::VotingProfile(..) => Raft::StopConfirmed,
        Raft::StopConfirmed => Raft::Failures(vec![(node, u32::MAX)]),
        Raft::Failures(_) => {
            let uptime = std::time::Duration::MAX;
            Raft::AgedFailures { uptime, counts: vec![(node, u32::MAX, uptime)] }
        }
        Raft::AgedFailures { .. } => Raft::ImpairedHealth(
            common::consensus::message::HealthReport::SOUND,
            Default::default(),
        ),
        Raft::ImpairedHealth(..) => return None,
    })
}

fn after_causal(kind: &Causal) -> Option<Causal> {
    let dot = Dot { node: STRANGER, counter: 1 };
    let clock: VectorClock = [dot].into_iter().collect();
    let ack = Ack { clock: clock.clone(), beyond: Vec::new() };
    let session = 1;
    Some(match kind {
        Causal::Behind => {
            let write = CausalWrite {
                dot,
                past: Vec::new(),
                lamport: HIGH,
                time: Timestamp::of_ms(HIGH),
                key: key("causal"),
                replaces: Vec::new(),
                value: Some(value()),
                created: 1,
                writes: 1,
                request: None,
                actor: None,
            };
            Causal::Writes { writes: vec![Arc::new(write)], is_urgent: true }
        }
        Causal::Writes { .. } => Causal::Ack(ack),
        Causal::Ack(_) => {
            let disk_full = false;
            Causal::Beat(Beat {
                ack,
                wall_ms: HIGH,
                ready: true,
                number: 1,
                hears: Vec::new(),
                hash: 1,
                disk_full,
            })
        }
        Causal::Beat(_) => Causal::Want(ack),
        Causal::Want(_) => Causal::SyncAsk { session },
        Causal::SyncAsk { .. } => {
            Causal::SyncTree { session, clock, lamport: HIGH, tops: vec![1; 256] }
        }
        Causal::SyncTree { .. } => Causal::SyncBranches { session, branches: vec![0] },
        Causal::SyncBranches { .. } => Causal::SyncLeaves { session, leaves: Vec::new() },
        Causal::SyncLeaves { .. } => Causal::SyncFetch { session, buckets: None, after: None },
        Causal::SyncFetch { .. } => Causal::SyncChunk(causal::SyncChunk {
            session,
            after: None,
            entries: Vec::new(),
            last: None,
        }),
        Causal::SyncChunk(_) => Causal::SyncRefused { session },
        Causal::SyncRefused { .. } => return None,
    })
}

fn key(text: &str) -> Key {
    Key::try_from(text).expect("a key")
}

fn value() -> Value {
    Value::try_from(b"from a stranger".to_vec()).expect("short")
}

fn write() -> Write {
    let version = Version { clock: HIGH, node: STRANGER, incarnation: Incarnation(1) };
    Write { key: key("all"), entry: Entry { version, created: 1, writes: 1, value: Some(value()) } }
}
