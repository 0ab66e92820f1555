//! Checks size limits. In some runs, called storms, clients send requests at the limits of
//! [`distdb_protocol::sizes`]. The nodes' messages, answers and records must stay within those
//! limits.

use common::node::Message;
use common::peer::frame;
use common::step::Answer;
use distdb_protocol::identity::NodeId;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::reply::{Header, ReplyLine};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::sizes::{ANSWER_BYTES_MAX, FRAME_BYTES_MAX, LINE_BYTES_MAX};
use distdb_store::check::Violation;

use super::lab::Lab;
use super::world::World;
use crate::bounds::Bounds;

/// Whether a seed is one: every tenth.
pub(super) fn is_storm(lab: Lab, seed: u64) -> bool {
    lab != Lab::Broadcast && seed.is_multiple_of(10)
}

impl World {
    /// A request at a bound, as a daemon would let it in.
    pub(super) fn draw_at_bound(&mut self) -> Option<Call> {
        let nodes: Vec<NodeId> = self.machines.iter().map(|machine| machine.host.id()).collect();
        let mut bounds =
            Bounds { dice: &mut self.dice, folders: &["z/"], nodes: &nodes, value_bytes: 100_000 };
        let line = bounds.call().to_line();
        let line = line.strip_suffix(b"\n").expect("a line ends");
        let call = Call::parse(line).ok().filter(|_| line.len() <= LINE_BYTES_MAX)?;
        // These the daemon answers itself.
        (!matches!(call.request, Request::Fault(_) | Request::Trace(_) | Request::Metrics))
            .then_some(call)
    }

    /// What a node tells another fits into a frame, and is the same when it comes out.
    pub(super) fn judge_message(&self, message: &Message) -> Result<(), Violation> {
        if !self.is_storm {
            return Ok(());
        }
        let mut sent = Vec::new();
        let mut again = Vec::new();
        frame::encode(message, &mut sent);
        let frame = frame::decode(&sent, FRAME_BYTES_MAX).ok().flatten();
        let received: Option<Message> = frame.and_then(|frame| frame.message().ok());
        if let Some(received) = received {
            frame::encode(&received, &mut again);
        }
        if sent == again {
            return Ok(());
        }
        let what = format!("{} bytes that can't be read", sent.len());
        Err(Violation { property: "messages fit into frames", what })
    }

    /// What a client is told fits into a line, and says of a refusal that nothing was done.
    pub(super) fn judge_answer(&self, answer: &Answer) -> Result<(), Violation> {
        if !self.is_storm {
            return Ok(());
        }
        let bytes = match answer {
            Answer::Reply(header, outcome) => {
                let line = ReplyLine::new(None, header.clone(), outcome.clone());
                serde_json::to_vec(&line).expect("strings and numbers serialize").len()
            }
            Answer::Watch(line) => {
                let mut bytes = Vec::new();
                line.append_to(&mut bytes);
                bytes.len()
            }
        };
        let is_refused =
            |code| matches!(code, ErrorCode::TooLarge | ErrorCode::Quota | ErrorCode::Overloaded);
        let is_clear = match answer {
            // An earlier try, through a leader that was lost, may have been applied.
            Answer::Reply(Header { mode: Some(Mode::Raft), .. }, Err(failure))
                if is_refused(failure.code) =>
            {
                matches!(failure.applied, Some(Applied::No | Applied::Unknown))
            }
            Answer::Reply(_, Err(failure)) if is_refused(failure.code) => {
                failure.applied == Some(Applied::No)
            }
            Answer::Reply(..) | Answer::Watch(_) => true,
        };
        if bytes < ANSWER_BYTES_MAX && is_clear {
            return Ok(());
        }
        let what: String = format!("{bytes} bytes: {answer:?}").chars().take(500).collect();
        Err(Violation { property: "answers fit into lines", what })
    }

    /// Every node can start from what it has, and a newcomer gets all of it.
    pub(super) fn judge_disks(&mut self) -> Result<(), Violation> {
        if !self.is_storm {
            return Ok(());
        }
        for index in self.our_indices() {
            if self.machines[index].is_up() {
                self.crash(index, false);
                self.start(index)?;
                self.become_one()?;
            }
        }
        self.add_machine();
        let newcomer = self.machines.len() - 1;
        // The first may be on a machine whose node was removed.
        self.machines[newcomer].seeds = self.others(newcomer);
        self.start(newcomer)?;
        self.become_one()
    }
}
