//! Decides which processes get a signal that was sent to `distdbctl` while a command runs.
//!
//! With a controlling terminal, the command stays in distdbctl's process group, so that the
//! terminal and the shell treat it as under flock(1). That group also contains distdbctl's caller
//! and the rest of a pipeline, so it is never signalled as a whole. Without a terminal, the command
//! leads a group of its own.

use std::collections::BTreeSet;

use distdb_service::signals::ENDING;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgid, getpgrp, getpid, getsid};
use serde::{Deserialize, Serialize};

use crate::process::signal_number::SignalNumber;
use crate::process::signals::ReceivedSignal;
use crate::process::tree::ProcessTree;

/// A signal that is to be sent to a command, and perhaps to some of its descendants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedSignal {
    pub(super) signal: SignalNumber,
    pub(super) reach: SignalReach,
}

/// Which processes get a signal for a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SignalReach {
    /// The command alone. SIGHUP, for example, tells a server to reload, but kills its workers.
    Command,
    /// The command, and the children of shells, as rule 1 of [`stopping`](super::stopping) says.
    ThroughShells,
    /// The command's process group, as for a signal that a terminal sends.
    Group,
}

impl ForwardedSignal {
    /// Decides how to forward a signal that distdbctl has received to the user's command. Returns
    /// `None` if it is not forwarded, such as a Ctrl-C that the terminal has also sent to the
    /// command.
    ///
    /// `running` is the command's pid. Pass `None` if the signal may have arrived before that
    /// process existed, so that even a Ctrl-C is forwarded.
    pub(crate) fn of(received: ReceivedSignal, running: Option<Pid>) -> Option<Self> {
        let ReceivedSignal { signal, is_from_terminal, .. } = received;
        // On a hangup, the terminal sends SIGHUP only to the session leader. If that is this
        // process, the command has not received the signal, so it must be forwarded.
        let is_only_ours = signal == Signal::SIGHUP && getsid(None) == Ok(getpid());
        let shares_our_group = running.is_some_and(|pid| getpgid(Some(pid)) == Ok(getpgrp()));
        // Never forward the terminal's SIGWINCH (window resized). A command in our process group
        // gets it from the terminal. Any other command has no use for it, and Apache would even
        // shut down.
        let is_resize = signal == Signal::SIGWINCH;
        let is_left_to_terminal = shares_our_group && !is_only_ours || is_resize;
        if signal == Signal::SIGCHLD || is_from_terminal && is_left_to_terminal {
            return None;
        }
        let reach = if is_from_terminal {
            SignalReach::Group
        } else if received.asks_to_stop() {
            SignalReach::ThroughShells
        } else {
            SignalReach::Command
        };
        Some(Self { signal, reach })
    }

    pub(super) fn through_shells(signal: Signal) -> Self {
        Self { signal: signal.into(), reach: SignalReach::ThroughShells }
    }

    pub(super) fn to_command(signal: SignalNumber) -> Self {
        Self { signal, reach: SignalReach::Command }
    }

    /// Sends the signal to the command or its group; the children of shells are left to the caller.
    /// With `is_stop`, SIGCONT follows any signal, and not only a terminating one.
    ///
    /// Only the command's parent may call this, and only before it has reaped the command, because
    /// the pid can be reused afterwards.
    pub(super) fn send(self, command: Pid, is_stop: bool) {
        let mut signals = vec![self.signal];
        if is_stop || self.signal.is_among(ENDING) {
            // A stopped process can't act on the signal until it is resumed.
            signals.push(Signal::SIGCONT.into());
        }
        let is_for_group = self.reach == SignalReach::Group;
        let leads_group = is_for_group && getpgid(Some(command)) == Ok(command);
        let pids =
            if is_for_group && !leads_group { group_below(command) } else { [command].into() };
        for signal in signals {
            for pid in &pids {
                if leads_group {
                    signal.send_to_group(*pid);
                } else {
                    signal.send_to(*pid);
                }
            }
        }
    }
}

/// Returns `command`, and those of its descendants that are in its process group. It omits the
/// descendants of a nested `distdbctl`, which would forward the signal to them a second time.
fn group_below(command: Pid) -> BTreeSet<Pid> {
    let group = getpgid(Some(command));
    let tree = ProcessTree::read(&BTreeSet::new());
    let wrappers = tree.wrappers();
    let is_followed = |parent, child| !wrappers.contains(&parent) && getpgid(Some(child)) == group;
    let mut members = tree.below(command, is_followed);
    members.insert(command);
    members
}
