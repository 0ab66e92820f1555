//! Checks that the answers to clients in causal mode are correct. The ledger is the checkers'
//! record of all durable writes.
//!
//! 1. An answered write is in the ledger as it was requested. The nodes that the answer names are
//!    distinct members that have it on disk, and there are as many as were requested (pitfalls L1,
//!    L16).
//! 2. A timeout is reported only if there were too few acknowledgements.
//! 3. A read shows what the key's resolver computes from the writes in the reported clock, so the
//!    winner is the same on all nodes (pitfalls L9, L10).
//! 4. Sessions (Terry et al. 1994): an answer's context covers everything that the client had seen,
//!    and the write itself. Because clients pass that context on, they get read-your-writes,
//!    monotonic reads and writes-follow-reads (pitfalls L18, X5).

use std::collections::{BTreeMap, BTreeSet};

use common::node::Node;
use common::step::{Answer, RequestId};
use distdb_protocol::clock::context::Context;
use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::modes::{Mode, ModeTable, Resolver};
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::keys::{self, Element, Put, Resolve};
use distdb_protocol::ops::reply::{Count, Delete, Get, List, Reply};
use distdb_protocol::ops::request::{Call, Request};
use distdb_store::causal::write::Write;
use distdb_store::kv::command::Tag;

use super::ledger::WriteLedger;
use super::replicas::ReplicasCheck;
use super::views::ExpectedRead;

/// What was asked, of running processes.
#[derive(Debug, Default)]
pub(super) struct CausalAnswersCheck {
    open: BTreeMap<(NodeId, RequestId), Call>,
    /// How each node knew the members and the modes after its last commit.
    known: BTreeMap<NodeId, (Vec<NodeId>, u64)>,
    /// For how many more syncs answers from before a change of these may leave a node.
    unsettled: BTreeMap<NodeId, u32>,
}

/// Where an answer is from.
struct AnswerSource<'a> {
    node: NodeId,
    name: &'a NodeName,
    state: &'a Node,
    /// The members and modes have not changed since the answer was made.
    is_settled: bool,
}

impl CausalAnswersCheck {
    pub(super) fn note(&mut self, node: NodeId, id: RequestId, call: &Call) {
        self.open.insert((node, id), call.clone());
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.open.retain(|(owner, _), _| *owner != node);
        self.known.remove(&node);
    }

    pub(super) fn on_synced(&mut self, node: NodeId) {
        self.unsettled.entry(node).and_modify(|syncs| *syncs = syncs.saturating_sub(1));
    }

    pub(super) fn on_round(
        &mut self,
        node: NodeId,
        answers: &[(RequestId, Answer)],
        state: &Node,
        (ledger, replicas): (&WriteLedger, &ReplicasCheck),
    ) -> Result<(), String> {
        let raft_mode = state.raft_mode().ok_or("a node of causal mode has a log")?;
        let members = raft_mode.raft().configuration().members().map(|(id, _)| id).collect();
        let known = (members, raft_mode.state().modes.digest());
        let before = self.known.insert(node, known.clone());
        let unsettled = self.unsettled.entry(node).or_default();
        if before != Some(known) {
            // An answer waits for two groups at most, and leaves after the second.
            *unsettled = 3;
        }
        let is_settled = *unsettled == 0;
        if state.is_disk_idle() {
            *unsettled = 0;
        }
        for (id, answer) in answers {
            let Some(call) = self.open.get(&(node, *id)) else { continue };
            let Answer::Reply(header, outcome) = answer else { continue };
            let source = AnswerSource { node, name: &header.node, state, is_settled };
            let judged = match outcome {
                Ok(reply) => source.judge(call, reply, ledger, replicas),
                Err(failure) => source.judge_failure(call, failure),
            };
            judged.map_err(|what| format!("{what}: {call:?} is answered {outcome:?}"))?;
            self.open.remove(&(node, *id));
        }
        Ok(())
    }
}

impl AnswerSource<'_> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are of no key in this mode")]
    fn judge(
        &self,
        call: &Call,
        reply: &Reply,
        ledger: &WriteLedger,
        replicas: &ReplicasCheck,
    ) -> Result<(), String> {
        let (context, revision) = match reply {
            Reply::Delete(Delete { deleted: 0, written }) => (&written.context, None),
            Reply::Get(get) => (&get.context, None),
            Reply::List(list) => (&list.context, None),
            Reply::Conflicts(conflicts) => (&conflicts.context, None),
            other => match other.written() {
                Some(written) => (&written.context, Some(written.revision)),
                None => return Ok(()),
            },
        };
        let Some(context) = context else { return Ok(()) }; // It is of another mode.
        let context: Context = context.parse().map_err(|error| format!("{error}"))?;
        if let Some(asked) = call.request.context()
            && let Some(missing) = asked.iter().find(|dot| !keeps(&context, asked, *dot))
        {
            return Err(format!("the session has seen {missing}, and the answer has not"));
        }
        let clock = replicas.clock(self.node);
        if !context.is_covered_by(&clock) {
            return Err(format!("{} tells of more than its clock {clock}", self.node));
        }
        match reply {
            Reply::Get(get) => return self.judge_get(call, get, &context, ledger),
            Reply::List(list) => return self.judge_list(call, list, &context, ledger),
            Reply::Delete(delete) if !delete.written.duplicate => {
                judge_delete(call, &context, ledger)?;
            }
            _ => {}
        }
        let Some(write) = self.write_of(call, revision, ledger)? else { return Ok(()) };
        if !context.contains(write.dot) {
            return Err(format!("the answer tells of all but {} itself", write.dot));
        }
        if let Reply::Count(count) = reply {
            judge_count(count, write, ledger)?;
        }
        let names = reply.written().and_then(|written| written.acks.as_ref());
        let names = names.ok_or("it is not told who has it")?;
        self.judge_holders(names, write.dot, replicas)?;
        if self.is_settled && names.len() < self.needed(call.request.acks()) {
            return Err("too few have it".to_owned());
        }
        Ok(())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no other writes")]
    /// The write that an answer is about. Of a request that was executed before it is any that its
    /// tag made.
    fn write_of<'a>(
        &self,
        call: &Call,
        revision: Option<u64>,
        ledger: &'a WriteLedger,
    ) -> Result<Option<&'a Write>, String> {
        let Some(revision) = revision else { return Ok(None) };
        let tag = call.tag.as_ref().and_then(Tag::of);
        let of_tag = tag.into_iter().flat_map(|tag| ledger.of_tag(tag));
        let tagged = of_tag.filter(|write| write.lamport == revision).last();
        let write = tagged.or_else(|| ledger.of_lamport(self.node, revision));
        let write = write.ok_or_else(|| format!("there is no write of revision {revision}"))?;
        let is_it = match &call.request {
            Request::Put(Put { key, value, .. })
            | Request::Resolve(Resolve { key, value, .. })
            | Request::Add(Element { key, value, .. }) => {
                write.key == *key && write.value.as_ref() == Some(value)
            }
            Request::Remove(removed) => write.key == removed.key && write.value.is_none(),
            Request::Incr(incr) => write.key == incr.key,
            Request::Delete(delete) => {
                delete.selection.contains(&write.key) && write.value.is_none()
            }
            _ => return Err("it writes nothing".to_owned()),
        };
        is_it.then_some(Some(&**write)).ok_or_else(|| format!("revision {revision} is {write:?}"))
    }

    fn judge_holders(
        &self,
        names: &[NodeName],
        dot: Dot,
        replicas: &ReplicasCheck,
    ) -> Result<(), String> {
        let distinct: BTreeSet<&str> = names.iter().map(NodeName::as_str).collect();
        if distinct.len() < names.len() {
            return Err("a node is counted twice".to_owned());
        }
        for name in distinct {
            // One that was wiped may bear the name of the one that it was before.
            let mut named = self.members().filter(|(_, member)| member.as_str() == name).peekable();
            let is_removed = named.peek().is_none() && !self.is_settled;
            if !is_removed && !named.any(|(id, _)| replicas.clock(id).contains(dot)) {
                let members: Vec<_> = self.members().collect();
                return Err(format!("{name} is said to have {dot}, of {members:?}"));
            }
        }
        Ok(())
    }

    /// As the node knows them; one that is about to be taken in counts itself.
    fn members(&self) -> impl Iterator<Item = (NodeId, &NodeName)> {
        let configuration = self.state.raft().expect("it was just there").configuration();
        let known = configuration.members().map(|(id, member)| (id, &member.name));
        let itself = configuration.get(self.node).is_none().then_some((self.node, self.name));
        known.chain(itself)
    }

    fn needed(&self, acks: Acks) -> usize {
        let members = self.members().count();
        match acks {
            Acks::Nodes(n) => n as usize,
            Acks::Majority => members / 2 + 1,
            Acks::All => members,
        }
    }

    fn judge_failure(&self, call: &Call, failure: &Failure) -> Result<(), String> {
        let Some(names) = &failure.acks else { return Ok(()) };
        if failure.applied != Some(Applied::Yes) {
            return Err("what was acknowledged was applied".to_owned());
        }
        let is_late = failure.code == ErrorCode::Timeout && self.is_settled;
        if is_late && names.len() >= self.needed(call.request.acks()) {
            return Err("enough have it".to_owned());
        }
        Ok(())
    }

    /// The clock that a read tells; none where the node has come to know other modes just now.
    fn clock_of(
        &self,
        context: &Context,
        ledger: &WriteLedger,
    ) -> Result<Option<VectorClock>, String> {
        let clock: VectorClock = context.iter().collect();
        ledger.check_closed(&clock)?;
        Ok(self.is_settled.then_some(clock))
    }

    fn modes(&self) -> &ModeTable {
        &self.state.raft_mode().expect("it was just there").state().modes
    }

    fn resolver_of(&self, key: &str) -> Resolver {
        self.modes().resolver_of(key).unwrap_or_default()
    }

    fn judge_get(
        &self,
        call: &Call,
        get: &Get,
        context: &Context,
        ledger: &WriteLedger,
    ) -> Result<(), String> {
        let Request::Get(keys::Get { key, .. }) = &call.request else {
            return Err("nobody has asked for that".to_owned());
        };
        let Some(clock) = self.clock_of(context, ledger)? else { return Ok(()) };
        let expected =
            ExpectedRead::of(self.resolver_of(key.as_str()), &ledger.versions(key, &clock));
        let shown = ExpectedRead::shown(get)?;
        if shown == expected {
            return Ok(());
        }
        Err(format!("{clock} makes {expected:?}, and {shown:?} is shown"))
    }

    fn judge_list(
        &self,
        call: &Call,
        list: &List,
        context: &Context,
        ledger: &WriteLedger,
    ) -> Result<(), String> {
        let Request::List(range) = &call.request else {
            return Err("nobody has asked for that".to_owned());
        };
        let Some(clock) = self.clock_of(context, ledger)? else { return Ok(()) };
        let keys = ledger.keys().filter(|key| key.as_str().starts_with(&range.prefix));
        let mut expected = keys.filter_map(|key| {
            let view =
                ExpectedRead::of(self.resolver_of(key.as_str()), &ledger.versions(key, &clock));
            view.value.map(|value| (key, value))
        });
        // A prefix may span modes, and the ledger has only the causal writes.
        let modes = self.modes();
        for item in
            list.items.iter().filter(|item| modes.mode_of(item.key.as_str()) == Mode::Causal)
        {
            let shown = ExpectedRead::value(item)?;
            let shown = shown.as_ref().map(|value| (&item.key, value.as_bytes()));
            let next = expected.next();
            if shown != next.as_ref().map(|(key, value)| (*key, value.as_slice())) {
                return Err(format!("{clock} makes {next:?} the next, and {shown:?} is shown"));
            }
        }
        let left = expected.next().map(|(key, _)| key);
        let ends_correctly = match left {
            Some(key) => list.more && list.items.last().is_none_or(|last| last.key < *key),
            None => !list.more || !modes.is_uniform(&range.prefix),
        };
        if !ends_correctly {
            return Err(format!("{clock} has {left:?} behind those that are shown"));
        }
        Ok(())
    }
}

/// A counter shows the sum of what its writer had seen, and of the increment itself.
fn judge_count(count: &Count, write: &Write, ledger: &WriteLedger) -> Result<(), String> {
    if count.written.duplicate {
        return Ok(()); // It shows what there is by now.
    }
    let mut clock = ledger.past(write.dot).expect("it is there").clone();
    clock.advance(write.dot);
    let view = ExpectedRead::of(Resolver::Counter, &ledger.versions(&write.key, &clock));
    let sum = view.value.map(|value| super::origins::integer(&value));
    if sum == Some(count.value) {
        return Ok(());
    }
    Err(format!("{clock} makes {sum:?}"))
}

/// Whether the context of an answer keeps a dot of the request's, as seen or as awaited.
fn keeps(context: &Context, asked: &Context, dot: Dot) -> bool {
    if asked.contains(dot) {
        return context.contains(dot);
    }
    context.iter().any(|kept| kept.node == dot.node && kept.counter >= dot.counter)
}

/// No node that may serve the session has a version that the session has deleted.
fn judge_delete(call: &Call, context: &Context, ledger: &WriteLedger) -> Result<(), String> {
    let Request::Delete(keys::Delete { selection, context: Some(asked), .. }) = &call.request
    else {
        return Ok(());
    };
    let mut least = VectorClock::default();
    for dot in context.iter() {
        least.advance(dot);
        least.merge(ledger.past(dot).ok_or_else(|| format!("nobody has written {dot}"))?);
    }
    let keys = ledger.keys().filter(|key| selection.contains(key));
    match keys
        .flat_map(|key| ledger.versions(key, &least))
        .find(|version| asked.contains(version.dot))
    {
        Some(left) => Err(format!("the session may read the deleted {} at {least}", left.dot)),
        None => Ok(()),
    }
}
