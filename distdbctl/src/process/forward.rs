//! Which processes get a signal that was sent to us while a command runs.
//!
//! With a controlling terminal, the command stays in our process group, so that the terminal and
//! the shell treat it as under flock(1). That group also has our caller and the rest of a pipeline,
//! so it is never signalled as a whole. Without a terminal, the command leads a group of its own.

use distdb_process::signals::ENDING;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgid, getpgrp, getpid, getsid};
use serde::{Deserialize, Serialize};

use crate::process::helper::descendants;
use crate::process::signals::ReceivedSignal;

/// A signal on its way to a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedSignal {
    signal: i32,
    /// Whether it is also for the descendants in the command's process group.
    is_for_group: bool,
}

impl ForwardedSignal {
    /// What to forward, if anything. `running` is the command, unless the signal may be older.
    pub(crate) fn of(received: ReceivedSignal, running: Option<Pid>) -> Option<Self> {
        let ReceivedSignal { signal, is_from_terminal, .. } = received;
        // The terminal sends SIGHUP only to the leader of its session.
        let is_only_ours = signal == Signal::SIGHUP && getsid(None) == Ok(getpid());
        let is_beside_us = running.is_some_and(|it| getpgid(Some(it)) == Ok(getpgrp()));
        if signal == Signal::SIGCHLD || is_from_terminal && is_beside_us && !is_only_ours {
            return None;
        }
        // A server takes these for orders, and its workers would die of them.
        let is_order = [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2].contains(&signal);
        Some(Self { signal: signal as i32, is_for_group: is_from_terminal || !is_order })
    }

    pub(crate) fn to_group(signal: Signal) -> Self {
        Self { signal: signal as i32, is_for_group: true }
    }

    /// Only for the command's parent, which knows that the pid is still the command's.
    pub(crate) fn send(self, command: Pid) {
        let Ok(signal) = Signal::try_from(self.signal) else { return };
        // A stopped process could not end.
        let signals = [Some(signal), ENDING.contains(&signal).then_some(Signal::SIGCONT)];
        let group = getpgid(Some(command));
        let is_leader = group == Ok(command);
        let mut pids = vec![command];
        if self.is_for_group && !is_leader {
            pids.extend(descendants::of(command));
            // What runs below a guard, which has left the group, gets its signals from that guard.
            let apart: Vec<_> = pids.extract_if(1.., |pid| getpgid(Some(*pid)) != group).collect();
            let guarded: Vec<_> = apart.into_iter().flat_map(descendants::of).collect();
            pids.retain(|pid| !guarded.contains(pid));
        }
        for signal in signals.into_iter().flatten() {
            for pid in &pids {
                let is_whole_group = self.is_for_group && is_leader;
                let _ = if is_whole_group { killpg(*pid, signal) } else { kill(*pid, signal) };
            }
        }
    }
}
