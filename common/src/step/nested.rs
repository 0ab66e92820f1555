//! Nested protocols: the effects of an inner protocol become effects of the outer one.

use std::mem::swap;

use crate::step::{Change, Effects, Envelope, Protocol, Task};

impl<P: Protocol> Effects<P> {
    /// Runs `step` of the nested protocol `Q`, and converts its effects into effects of `P`.
    /// Returns the step's result and the changed keys, which the caller must pass on to the
    /// watches.
    pub fn nested<Q: Protocol, T>(
        &mut self,
        message: fn(Q::Message) -> P::Message,
        record: impl Fn(Q::Record) -> P::Record,
        snapshot: fn(Q::Snapshot) -> P::Snapshot,
        step: impl FnOnce(&mut Effects<Q>) -> T,
    ) -> (T, Vec<Change>) {
        let Self { clock, allowance, needs, saving, .. } = *self;
        let mut inner = Effects::<Q> { clock, allowance, needs, saving, ..Effects::default() };
        self.swap_shared_lists(&mut inner);
        let result = step(&mut inner);
        self.swap_shared_lists(&mut inner);
        self.allowance = inner.allowance;
        let outward = |Envelope { to, message: m }| Envelope { to, message: message(m) };
        self.records.extend(inner.records.into_iter().map(record));
        self.early.messages.extend(inner.early.messages.into_iter().map(outward));
        self.tasks.extend(inner.tasks.into_iter().map(|(needs, task)| (needs, task.map(snapshot))));
        self.messages
            .extend(inner.messages.into_iter().map(|(needs, sent)| (needs, outward(sent))));
        self.disconnects.extend(inner.disconnects);
        (result, inner.changes)
    }

    /// Swaps the lists of answers and events with those of `inner`, the effects of a nested
    /// protocol. One call lends the lists before the nested step, and a second call takes them
    /// back. So the step appends to them directly, and nothing is copied.
    fn swap_shared_lists<Q: Protocol>(&mut self, inner: &mut Effects<Q>) {
        swap(&mut self.early.answers, &mut inner.early.answers);
        swap(&mut self.early.events, &mut inner.early.events);
        swap(&mut self.answers, &mut inner.answers);
        swap(&mut self.answer_needs, &mut inner.answer_needs);
        swap(&mut self.events, &mut inner.events);
    }
}

impl<S> Task<S> {
    fn map<T>(self, snapshot: fn(S) -> T) -> Task<T> {
        match self {
            Self::WriteSnapshot(inner) => Task::WriteSnapshot(snapshot(inner)),
            Self::SendSnapshot(to) => Task::SendSnapshot(to),
            Self::Verify(node, key, address) => Task::Verify(node, key, address),
            Self::MakeKey => Task::MakeKey,
            Self::Receive(node, reception) => Task::Receive(node, reception),
            Self::Release(kind, mark) => Task::Release(kind, mark),
            Self::Retire => Task::Retire,
        }
    }
}
