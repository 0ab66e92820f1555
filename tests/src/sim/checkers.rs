//! Selects the checkers for a run.

use common::modes::causal::Causal;
use common::node::{Node, Record};
use common::step::Outbox;
use distdb_protocol::identity::NodeId;
use distdb_store::check::Violation;

use super::lab::Lab;
use super::profile::Profile;
use crate::check::causal::CausalChecks;
use crate::check::raft::RaftChecks;
use crate::check::{self, Checks};

/// The checkers of the lab.
#[derive(Debug)]
pub(super) enum ModeCheckers {
    Broadcast(Box<Checks>),
    Raft(Box<RaftChecks>),
    /// Raft runs beside it, for the members and the modes.
    Causal(Box<(RaftChecks, CausalChecks)>),
}

impl ModeCheckers {
    pub(super) fn new(lab: Lab, profile: &Profile, has_model: bool) -> Self {
        match lab {
            Lab::Broadcast if profile.is_lossless() => {
                Self::Broadcast(Box::new(Checks::new(check::Network::Lossless)))
            }
            Lab::Broadcast if profile.clock_steps.is_none() => {
                Self::Broadcast(Box::new(Checks::new(check::Network::Lossy).with_right_clocks()))
            }
            Lab::Broadcast => Self::Broadcast(Box::new(Checks::new(check::Network::Lossy))),
            Lab::Raft if has_model => {
                Self::Raft(Box::new(RaftChecks::new(profile.mode).with_model()))
            }
            Lab::Raft => Self::Raft(Box::new(RaftChecks::new(profile.mode))),
            Lab::Causal => Self::Causal(Box::new((
                RaftChecks::new(profile.mode),
                CausalChecks::new(profile.causal_log_bytes),
            ))),
        }
    }

    /// A process has started.
    pub(super) fn on_start(&mut self, node: NodeId, state: &Node) -> Result<(), Violation> {
        check_raft_mode_invariants(state);
        match self {
            Self::Broadcast(_) => Ok(()),
            Self::Raft(checks) => checks.on_start(node, state),
            Self::Causal(checks) => {
                checks.0.on_start(node, state)?;
                checks.1.on_start(node, state)
            }
        }
    }

    /// A round is done: `records` are on their way to the disk, and `outbox` is about to leave.
    pub(super) fn on_round(
        &mut self,
        node: NodeId,
        inputs: &[common::node::Input],
        records: &[Record],
        outbox: &Outbox<Node>,
        state: &Node,
    ) -> Result<(), Violation> {
        // The check reads the whole log and state, so only a sample of the rounds gets it.
        if state.clock().is_multiple_of(32) {
            check_raft_mode_invariants(state);
        }
        match self {
            Self::Broadcast(checks) => checks.on_batch(node, inputs, outbox, state),
            Self::Raft(checks) => checks.on_round(node, inputs, records, outbox, state),
            Self::Causal(checks) => {
                checks.0.on_round(node, inputs, records, outbox, state)?;
                checks.1.on_round(node, inputs, records, outbox, state)?;
                // The pass over keys and log runs only after a start or a new record.
                let is_start = matches!(inputs.first(), Some(common::node::Input::Start));
                let changed = state.causal().filter(|_| is_start || !records.is_empty());
                changed.map_or(Ok(()), Causal::check_invariants)
            }
        }
    }

    /// The disk of `node` has these records.
    pub(super) fn on_synced(&mut self, node: NodeId) -> Result<(), Violation> {
        match self {
            Self::Broadcast(_) => {}
            Self::Raft(checks) => checks.on_synced(node),
            Self::Causal(checks) => {
                checks.0.on_synced(node);
                checks.1.on_synced(node)?;
            }
        }
        Ok(())
    }

    /// The process of `node` has ended.
    pub(super) fn on_crash(&mut self, node: NodeId) {
        match self {
            Self::Broadcast(checks) => checks.on_crash(node),
            Self::Raft(checks) => checks.on_crash(node),
            Self::Causal(checks) => {
                checks.0.on_crash(node);
                checks.1.on_crash(node);
            }
        }
    }

    /// The checkers of Raft, where it runs.
    pub(super) fn of_raft(&self) -> Option<&RaftChecks> {
        match self {
            Self::Broadcast(_) => None,
            Self::Raft(checks) => Some(checks),
            Self::Causal(checks) => Some(&checks.0),
        }
    }

    /// The checkers of causal mode.
    pub(super) fn of_causal(&self) -> Option<&CausalChecks> {
        match self {
            Self::Broadcast(_) | Self::Raft(_) => None,
            Self::Causal(checks) => Some(&checks.1),
        }
    }
}

/// Panics if the node's Raft log or replicated state breaks one of its invariants.
fn check_raft_mode_invariants(node: &Node) {
    if let Some(raft_mode) = node.raft_mode() {
        raft_mode.raft().check_invariants();
        raft_mode.state().check_invariants();
    }
}
