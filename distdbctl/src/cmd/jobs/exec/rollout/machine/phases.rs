//! The phases that a process of a rollout goes through: those of its turn, and of its command.

use common::time::Time;

use crate::cmd::jobs::exec::rollout::bookkeeping::RolloutTurn;

/// The steps of a turn, from queueing for the rollout's lock to releasing it.
#[derive(Debug)]
pub(super) enum TurnPhase {
    Idle,
    Queued,
    /// The process has held the lock since this time, and is checking its command's health.
    Checking(Time),
    /// The process has held the lock since this time, and is reading the rollout again to see
    /// whether it still needs the turn.
    Deciding(Time),
    /// The process is writing the `trying` record.
    Announcing(RolloutTurn),
    Trying(RolloutTurn),
    /// The turn is over. The process keeps the lock until the result is recorded, and a restarted
    /// command has a health verdict. A sick process that has rolled back awaits no verdict.
    Closing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandPhase {
    Running,
    Restarting,
    /// The command failed at its first start. Until this deadline, the process waits for a fresh
    /// read, to see whether it can use the current state instead ([rule 1](super::super)).
    AwaitingRepair(Time),
    /// The command has exited. Until this deadline, the process tries to record a pending result.
    Exited(Time),
}
