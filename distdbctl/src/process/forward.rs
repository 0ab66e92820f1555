//! Decides which processes get a signal that was sent to `distdbctl` while a command runs.
//!
//! With a controlling terminal, the command stays in distdbctl's process group, so that the
//! terminal and the shell treat it as under flock(1). That group also contains distdbctl's caller
//! and the rest of a pipeline, so it is never signalled as a whole. Without a terminal, the command
//! leads a group of its own.

use distdb_process::signals::ENDING;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgid, getpgrp, getpid, getsid};
use serde::{Deserialize, Serialize};

use crate::process::helper::descendants;
use crate::process::signal_number::SignalNumber;
use crate::process::signals::ReceivedSignal;

/// The signals that are forwarded to the whole process group of the user's command. The command may
/// be a shell script, and a shell runs its trap only after its current child has ended, so that
/// child needs the signal too.
///
/// Other signals go to the command alone. SIGHUP, for example, may tell a server to reload, but
/// would kill its workers.
const FOR_GROUP: &[Signal] = &[Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT];

/// A signal that is to be sent to a command, and perhaps to the command's process group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedSignal {
    pub(super) signal: SignalNumber,
    /// Whether the signal also goes to those of the command's descendants that are in its process
    /// group.
    pub(super) is_for_group: bool,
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
        Some(Self { signal, is_for_group: is_from_terminal || signal.is_among(FOR_GROUP) })
    }

    pub(crate) fn to_group(signal: Signal) -> Self {
        Self { signal: signal.into(), is_for_group: true }
    }

    pub(super) fn to_command(signal: SignalNumber) -> Self {
        Self { signal, is_for_group: false }
    }

    /// Sends the signal. Only the command's parent may call this, and only before it has reaped
    /// the command, because the pid can be reused afterwards.
    pub(crate) fn send(self, command: Pid) {
        self.send_and_resume(command, self.signal.is_among(ENDING));
    }

    /// Sends the signal to make the command end, followed by SIGCONT so that a suspended process
    /// can act on it. Returns the processes that were signalled.
    pub(super) fn send_to_stop(self, command: Pid) -> Vec<Pid> {
        let recipients = self.recipients(command);
        if self.reaches_whole_group(command) {
            self.send_and_resume(command, true);
        } else {
            signal_each(&recipients, self.signal, true);
        }
        recipients
    }

    /// Sends the signal. With `resumes`, SIGCONT follows, because a stopped process can't act on
    /// the signal until it is resumed.
    fn send_and_resume(self, command: Pid, resumes: bool) {
        if !self.reaches_whole_group(command) {
            return signal_each(&self.recipients(command), self.signal, resumes);
        }
        self.signal.send_to_group(command);
        if resumes {
            SignalNumber::from(Signal::SIGCONT).send_to_group(command);
        }
    }

    fn reaches_whole_group(self, command: Pid) -> bool {
        self.is_for_group && getpgid(Some(command)) == Ok(command)
    }

    fn recipients(self, command: Pid) -> Vec<Pid> {
        if !self.is_for_group {
            return vec![command];
        }
        let group = getpgid(Some(command));
        if group == Ok(command) {
            // The command leads its own process group. Search for the members among all descendants
            // of this process, not just the command's. If a member's parent has died, this process
            // has adopted it.
            let mut members = descendants::of(getpid());
            members.retain(|pid| getpgid(Some(*pid)) == group);
            return members;
        }
        let mut pids = vec![command];
        pids.extend(descendants::of(command));
        let apart: Vec<_> = pids.extract_if(1.., |pid| getpgid(Some(*pid)) != group).collect();
        // Skip the descendants of a nested `distdbctl`. It forwards the signal to them itself, so
        // they would get it twice.
        let wrappers = pids.iter().copied().filter(|pid| descendants::is_distdbctl(*pid));
        let nested: Vec<_> = apart.into_iter().chain(wrappers).flat_map(descendants::of).collect();
        pids.retain(|pid| !nested.contains(pid));
        pids
    }
}

/// Sends `signal` to each process. With `resumes`, SIGCONT follows.
pub(super) fn signal_each(pids: &[Pid], signal: SignalNumber, resumes: bool) {
    for pid in pids {
        signal.send_to(*pid);
    }
    if resumes {
        for pid in pids {
            SignalNumber::from(Signal::SIGCONT).send_to(*pid);
        }
    }
}
