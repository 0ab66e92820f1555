//! Clients that wait until enough members have acknowledged their writes.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::causal::write_receipt::WriteReceipt;
use crate::causal::{Causal, CausalTimer, Effects};
use crate::clock::context::Context;
use crate::clock::{Dot, VectorClock};
use crate::identity::{NodeId, NodeName};
use crate::observe::CausalDetail;
use crate::ops::acks::Acks;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::reply::Header;
use crate::protocol::held_effects::DurabilityRequirement;
use crate::protocol::waiting_requests::WaitingRequests;
use crate::protocol::{Answer, RequestId};
use crate::time::Time;

/// The usual length of a dot in a context.
const DOT_TEXT_BYTES: usize = 28;

/// The waiting clients. They cost nothing until members report on the writes.
///
/// Invariant: `by_write` has the entries of `all`.
#[derive(Debug, Default)]
pub(super) struct AckWaiters {
    all: WaitingRequests<AckWaiter>,
    /// Grouped by the required `Acks`, then in the order of writes: the first in a group are done
    /// first.
    by_write: BTreeSet<(Acks, Dot, RequestId)>,
}

/// A waiting client.
#[derive(Debug)]
struct AckWaiter {
    acks: Acks,
    /// The awaited write: of this node, or of another that has handled the same request.
    dot: Dot,
    answer: ReplyAwaitingAcks,
}

/// The answer to a client once enough members have its write.
#[derive(Debug)]
struct ReplyAwaitingAcks {
    receipt: WriteReceipt,
    /// What the client has seen then. `None` means all that this node has, for a client that sent
    /// no context.
    seen: Option<Context>,
}

impl AckWaiters {
    /// Whether a client waits for a write of `writer` after `counter`.
    pub(super) fn has_behind(&self, writer: NodeId, counter: u64) -> bool {
        self.groups().any(|(acks, node)| {
            let first = (acks, Dot { node, counter: counter + 1 }, RequestId::FIRST);
            let next = self.by_write.range(first..).next();
            node == writer && next.is_some_and(|next| (next.0, next.1.node) == (acks, node))
        })
    }

    /// The different `Acks` that clients wait for, with the writers.
    fn groups(&self) -> impl Iterator<Item = (Acks, NodeId)> + '_ {
        let group = |(acks, dot, _): &(Acks, Dot, RequestId)| (*acks, dot.node);
        std::iter::successors(self.by_write.first().map(group), move |(acks, node)| {
            let last = (*acks, Dot { node: *node, counter: u64::MAX }, RequestId::FIRST);
            self.by_write.range(last..).next().map(group)
        })
    }

    /// The number of waiting clients.
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    fn add(&mut self, request: RequestId, deadline: Time, wait: AckWaiter) {
        self.forget(request);
        self.by_write.insert((wait.acks, wait.dot, request));
        self.all.add(request, wait, Some(deadline));
    }

    fn take(&mut self, request: RequestId) -> Option<AckWaiter> {
        let wait = self.all.take(request)?;
        self.by_write.remove(&(wait.acks, wait.dot, request));
        Some(wait)
    }

    pub(super) fn forget(&mut self, request: RequestId) {
        self.take(request);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.all.deadline()
    }
}

impl Causal {
    /// Answers a request once enough members have its last write. If it made no write, answers at
    /// once.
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
            // The reply depends on this node's state, and no new write has that state as its past.
            if dot.is_none() || receipt.duplicate {
                seen.wait_for(&self.clock);
            }
        }
        let answer = ReplyAwaitingAcks { receipt, seen };
        let Some(dot) = dot.filter(|dot| self.holders(*dot).count() < self.needed(acks)) else {
            self.answer_awaited(request, (dot, acks), answer, effects);
            return;
        };
        self.acks.add(request, deadline, AckWaiter { acks, dot, answer });
        self.timers.set_by(CausalTimer::Deadline, deadline);
    }

    /// Refuses more `acks` than there are members.
    pub(super) fn check_acks(&self, acks: Acks) -> Result<(), Failure> {
        let members = self.members.len();
        match acks {
            Acks::Nodes(n) if n as usize > members => Err(Failure::bad_request(format!(
                "`acks` is {n}, but the cluster has only {members} members"
            ))),
            Acks::Nodes(_) | Acks::Majority | Acks::All => Ok(()),
        }
    }

    pub(super) fn needed(&self, acks: Acks) -> usize {
        match acks {
            Acks::Nodes(n) => n as usize,
            Acks::Majority => self.members.len() / 2 + 1,
            Acks::All => self.members.len(),
        }
    }

    /// The members that have a write. Nodes that are not members do not count (L16).
    fn holders(&self, dot: Dot) -> impl Iterator<Item = (&NodeId, &NodeName)> + '_ {
        let has = move |id: &NodeId| {
            if *id == self.config.node {
                self.clock.contains(dot)
            } else {
                self.known.get(id).is_some_and(|known| known.contains(dot))
            }
        };
        self.members.iter().filter(move |(id, _)| has(id))
    }

    /// The last write of a node that this many members have.
    fn last_of(&self, writer: NodeId, members: usize) -> Dot {
        let counter = |id: &NodeId| {
            if *id == self.config.node {
                self.clock.get(writer)
            } else {
                self.known.get(id).map_or(0, |known| known.get(writer))
            }
        };
        let mut counters: Vec<u64> = self.members.keys().map(counter).collect();
        counters.sort_unstable_by_key(|counter| std::cmp::Reverse(*counter));
        let position = members.saturating_sub(1);
        Dot { node: writer, counter: counters.get(position).copied().unwrap_or(0) }
    }

    fn names(&self, dot: Dot) -> Vec<NodeName> {
        let mut names: Vec<_> = self.holders(dot).map(|(_, name)| name.clone()).collect();
        names.sort_unstable();
        names
    }

    /// Answers the clients whose writes are now on enough members. Called when members report more
    /// writes, or the members change.
    pub(super) fn answer_acknowledged(&mut self, effects: &mut Effects) {
        let last = RequestId { connection: u64::MAX, sequence: u64::MAX };
        let groups: Vec<(Acks, NodeId)> = self.acks.groups().collect();
        for (acks, node) in groups {
            let first = (acks, Dot { node, counter: 0 }, RequestId::FIRST);
            let all = first..=(acks, self.last_of(node, self.needed(acks)), last);
            let done: Vec<_> = self.acks.by_write.range(all).map(|(.., id)| *id).collect();
            for request in done {
                let AckWaiter { dot, answer, .. } = self.acks.take(request).expect("it is in both");
                self.answer_awaited(request, (Some(dot), acks), answer, effects);
            }
        }
    }

    fn answer_awaited(
        &mut self,
        request: RequestId,
        (dot, acks): (Option<Dot>, Acks),
        answer: ReplyAwaitingAcks,
        effects: &mut Effects,
    ) {
        if let Some(dot) = dot {
            let needed = self.needed(acks);
            self.trace(effects, |causal| {
                let holders = causal.holders(dot).map(|(id, _)| *id).collect();
                CausalDetail::Answer { dot, needed, holders }
            });
        }
        let names = dot.map_or_else(Vec::new, |dot| self.names(dot));
        // Later writes may be waiting for the disk; this answer need not.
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
        effects.needing(DurabilityRequirement::Nothing, |it| {
            it.answer(request, Answer::Reply(header, Ok(reply)));
        });
    }

    /// Tells clients at their deadline how many members have their write. It is still being sent to
    /// the others.
    pub(super) fn end_late_acks(&mut self, now: Time, effects: &mut Effects) {
        while let Some(request) = self.acks.all.next_late(now) {
            let wait = self.acks.take(request).expect("it is in both");
            let names = self.names(wait.dot);
            let message = format!(
                "{} of {} members have acknowledged; the write is durable on this node and is \
                 still being replicated",
                names.len(),
                self.needed(wait.acks).max(1)
            );
            let failure = Failure {
                applied: Some(Applied::Yes),
                acks: Some(names),
                context: Some(context_of(wait.answer.seen, &self.clock)),
                ..Failure::new(ErrorCode::Timeout, message)
            };
            self.fail(request, failure, effects);
        }
    }

    /// Answers all waiting clients when the node stops.
    pub(super) fn end_all_acks(&mut self, effects: &mut Effects) {
        for (request, wait) in std::mem::take(&mut self.acks).all.take_all() {
            let failure = Failure {
                applied: Some(Applied::Yes),
                acks: Some(self.names(wait.dot)),
                context: Some(context_of(wait.answer.seen, &self.clock)),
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

/// What the client has seen after its write: all of `clock`, unless it keeps a context of its own.
fn context_of(seen: Option<Context>, clock: &VectorClock) -> String {
    let mut text = String::with_capacity(clock.len() * DOT_TEXT_BYTES);
    let written = match seen {
        Some(seen) => write!(text, "{seen}"),
        None => write!(text, "{clock}"),
    };
    written.expect("a string takes any text");
    text
}
