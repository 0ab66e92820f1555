//! Delays the reply to a write until the requested number of members have acknowledged the write.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use distdb_protocol::clock::context::Context;
use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::reply::Header;
use distdb_protocol::time::Time;

use crate::modes::causal::clients::write_receipt::WriteReceipt;
use crate::modes::causal::{Causal, CausalTimer, Effects};
use crate::observe::CausalDetail;
use crate::step::held_effects::DurabilityRequirement;
use crate::step::waiting_requests::WaitingRequests;
use crate::step::{Answer, RequestId};

/// The typical length of one vector clock entry as text (`NODE:COUNTER,`). Used to preallocate the
/// string for a reply's causal context.
const DOT_TEXT_BYTES: usize = 28;

/// The write requests that wait for acknowledgements. They are examined only when members report
/// progress, when the members change, or at a deadline.
///
/// Invariant: `by_write` and `all` hold the same requests.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct AckWaiters {
    all: WaitingRequests<AckWaiter>,
    /// The waiting requests, indexed by required acknowledgements and then by write id. Members
    /// acknowledge a node's writes in order, so a range scan finds the requests that can be
    /// answered.
    by_write: BTreeSet<(Acks, Dot, RequestId)>,
}

/// A write request that waits for acknowledgements.
#[derive(Debug)]
struct AckWaiter {
    acks: Acks,
    /// The id of the write that members must acknowledge. If the request is a retry, this is the
    /// write of the original attempt, which another node may have made.
    dot: Dot,
    answer: ReplyAwaitingAcks,
}

/// What is needed to build the reply to a write, once enough members have the write.
#[derive(Debug)]
struct ReplyAwaitingAcks {
    receipt: WriteReceipt,
    /// The causal context to return to the client: the writes that it has seen, including this one.
    /// If `None`, the reply returns this node's vector clock instead.
    seen: Option<Context>,
}

impl AckWaiters {
    /// Whether a client is waiting for acknowledgements of a write that the node `writer` made,
    /// with a sequence number above `counter`.
    pub(in crate::modes::causal) fn awaits_write_after(
        &self,
        writer: NodeId,
        counter: u64,
    ) -> bool {
        self.groups().any(|(acks, node)| {
            let first = (acks, Dot { node, counter: counter + 1 }, RequestId::FIRST);
            let next = self.by_write.range(first..).next();
            node == writer && next.is_some_and(|next| (next.0, next.1.node) == (acks, node))
        })
    }

    /// Iterates over the distinct pairs of (required acknowledgements, node that made the write)
    /// among the waiting requests.
    fn groups(&self) -> impl Iterator<Item = (Acks, NodeId)> + '_ {
        let group = |(acks, dot, _): &(Acks, Dot, RequestId)| (*acks, dot.node);
        std::iter::successors(self.by_write.first().map(group), move |(acks, node)| {
            let last = (*acks, Dot { node: *node, counter: u64::MAX }, RequestId::FIRST);
            self.by_write.range(last..).next().map(group)
        })
    }

    pub(in crate::modes::causal) fn len(&self) -> usize {
        self.all.len()
    }

    fn add(&mut self, request: RequestId, deadline: Time, waiter: AckWaiter) {
        self.forget(request);
        self.by_write.insert((waiter.acks, waiter.dot, request));
        self.all.add(request, waiter, Some(deadline));
    }

    fn take(&mut self, request: RequestId) -> Option<AckWaiter> {
        let waiter = self.all.take(request)?;
        self.by_write.remove(&(waiter.acks, waiter.dot, request));
        Some(waiter)
    }

    pub(in crate::modes::causal) fn forget(&mut self, request: RequestId) {
        self.take(request);
    }

    pub(in crate::modes::causal) fn deadline(&self) -> Option<Time> {
        self.all.deadline()
    }
}

impl Causal {
    /// Answers a write request once enough members have its last write, `dot`. If the request wrote
    /// nothing, answers at once.
    pub(super) fn answer_when_acknowledged(
        &mut self,
        request: RequestId,
        (acks, deadline): (Acks, Time),
        (receipt, dot): (WriteReceipt, Option<Dot>),
        mut seen: Option<Context>,
        effects: &mut Effects,
    ) {
        if let Some(seen) = &mut seen {
            if let Some(dot) = dot {
                seen.add(dot);
            }
            // A request that changed nothing, or a retry, is answered from this node's current
            // state, like a read. No other node may later show the client an older state. So make
            // the client's next requests wait for all writes that this node has now.
            if dot.is_none() || receipt.duplicate {
                seen.wait_for(&self.clock);
            }
        }
        let answer = ReplyAwaitingAcks { receipt, seen };
        let Some(dot) = dot.filter(|dot| self.holders(*dot).count() < self.acks_needed(acks))
        else {
            self.send_write_reply(request, (dot, acks), answer, effects);
            return;
        };
        self.ack_waiters.add(request, deadline, AckWaiter { acks, dot, answer });
        self.timers.set_by(CausalTimer::Deadline, deadline);
    }

    /// Fails if `acks` requires more acknowledgements than the cluster has members.
    pub(super) fn check_acks(&self, acks: Acks) -> Result<(), Failure> {
        let members = self.members.len();
        match acks {
            Acks::Nodes(n) if n as usize > members => Err(Failure::bad_request(format!(
                "`acks` is {n}, but the cluster has only {members} members"
            ))),
            Acks::Nodes(_) | Acks::Majority | Acks::All => Ok(()),
        }
    }

    pub(super) fn acks_needed(&self, acks: Acks) -> usize {
        match acks {
            Acks::Nodes(n) => n as usize,
            Acks::Majority => self.members.len() / 2 + 1,
            Acks::All => self.members.len(),
        }
    }

    /// The members that are known to have the write `dot`. Nodes that are not members do not count
    /// (L16 in `spec/PROPERTIES.md`).
    fn holders(&self, dot: Dot) -> impl Iterator<Item = (&NodeId, &NodeName)> + '_ {
        let has = move |id: &NodeId| {
            if *id == self.config.node {
                self.clock.contains(dot)
            } else {
                self.member_clocks.get(id).is_some_and(|known| known.contains(dot))
            }
        };
        self.members.iter().filter(move |(id, _)| has(id))
    }

    /// Returns the last write of `writer` that is known to be replicated on at least `members`
    /// members. Its counter is 0 if there is none.
    fn last_replicated_write(&self, writer: NodeId, members: usize) -> Dot {
        let counter = |id: &NodeId| {
            if *id == self.config.node {
                self.clock.get(writer)
            } else {
                self.member_clocks.get(id).map_or(0, |known| known.get(writer))
            }
        };
        let mut counters: Vec<u64> = self.members.keys().map(counter).collect();
        counters.sort_unstable_by_key(|counter| std::cmp::Reverse(*counter));
        let position = members.saturating_sub(1);
        Dot { node: writer, counter: counters.get(position).copied().unwrap_or(0) }
    }

    fn holder_names(&self, dot: Dot) -> Vec<NodeName> {
        let mut names: Vec<_> = self.holders(dot).map(|(_, name)| name.clone()).collect();
        names.sort_unstable();
        names
    }

    /// Answers the clients whose writes are now on enough members. Called when members report more
    /// writes, or the members change.
    pub(in crate::modes::causal) fn answer_acknowledged(&mut self, effects: &mut Effects) {
        let last = RequestId { connection: u64::MAX, sequence: u64::MAX };
        let groups: Vec<(Acks, NodeId)> = self.ack_waiters.groups().collect();
        for (acks, node) in groups {
            let first = (acks, Dot { node, counter: 0 }, RequestId::FIRST);
            let all =
                first..=(acks, self.last_replicated_write(node, self.acks_needed(acks)), last);
            let done: Vec<_> = self.ack_waiters.by_write.range(all).map(|(.., id)| *id).collect();
            for request in done {
                let AckWaiter { dot, answer, .. } =
                    self.ack_waiters.take(request).expect("it is in both");
                self.send_write_reply(request, (Some(dot), acks), answer, effects);
            }
        }
    }

    fn send_write_reply(
        &mut self,
        request: RequestId,
        (dot, acks): (Option<Dot>, Acks),
        answer: ReplyAwaitingAcks,
        effects: &mut Effects,
    ) {
        if let Some(dot) = dot {
            let needed = self.acks_needed(acks);
            self.trace(effects, |causal| {
                let holders = causal.holders(dot).map(|(id, _)| *id).collect();
                CausalDetail::Answer { dot, needed, holders }
            });
        }
        let names = dot.map_or_else(Vec::new, |dot| self.holder_names(dot));
        // A reply normally waits for the pending fsync. It can be sent at once if this write, and
        // all writes that the client has seen, are already on disk.
        let clock = &self.durable.clock;
        let lamport = self.durable.lamport;
        let is_durable = dot.is_some_and(|dot| clock.contains(dot))
            && !answer.receipt.duplicate
            && answer.seen.as_ref().is_none_or(|seen| seen.is_covered_by(clock));
        let clock = if is_durable { clock } else { &self.clock };
        let reply = answer.receipt.into_reply(names, context_of(answer.seen, clock));
        if !is_durable {
            return effects.answer(request, Answer::Reply(self.header(None), Ok(reply)));
        }
        self.trace_durable(|clock| CausalDetail::AnswerDurable { clock }, effects);
        let header = Header { revision: Some(lamport), ..self.header(None) };
        effects.needing(DurabilityRequirement::Nothing, |effects| {
            effects.answer(request, Answer::Reply(header, Ok(reply)));
        });
    }

    /// Fails the requests whose deadline has passed, and reports which members have their write.
    /// The write is not undone, and is still sent to the other members.
    pub(super) fn expire_ack_waiters(&mut self, now: Time, effects: &mut Effects) {
        while let Some(request) = self.ack_waiters.all.next_late(now) {
            let waiter = self.ack_waiters.take(request).expect("it is in both");
            let names = self.holder_names(waiter.dot);
            let message = format!(
                "{} of {} members have acknowledged; the write is durable on this node and is \
                 still being replicated",
                names.len(),
                self.acks_needed(waiter.acks).max(1)
            );
            let failure = Failure {
                applied: Some(Applied::Yes),
                acks: Some(names),
                context: Some(context_of(waiter.answer.seen, &self.clock)),
                ..Failure::new(ErrorCode::Timeout, message)
            };
            self.fail(request, failure, effects);
        }
    }

    /// Fails all requests that wait for acknowledgements, because the node stops.
    pub(in crate::modes::causal) fn end_all_acks(&mut self, effects: &mut Effects) {
        for (request, waiter) in std::mem::take(&mut self.ack_waiters).all.take_all() {
            let failure = Failure {
                applied: Some(Applied::Yes),
                acks: Some(self.holder_names(waiter.dot)),
                context: Some(context_of(waiter.answer.seen, &self.clock)),
                ..Failure::new(
                    ErrorCode::ShuttingDown,
                    "the node is shutting down; the write is durable on this node and will still \
                     be replicated",
                )
            };
            self.fail(request, failure, effects);
        }
    }
}

/// Formats the causal context (the writes that the client has seen) for the reply to a write. Uses
/// `seen` if it is given, and otherwise this node's vector `clock`.
fn context_of(seen: Option<Context>, clock: &VectorClock) -> String {
    let mut text = String::with_capacity(clock.len() * DOT_TEXT_BYTES);
    let written = match seen {
        Some(seen) => write!(text, "{seen}"),
        None => write!(text, "{clock}"),
    };
    written.expect("a string takes any text");
    text
}
