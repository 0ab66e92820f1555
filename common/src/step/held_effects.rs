//! Holds effects back until their records are synced to disk, while the node continues to work.
//!
//! Records are saved in groups, and only one group is synced at a time. So an effect waits for
//! nothing, for the running group, or for the next one. Effects with the same
//! [`DurabilityRequirement`] keep their order, and so do the answers to one connection.

use std::collections::BTreeSet;
use std::fmt;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::sizes::LISTS_MAX;

use crate::cluster::membership::Membership;
use crate::step::{Answer, Delegated, Effects, Outbox, Protocol, Recipients, RequestId};

/// The limit on the peer messages that are held back until one disk sync completes, and likewise on
/// the answers to clients. Only a hanging disk reaches it. Further messages are then dropped, as on
/// a broken connection, and watches whose events are held back are ended.
const HELD_MAX: usize = 65_536;

/// The most replies to list requests that may be held back until one disk sync completes. Further
/// ones are replaced by an `Overloaded` error.
///
/// The daemon admits only `LISTS_MAX` list requests at a time, and frees a waiting request's slot
/// after a second. So only a sync that takes longer than a second can reach this limit.
const PAGES_MAX: usize = 2 * LISTS_MAX;

/// Identifies a batch of write-ahead log records that are synced to the disk together (group
/// commit). After the sync, the daemon or simulator passes it back to the node in
/// [`crate::step::Input::Durable`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Group(pub(crate) u64);

/// The part of a node's state that must be on the disk before a message, answer or task may be
/// delivered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum DurabilityRequirement {
    #[default]
    Nothing,
    /// The message, answer or task is held back until the node's identity and member list are on
    /// the disk.
    Identity,
    Raft,
    Causal,
    /// The message, answer or task is held back until all state that a client can see is on the
    /// disk. That is the node's identity, its member list and causal mode's writes.
    ///
    /// It need not wait for the Raft log: clients see only committed entries, which a majority has
    /// already stored.
    Visible,
}

/// How `Protocol::flush` saves the changes that are not on the disk yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FlushSaveMode {
    /// [`Effects::commit`] writes and syncs the changes, before the node handles another input.
    #[default]
    Blocking,
    /// The changes are written to the write-ahead log now, and synced in the background.
    Begun,
    /// The changes are not written yet, because the previous write to the write-ahead log is still
    /// being synced.
    Postponed,
}

/// The disk sync that must complete before a message, answer or task may be delivered. `Over` means
/// that there is nothing to wait for, `Running` is the sync in progress, and `Next` the one after
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AwaitedSyncGroup {
    Over,
    Running,
    Next,
}

impl AwaitedSyncGroup {
    /// Returns which disk sync to wait for until `membership` is durable: the `Next` one, the
    /// `Running` one, or none (`Over`).
    pub(crate) fn of(membership: &Membership) -> Self {
        match (membership.is_unsaved(), membership.is_syncing()) {
            (true, _) => Self::Next,
            (false, true) => Self::Running,
            (false, false) => Self::Over,
        }
    }
}

/// The effects that are held back until a disk sync completes.
pub(crate) struct EffectsAwaitingSync<P: Protocol> {
    /// The queued effects, indexed by [`AwaitedSyncGroup`]: those that may be delivered now, those
    /// that wait for the running disk sync, and those that wait for the next one.
    stages: [EffectQueue<P>; 3],
}

struct EffectQueue<P: Protocol> {
    outbox: Outbox<P>,
    delegated: Vec<Delegated>,
    /// The client connections that have answers in this queue, waiting for a disk sync.
    connections: BTreeSet<u64>,
    /// The list requests whose replies are held in this queue. They are tracked to limit their
    /// number to `PAGES_MAX`.
    pages: BTreeSet<RequestId>,
}

impl<P: Protocol> fmt::Debug for EffectsAwaitingSync<P> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts =
            |queue: &EffectQueue<P>| (queue.outbox.messages.len(), queue.outbox.answers.len());
        formatter.debug_list().entries(self.stages.iter().map(counts)).finish()
    }
}

impl<P: Protocol> Default for EffectsAwaitingSync<P> {
    fn default() -> Self {
        let stage = |_| EffectQueue {
            outbox: Outbox::default(),
            delegated: Vec::new(),
            connections: BTreeSet::new(),
            pages: BTreeSet::new(),
        };
        Self { stages: std::array::from_fn(stage) }
    }
}

impl<P: Protocol> EffectsAwaitingSync<P> {
    /// Holds back those `effects` that must wait for the disk, and returns the ones that may be
    /// delivered now. The result includes effects that were held back earlier, if their sync has
    /// completed.
    ///
    /// `wait` maps an effect's durability requirement to the disk sync that the effect must wait
    /// for.
    pub(crate) fn pass(
        &mut self,
        effects: Effects<P>,
        wait: impl Fn(DurabilityRequirement) -> AwaitedSyncGroup,
    ) -> Outbox<P> {
        let Effects { early, messages, disconnects, answers, answer_needs, tasks, events, .. } =
            effects;
        self.outbox(AwaitedSyncGroup::Over).append(early);
        self.outbox(AwaitedSyncGroup::Over).events.extend(events);
        for (needs, envelope) in messages {
            let wait = wait(needs);
            let held = &mut self.outbox(wait).messages;
            if wait == AwaitedSyncGroup::Over || held.len() < HELD_MAX {
                held.push(envelope);
            }
        }
        for (needs, peer) in disconnects {
            self.outbox(wait(needs)).disconnects.push(peer);
        }
        self.pass_answers(answers, &answer_needs, &wait);
        for (needs, task) in tasks {
            self.outbox(wait(needs)).tasks.push(task);
        }
        std::mem::take(self.outbox(AwaitedSyncGroup::Over))
    }

    /// Filters the replies that the daemon builds itself, namely invitations and backups. Holds
    /// back those that must wait for the disk, and returns the ones that may be sent now.
    ///
    /// `wait` maps a reply's durability requirement to the disk sync that the reply must wait for.
    pub(crate) fn pass_delegated(
        &mut self,
        delegated: Vec<(DurabilityRequirement, Delegated)>,
        wait: impl Fn(DurabilityRequirement) -> AwaitedSyncGroup,
    ) -> Vec<Delegated> {
        for (needs, reply) in delegated {
            self.stages[wait(needs) as usize].delegated.push(reply);
        }
        std::mem::take(&mut self.stages[AwaitedSyncGroup::Over as usize].delegated)
    }

    fn pass_answers(
        &mut self,
        mut answers: Vec<(RequestId, Answer)>,
        needs: &[DurabilityRequirement],
        wait: impl Fn(DurabilityRequirement) -> AwaitedSyncGroup,
    ) {
        assert_eq!(answers.len(), needs.len(), "each answer has its needs");
        let is_none_held = self.stages.iter().all(|stage| stage.connections.is_empty());
        if is_none_held && needs.iter().all(|needs| wait(*needs) == AwaitedSyncGroup::Over) {
            // No answer has to wait for the disk, so join `earlier` and `answers` into one outgoing
            // list. Reuse the larger of their two buffers, to avoid growing a new one for thousands
            // of watch events.
            let earlier = &mut self.outbox(AwaitedSyncGroup::Over).answers;
            if earlier.capacity() < answers.capacity() {
                answers.splice(..0, earlier.drain(..));
                *earlier = answers;
            } else {
                earlier.append(&mut answers);
            }
            return;
        }
        for (needs, (request, mut answer)) in needs.iter().zip(answers) {
            let wait = wait(*needs).max(self.wait_of(request.connection));
            if wait != AwaitedSyncGroup::Over {
                self.stages[wait as usize].admit(request, &mut answer);
            }
            self.outbox(wait).answers.push((request, answer));
        }
    }

    fn outbox(&mut self, wait: AwaitedSyncGroup) -> &mut Outbox<P> {
        &mut self.stages[wait as usize].outbox
    }

    /// Returns the latest disk sync that any answer to the client `connection` is waiting for.
    /// Returns `Over` if no answer is waiting.
    pub(crate) fn wait_of(&self, connection: u64) -> AwaitedSyncGroup {
        let has_answers =
            |wait: &AwaitedSyncGroup| self.stages[*wait as usize].connections.contains(&connection);
        [AwaitedSyncGroup::Next, AwaitedSyncGroup::Running]
            .into_iter()
            .find(has_answers)
            .unwrap_or(AwaitedSyncGroup::Over)
    }

    /// Call this when a disk sync starts. It moves the effects that were queued for the `Next` sync
    /// to the queue of the `Running` one.
    pub(crate) fn begin(&mut self) {
        assert!(
            self.stages[AwaitedSyncGroup::Running as usize].connections.is_empty(),
            "one at a time"
        );
        self.stages.swap(AwaitedSyncGroup::Running as usize, AwaitedSyncGroup::Next as usize);
    }

    /// Call this when the running disk sync has completed. The next call of [`Self::pass`] then
    /// returns the effects that were held back for that sync.
    pub(crate) fn release(&mut self) {
        let running = &mut self.stages[AwaitedSyncGroup::Running as usize];
        running.connections.clear();
        running.pages.clear();
        let delegated = std::mem::take(&mut running.delegated);
        self.stages[AwaitedSyncGroup::Over as usize].delegated.extend(delegated);
        let released = std::mem::take(self.outbox(AwaitedSyncGroup::Running));
        self.outbox(AwaitedSyncGroup::Over).append(released);
    }

    /// Drops the answers to `request` that are waiting for a disk sync, because its client no
    /// longer reads them.
    pub(crate) fn abandon(&mut self, request: RequestId) {
        for stage in &mut self.stages {
            stage.delegated.retain(|reply| reply.request != request);
        }
        let has_answers =
            |stage: &&mut EffectQueue<P>| stage.connections.contains(&request.connection);
        for EffectQueue { outbox, connections, pages, .. } in
            self.stages.iter_mut().filter(has_answers)
        {
            outbox.answers.retain(|(to, _)| *to != request);
            pages.remove(&request);
            if outbox.answers.iter().all(|(to, _)| to.connection != request.connection) {
                connections.remove(&request.connection);
            }
        }
    }

    /// Drops the messages and disconnects for `peer` that are waiting for a disk sync. Call this
    /// when the peer has reconnected, because they were meant for its previous connection.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        for EffectQueue { outbox, .. } in &mut self.stages {
            outbox.disconnects.retain(|other| *other != peer);
            for envelope in &mut outbox.messages {
                let all = envelope.to.as_slice();
                if all.contains(&peer) {
                    let others = all.iter().copied().filter(|other| *other != peer);
                    envelope.to = Recipients::Each(others.collect());
                }
            }
            outbox.messages.retain(|envelope| !envelope.to.as_slice().is_empty());
        }
    }

    /// Whether so many answers are held back for a disk sync that watches must not queue more
    /// events.
    pub(crate) fn is_full(&self) -> bool {
        self.stages[AwaitedSyncGroup::Next as usize].outbox.answers.len() > HELD_MAX
            || self.stages[AwaitedSyncGroup::Running as usize].outbox.answers.len() > HELD_MAX
    }
}

impl<P: Protocol> EffectQueue<P> {
    /// Registers an answer that is about to be held back for a disk sync. If it is a key listing
    /// and `PAGES_MAX` listings are already held, it is replaced by an `Overloaded` failure.
    fn admit(&mut self, request: RequestId, answer: &mut Answer) {
        self.connections.insert(request.connection);
        let Answer::Reply(_, outcome) = answer else { return };
        if !matches!(outcome, Ok(Reply::List(_) | Reply::Conflicts(_)))
            && !matches!(outcome, Ok(Reply::Page(page)) if page.items.len() > 1)
        {
            return;
        }
        if self.pages.len() < PAGES_MAX {
            self.pages.insert(request);
        } else {
            let message = "too many list requests are waiting for this node's disk";
            *outcome = Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(1_000));
        }
    }
}

impl<P: Protocol> Outbox<P> {
    /// Appends the effects of `later`, to be delivered after those of this outbox.
    pub fn append(&mut self, later: Self) {
        fn append<T>(all: &mut Vec<T>, mut later: Vec<T>) {
            if all.is_empty() { *all = later } else { all.append(&mut later) }
        }
        append(&mut self.messages, later.messages);
        append(&mut self.disconnects, later.disconnects);
        append(&mut self.answers, later.answers);
        append(&mut self.tasks, later.tasks);
        append(&mut self.events, later.events);
    }
}

#[cfg(test)]
mod tests {
    use distdb_protocol::ops::watching::WatchLine;

    use super::*;
    use crate::node::Node;

    #[test]
    fn early_answers_leave_first_whichever_list_is_longer() {
        for early in 0..=5 {
            let mut effects = Effects::default();
            for number in early..5 {
                add(&mut effects, DurabilityRequirement::Raft, 1, number);
            }
            for number in 0..early {
                effects.answer_early(request(1, number), line());
            }
            assert_eq!(
                pass(&mut EffectsAwaitingSync::default(), effects),
                [0, 1, 2, 3, 4],
                "{early} are early"
            );
        }
    }

    #[test]
    fn a_reused_list_keeps_its_memory_and_none_of_its_answers() {
        let mut effects = Effects::<Node>::reusing(vec![(request(1, 9), line()); 1_000]);
        effects.answer_early(request(1, 0), line());
        let answers =
            EffectsAwaitingSync::default().pass(effects, |_| AwaitedSyncGroup::Over).answers;
        assert_eq!(answers, [(request(1, 0), line())]);
        assert!(answers.capacity() >= 1_000);
    }

    #[test]
    fn an_answer_that_needs_nothing_stays_behind_a_held_one_of_its_connection() {
        let mut held = EffectsAwaitingSync::default();
        let mut first = Effects::default();
        let mut second = Effects::default();
        add(&mut first, DurabilityRequirement::Causal, 1, 0);
        add(&mut second, DurabilityRequirement::Nothing, 1, 1);
        add(&mut second, DurabilityRequirement::Nothing, 2, 2);
        assert!(pass(&mut held, first).is_empty());
        assert_eq!(pass(&mut held, second), [2]);
        held.release();
        assert_eq!(pass(&mut held, Effects::default()), [0, 1]);
    }

    #[test]
    fn answers_keep_their_needs_when_others_are_dropped() {
        let mut effects = Effects::default();
        let needs = [
            DurabilityRequirement::Nothing,
            DurabilityRequirement::Causal,
            DurabilityRequirement::Nothing,
            DurabilityRequirement::Nothing,
        ];
        for (number, needs) in (0..).zip(needs) {
            add(&mut effects, needs, number, number);
        }
        effects.answer_early(request(4, 4), line());
        effects.retain_answers(|to, _| to.sequence != 0);
        let mut held = EffectsAwaitingSync::default();
        assert_eq!(pass(&mut held, effects), [4, 2, 3]);
        held.release();
        assert_eq!(pass(&mut held, Effects::default()), [1]);
    }

    /// The sequence numbers of the answers that leave while a causal write is being synced.
    fn pass(held: &mut EffectsAwaitingSync<Node>, effects: Effects<Node>) -> Vec<u64> {
        let waits =
            |needs| matches!(needs, DurabilityRequirement::Causal | DurabilityRequirement::Visible);
        let outbox = held.pass(effects, |needs| {
            if waits(needs) { AwaitedSyncGroup::Running } else { AwaitedSyncGroup::Over }
        });
        outbox.answers.iter().map(|(to, _)| to.sequence).collect()
    }

    fn add(
        effects: &mut Effects<Node>,
        needs: DurabilityRequirement,
        connection: u64,
        sequence: u64,
    ) {
        effects.needing(needs, |effects| effects.answer(request(connection, sequence), line()));
    }

    fn request(connection: u64, sequence: u64) -> RequestId {
        RequestId { connection, sequence }
    }

    fn line() -> Answer {
        Answer::Watch(WatchLine::Progress { id: None, progress: 0, omitted: None })
    }
}
