//! Answered once: each request gets exactly one final answer, and nothing is sent for an id that is
//! not open.
//!
//! Source: pitfalls P12, P13. Not in the specification, which has no clients that wait.

use std::collections::BTreeSet;

use common::step::{Answer, Input, RequestId};
use distdb_protocol::identity::NodeId;

type RequestKey = (NodeId, RequestId);

/// The requests of running processes.
#[derive(Debug, Default)]
pub(super) struct RaftAnsweredOnce {
    open: BTreeSet<RequestKey>,
    /// Watches stay open until somebody ends them.
    watches: BTreeSet<RequestKey>,
    /// Not read any more; they may be answered in the same commit.
    abandoned: BTreeSet<RequestKey>,
}

impl RaftAnsweredOnce {
    pub(super) fn note(&mut self, node: NodeId, inputs: &[common::node::Input]) {
        for input in inputs {
            if let Input::Request { id, call } = input {
                let request_key = (node, *id);
                self.open.insert(request_key);
                if call.request.is_watch() {
                    self.watches.insert(request_key);
                }
            } else if let Input::Abandoned(id) = input
                && self.open.remove(&(node, *id))
            {
                self.abandoned.insert((node, *id));
            }
        }
    }

    pub(super) fn judge(
        &mut self,
        node: NodeId,
        answers: &[(RequestId, Answer)],
    ) -> Result<(), String> {
        for (id, answer) in answers {
            let request_key = (node, *id);
            if self.abandoned.contains(&request_key) {
                continue;
            }
            let is_open = if answer.is_last() {
                self.open.remove(&request_key)
            } else {
                self.open.contains(&request_key)
            };
            if !is_open {
                return Err(format!("{id:?} is answered, and nobody waits: {answer:?}"));
            }
        }
        Ok(())
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        for requests in [&mut self.open, &mut self.watches, &mut self.abandoned] {
            requests.retain(|(owner, _)| *owner != node);
        }
    }

    /// One that is to be answered and was not yet.
    pub(super) fn waiting(&self) -> Option<String> {
        let waiting = self.open.iter().find(|request_key| !self.watches.contains(request_key));
        waiting.map(|(node, id)| format!("{node} has not answered {id:?}"))
    }
}
