//! Signals and reaps the descendants of this process, whichever process groups and sessions they
//! have joined. As a subreaper, this process becomes the parent of all orphans among them.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::process::boottime::BootClockInstant;
use crate::process::stopping::SURVIVORS_AFTER;
use crate::process::tree::ProcessTree;

/// The pause between two checks whether all descendants have exited.
const POLL_PAUSE: Duration = Duration::from_millis(2);

/// Ends all descendants: sends them SIGTERM, and at `kill_at` SIGKILL.
pub(crate) fn end(kill_at: BootClockInstant) {
    if !reap() && BootClockInstant::now() < kill_at {
        for pid in present() {
            let _ = kill(pid, Signal::SIGTERM);
            // A stopped process can't act on SIGTERM until it is resumed.
            let _ = kill(pid, Signal::SIGCONT);
        }
        while !reap() && BootClockInstant::now() < kill_at {
            std::thread::sleep(POLL_PAUSE);
        }
    }
    kill_except(&BTreeSet::new());
}

/// Returns the current descendants of this process, without distdbctl's own helper processes.
pub(crate) fn present() -> BTreeSet<Pid> {
    ProcessTree::read(&BTreeSet::new()).pids().collect()
}

/// Pauses processes that are about to be killed one by one. Otherwise, the reader of a pipe could
/// see the end of its input between its writer's death and its own, and store half a result.
pub(in crate::process) fn pause(pids: impl IntoIterator<Item = Pid>) {
    for pid in pids {
        let _ = kill(pid, Signal::SIGSTOP);
    }
}

/// Kills the descendants of this process, and waits until they are gone. It spares `bystanders` and
/// distdbctl's own helper processes, each with its descendants. If any process outlasts
/// [`SURVIVORS_AFTER`], it gives up, and returns the names of the survivors.
pub(crate) fn kill_except(bystanders: &BTreeSet<Pid>) -> Option<String> {
    let mut first_kill = None;
    loop {
        reap();
        let remaining = ProcessTree::read(bystanders);
        if remaining.is_empty() {
            return None;
        }
        pause(remaining.pids());
        for pid in remaining.pids() {
            let _ = kill(pid, Signal::SIGKILL);
        }
        // Check the time limit only after sending SIGKILL. Otherwise, if this process was paused
        // for long, it could give up without having signalled the processes that it has just found.
        let now = BootClockInstant::now();
        let waited = now - *first_kill.get_or_insert(now);
        if waited >= SURVIVORS_AFTER {
            return remaining.names(|_| true).describe();
        }
        std::thread::sleep(POLL_PAUSE.max(waited / 10));
    }
}

/// Reaps the exited children of the calling thread. On the main thread, these include the orphans
/// that this process has adopted. The children of other threads are left to those threads.
pub(crate) fn reap_children_of_this_thread() {
    reap_with(WaitPidFlag::__WNOTHREAD);
}

/// Reaps the exited children. Returns `true` if no child is left.
fn reap() -> bool {
    reap_with(WaitPidFlag::empty())
}

fn reap_with(flags: WaitPidFlag) -> bool {
    loop {
        match waitpid(None, Some(flags | WaitPidFlag::WNOHANG)) {
            // nix reports a death by a real-time signal as EINVAL.
            Err(Errno::EINTR | Errno::EINVAL) => {}
            Err(_) => return true,
            Ok(WaitStatus::StillAlive) => return false,
            Ok(_) => {}
        }
    }
}
