//! Checks each watch in raft mode, as its node sends it.
//!
//! A watch gets exactly the committed changes to its keys that pass its filter, from its start
//! revision on, with the previous values and the metadata that it asked for. Progress lines,
//! answers to `progress` and the watch's last line never report a revision whose changes are still
//! unsent. A watch fails with `compacted` only if the revision that it needs was compacted.
//!
//! [`super::watches`] checks the events that the client library delivers when it moves a watch
//! between nodes.
//!
//! Source: NoGap, Unique, Ordered, Atomic, NeverBelowFrom, ProgressNeverAhead,
//! CompactedOnlyBelowFloor and EventuallyDelivered of `spec/Watch.tla`; pitfalls W1 to W7.

mod stream;

use std::collections::BTreeMap;

use common::step::{Answer, Input, RequestId};
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::range_watch::Progressed;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;
use distdb_store::kv::state::State;
use stream::{CheckedWatch, RetainedRevisions, WatchParameters};

use super::ledger::CommittedLedger;

/// The watches of all running processes.
#[derive(Debug, Default)]
pub(super) struct WatchStreamsCheck {
    nodes: BTreeMap<NodeId, ProcessWatches>,
}

#[derive(Debug, Default)]
struct ProcessWatches {
    /// After its last round.
    kept: RetainedRevisions,
    /// Watches without a reply, each with what the node had before the request.
    asked: BTreeMap<RequestId, (WatchParameters, RetainedRevisions)>,
    /// `progress` requests without a reply, each with the watches that it names.
    questions: BTreeMap<RequestId, (Option<Vec<Id>>, RetainedRevisions)>,
    begun: BTreeMap<RequestId, CheckedWatch>,
}

impl WatchStreamsCheck {
    /// The ledger must have all that `state` has applied.
    pub(super) fn on_round(
        &mut self,
        ledger: &CommittedLedger,
        node: NodeId,
        inputs: &[common::node::Input],
        answers: &[(RequestId, Answer)],
        state: &State,
    ) -> Result<(), String> {
        let process = self.nodes.entry(node).or_default();
        for input in inputs {
            process.on_input(input);
        }
        process.kept = RetainedRevisions { floor: state.history.floor(), revision: state.revision };
        answers.iter().try_for_each(|(id, answer)| {
            process.on_answer(ledger, *id, answer).map_err(|what| format!("{node}, {id:?}: {what}"))
        })
    }

    /// In a cluster at rest, every watch has all its changes.
    pub(super) fn judge(&self, ledger: &CommittedLedger) -> Result<(), String> {
        let mut all = self.nodes.values().flat_map(|process| process.begun.values());
        all.try_for_each(|stream| stream.check_sent(ledger, ledger.revision()))
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }
}

impl ProcessWatches {
    fn on_input(&mut self, input: &common::node::Input) {
        if let Input::Request { id, call } = input {
            if let Request::Progress(progress) = &call.request {
                self.questions.insert(*id, (progress.watches.clone(), self.kept));
            } else if let Some(asked) = WatchParameters::of(call) {
                self.asked.insert(*id, (asked, self.kept));
            }
        } else if let Input::Abandoned(id) = input {
            self.asked.remove(id);
            self.begun.remove(id);
            // Their answers may still count this watch.
            self.questions.retain(|question, _| question.connection != id.connection);
        }
    }

    fn on_answer(
        &mut self,
        ledger: &CommittedLedger,
        id: RequestId,
        answer: &Answer,
    ) -> Result<(), String> {
        match answer {
            Answer::Reply(_, outcome) => {
                if let Some((asked, before)) = self.asked.remove(&id) {
                    let stream = asked.on_reply(outcome, before, self.kept)?;
                    self.begun.extend(stream.map(|stream| (id, stream)));
                } else if let Some((names, before)) = self.questions.remove(&id)
                    && let Ok(Reply::Progressed(progressed)) = outcome
                {
                    self.kept.check_current(progressed.latest, before)?;
                    self.on_progressed(ledger, id.connection, names.as_deref(), progressed)?;
                }
            }
            Answer::Watch(_) if self.asked.contains_key(&id) => {
                return Err("a line comes before the reply".to_owned());
            }
            Answer::Watch(line) => {
                let Some(stream) = self.begun.get_mut(&id) else { return Ok(()) };
                stream.on_line(ledger, line, self.kept)?;
                if answer.is_last() {
                    self.begun.remove(&id);
                }
            }
        }
        Ok(())
    }

    /// The revision is not ahead of any watch that was meant, and no other watch holds it back.
    fn on_progressed(
        &mut self,
        ledger: &CommittedLedger,
        connection: u64,
        names: Option<&[Id]>,
        progressed: &Progressed,
    ) -> Result<(), String> {
        let mut least = progressed.latest;
        for (id, stream) in &mut self.begun {
            if id.connection == connection && names.is_none_or(|names| stream.is_among(names)) {
                least = least.min(stream.position());
                let reached = stream.reach(ledger, progressed.revision);
                reached.map_err(|what| format!("progress is ahead: {what}"))?;
            }
        }
        if (least..=progressed.latest).contains(&progressed.revision) {
            return Ok(());
        }
        Err(format!("{progressed:?}, but its watches have reached {least}"))
    }
}
