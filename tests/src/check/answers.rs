//! Answered once: each request gets exactly one final answer, and nothing is sent for a request id
//! that is not open. A request other than a watch, a wait or a sync is answered in the commit that
//! received it.
//!
//! Source: pitfalls P12, P13. Not in the specification, which has no clients that wait.

use std::collections::BTreeSet;

use common::step::{Input, RequestId};
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::request::Request;

use super::{Batch, Check};

/// The requests that are still to be answered.
#[derive(Debug, Default)]
pub(super) struct AnsweredOnce {
    open: BTreeSet<(NodeId, RequestId)>,
    /// Not read any more; it may have been answered in the same commit.
    abandoned: BTreeSet<(NodeId, RequestId)>,
}

impl Check for AnsweredOnce {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        for input in batch.inputs {
            self.note(batch.node, input);
        }
        for (id, answer) in &batch.outbox.answers {
            let request = (batch.node, *id);
            if self.abandoned.contains(&request) {
                continue;
            }
            let is_open = if answer.is_last() {
                self.open.remove(&request)
            } else {
                self.open.contains(&request)
            };
            if !is_open {
                return Err(format!("{id:?} is answered, and nobody waits: {answer:?}"));
            }
        }
        let mut inputs = batch.inputs.iter();
        let late = inputs.find(|input| self.is_late(batch.node, input));
        late.map_or(Ok(()), |input| Err(format!("it is not answered at once: {input:?}")))
    }

    fn on_crash(&mut self, node: NodeId) {
        self.open.retain(|(owner, _)| *owner != node);
        self.abandoned.retain(|(owner, _)| *owner != node);
    }
}

impl AnsweredOnce {
    fn is_late(&self, node: NodeId, input: &common::node::Input) -> bool {
        let Input::Request { id, call } = input else {
            return false;
        };
        let waits =
            call.request.is_watch() || matches!(call.request, Request::Wait(_) | Request::Sync(_));
        !waits && self.open.contains(&(node, *id))
    }

    fn note(&mut self, node: NodeId, input: &common::node::Input) {
        match input {
            Input::Request { id, .. } => {
                self.open.insert((node, *id));
            }
            Input::Abandoned(id) => {
                self.open.remove(&(node, *id));
                self.abandoned.insert((node, *id));
            }
            Input::Start
            | Input::Tick
            | Input::Stop
            | Input::Retire
            | Input::Durable(_)
            | Input::Disk(_) => {}
            Input::PeerUp(_) | Input::PeerDown(_) | Input::Message { .. } | Input::Wall(_) => {}
            Input::SnapshotWritten(_)
            | Input::CausalWritten(_)
            | Input::SnapshotLacking(_)
            | Input::Receiving(_)
            | Input::Knocked(_)
            | Input::AnnounceStop
            | Input::SnapshotProgress { .. }
            | Input::OwnAddress(_)
            | Input::Enrol(_)
            | Input::AgentLink { .. }
            | Input::PortClosed(_)
            | Input::KeepChangesAfter(_)
            | Input::LastBackup(_)
            | Input::SnapshotReceived(_) => {}
            Input::Forming(_) => {}
            Input::Newcomer(..) | Input::KeyMade(_) | Input::Reception(_) | Input::Removed => {}
            Input::SnapshotSent { .. } | Input::Verified { .. } | Input::Writable { .. } => {}
        }
    }
}
