//! The child processes that `distdbctl` starts for its own work, such as ssh and health checks.
//! When `exec --restart` stops its command, it must distinguish these from the command's orphans.

use std::io;
use std::process::{Child, Command};
use std::sync::{Mutex, MutexGuard};

use nix::sys::signal::kill;
use nix::unistd::Pid;

static HELPERS: Mutex<Vec<Pid>> = Mutex::new(Vec::new());

/// Spawns `command`, and records its pid as one of `distdbctl`'s own helper processes, such as ssh.
/// When `exec --restart` stops the user's command and the processes that it left behind, it must
/// spare these helpers.
pub(crate) fn spawn(command: &mut Command) -> io::Result<Child> {
    // Keep the list of helpers locked during the spawn. Otherwise another thread could find the new
    // process before it is listed, and take it for an orphan of the user's command.
    let mut helpers = existing();
    let child = command.spawn()?;
    helpers.push(pid_of(&child));
    Ok(child)
}

/// Returns the pids of the helper processes that have not been reaped.
pub(crate) fn pids() -> Vec<Pid> {
    existing().clone()
}

/// Kills a helper process unless it has exited. An exited helper may already have been reaped by
/// the code that reaps orphans, so its pid may now belong to another process.
pub(crate) fn kill_if_running(helper: &mut Child) {
    if matches!(helper.try_wait(), Ok(None)) {
        let _ = helper.kill();
    }
}

pub(crate) fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).expect("a pid fits in an i32"))
}

fn existing() -> MutexGuard<'static, Vec<Pid>> {
    let mut helpers = HELPERS.lock().expect("no holder panics");
    helpers.retain(|pid| kill(*pid, None).is_ok());
    helpers
}
