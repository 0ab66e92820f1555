//! The phases that a process of a rollout goes through: those of its turn, and of its command.

use common::time::Time;

use crate::cmd::jobs::exec::rollout::bookkeeping::RolloutTurn;

/// The steps of one process's part in a rolling restart (its turn): it waits for the rollout's
/// lock, restarts its command with the new settings, and releases the lock.
#[derive(Debug)]
pub(super) enum TurnPhase {
    Idle,
    Queued,
    /// The process acquired the rollout's lock at this time. It is checking its command's health
    /// before it restarts the command.
    Checking(Time),
    /// The process acquired the rollout's lock at this time. It is rereading the rollout's keys, to
    /// see whether it still has to restart its command.
    Deciding(Time),
    /// The process is writing the rollout's key `trying`, which tells the other processes that it
    /// is about to try the new settings.
    Announcing(RolloutTurn),
    Trying(RolloutTurn),
    /// The trial of the new settings is over. The process keeps the rollout's lock until it has
    /// stored the result and knows its command's health. It skips the wait for the health if it has
    /// rolled back a command that was unhealthy even before the trial.
    Closing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandPhase {
    Running,
    Restarting,
    /// The command has failed while `exec` was starting up. Until this deadline, `exec` waits for a
    /// fresh read of the settings, to retry with the newest ones ([rule 1](super::super)).
    AwaitingRepair(Time),
    /// The command has exited. Until this deadline, `exec` delays its own exit to store the result
    /// of its last restart in the cluster.
    Exited(Time),
}
