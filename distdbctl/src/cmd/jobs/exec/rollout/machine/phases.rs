//! The phases that a process of a rollout goes through: those of its turn, and of its command.

use distdb_protocol::time::Time;

use crate::cmd::jobs::exec::rollout::bookkeeping::RolloutTurn;

/// How far this process has got with its turn in a rolling restart. In a turn, it acquires the
/// rollout's lock, restarts its command with the new settings, and releases the lock.
#[derive(Debug)]
pub(super) enum TurnPhase {
    Idle,
    Queued,
    /// Running a health check before the restart, so that an existing failure is not blamed on the
    /// new settings. The field is when the rollout's lock was acquired.
    Checking(Time),
    /// The process acquired the rollout's lock at this time. It is rereading the rollout's keys, to
    /// see whether it still has to restart its command.
    Deciding(Time),
    /// The process is writing the rollout's key `trying`, which tells the other processes that it
    /// is about to try the new settings.
    Announcing(RolloutTurn),
    Trying(RolloutTurn),
    /// The restart has succeeded, failed or been cancelled, but the rollout's lock is still held.
    /// It is released once the result is stored and, normally, the service's health is known.
    Closing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandPhase {
    Running,
    Restarting,
    /// The user's command failed at startup, and newer settings may repair it. Until this deadline,
    /// `exec` waits for a fresh read of the settings to retry with ([rule 1](super::super)).
    AwaitingRepair(Time),
    /// The user's command has exited. If the result of a restart has yet to be stored in the
    /// cluster, `exec` stays alive for that until this deadline.
    Exited(Time),
}
