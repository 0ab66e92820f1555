//! Simulates the daemon's reports to its node about agents, backups and snapshot transfers. The
//! reports may be late or irrelevant, and must not break any property.
//!
//! The reports use their own random generator, and are added to rounds of the event loop that
//! happen anyway. So they do not change the faults of a seed.

use common::node::{Input, Node};
use distdb_protocol::identity::{InvitationId, NodeId};
use distdb_protocol::ops::backup::LastBackup;
use distdb_store::kv::agents::{AgentEnrolRequest, AgentSharedSecret};

use super::dice::Dice;
use crate::host::key_of;

/// The share of the rounds that have a report.
const ACTIVITY: f64 = 0.01;

#[derive(Debug)]
pub(super) struct DaemonReports {
    dice: Dice,
}

impl DaemonReports {
    pub(super) fn new(seed: u64) -> Self {
        Self { dice: Dice::new(seed.rotate_left(32)) }
    }

    /// What the daemon adds to the next round of its node.
    pub(super) fn draw_input(&mut self, node: &Node) -> Option<Input> {
        if !self.dice.chance(ACTIVITY) {
            return None;
        }
        let members: Vec<NodeId> = node.other_members().map(|member| member.id).collect();
        if members.is_empty() {
            return None;
        }
        let member = self.dice.pick(&members);
        let number = self.dice.draw() % 8;
        Some(match self.dice.below(6) {
            0 => Input::SnapshotProgress { to: member, bytes: number * 1_000 },
            1 => Input::Enrol(Box::new(uninvited_agent(number))),
            2 => Input::AgentLink { index: number, is_up: self.dice.chance(0.5) },
            3 => Input::PortClosed(member),
            4 => {
                let revision = node.raft_mode()?.state().revision;
                Input::KeepChangesAfter(revision.checked_sub(number))
            }
            _ => Input::LastBackup(LastBackup { clock: node.clock(), age_ms: number }),
        })
    }
}

fn uninvited_agent(number: u64) -> AgentEnrolRequest {
    AgentEnrolRequest {
        name: format!("agent{number}").parse().expect("a name"),
        key: key_of(number),
        invitation: Some(InvitationId(number)),
        secret: AgentSharedSecret([0; 32]),
        absence_ms: 1_000,
    }
}
