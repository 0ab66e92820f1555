//! A helper process that signals the command of `exec --restart` when `distdbctl` is killed.
//!
//! The kernel's parent-death signal would need no process, but the kernel forgets it when the
//! command changes its user, as with setpriv(1) or a server that drops its privileges.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

use nix::unistd::Pid;

use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::helper_processes;
use crate::process::forward::ForwardedSignal;
use crate::process::helper::{DEATH_SIGNAL, helper_command};
use crate::process::signal_number::SignalNumber;

/// The running helper. It sends its signal when its stdin is closed, which the death of this
/// process does. Dropping this ends the helper without a signal to the command.
pub(crate) struct DeathSignalSender(Child);

impl DeathSignalSender {
    pub(crate) fn start(command: Pid, signal: SignalNumber) -> io::Result<Self> {
        let mut helper = helper_command(DEATH_SIGNAL, &(command.as_raw(), signal), &[]);
        // `pkill -f distdbctl` must not kill the helper along with its parent.
        helper.arg0("death-signal");
        // In its own process group, the helper survives a signal that kills the caller's whole job.
        helper.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        helper_processes::spawn(&mut helper).map(Self)
    }
}

impl Drop for DeathSignalSender {
    fn drop(&mut self) {
        helper_processes::kill_if_running(&mut self.0);
        let _ = self.0.wait();
    }
}

/// The main function of the helper. The terminating signals stay blocked, as in its parent.
pub(super) fn run((command, signal): (i32, SignalNumber)) -> CliExitCode {
    inherited::close_all();
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    ForwardedSignal::to_command(signal).send(Pid::from_raw(command), true);
    CliExitCode::DONE
}
