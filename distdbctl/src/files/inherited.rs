//! The file descriptors above stderr that `distdbctl` has inherited from its parent.
//!
//! They are meant for the user's command, as with `<(...)`, `make -j` or socket activation. No
//! other process may keep a copy, because that would hold a pipe open or a file locked.

use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::{Mutex, MutexGuard};
use std::{env, fs};

/// The hidden subcommand that closes the inherited descriptors, and then executes a program. See
/// [`command_without_kept`].
pub(crate) const CLOSING_HELPER: &str = "__close";

/// The descriptors that `distdbctl` has inherited, and keeps open to pass them on to the user's
/// command. `None` until [`keep_for_command`] is called.
static KEPT: Mutex<Option<Vec<RawFd>>> = Mutex::new(None);

/// Records the currently open descriptors as inherited. Call it before opening any others.
pub(crate) fn keep_for_command() {
    *kept() = Some(open_descriptors());
}

/// Closes the descriptors that [`keep_for_command`] has recorded. Call it once the user's command
/// has started for the last time.
pub(crate) fn close_kept() {
    for number in kept().iter_mut().flat_map(std::mem::take) {
        let _ = nix::unistd::close(number);
    }
}

/// Closes every descriptor beyond stderr. Call it before opening any.
pub(crate) fn close_all() {
    keep_for_command();
    close_kept();
}

/// Prepares to run the helper `program`, such as `ssh`, without the extra file descriptors that
/// `distdbctl` got from its parent. Those are meant only for the user's own command.
///
/// Safe Rust can't close descriptors between fork and exec. So the child first runs
/// `distdbctl __close`, which closes them and then executes `program`.
pub(crate) fn command_without_kept(program: &str) -> Command {
    let path = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let is_installed = env::split_paths(&path).any(|directory| directory.join(program).is_file());
    // If the program is missing, spawn it directly instead of through `distdbctl __close`, so that
    // the caller gets the usual "not found" error.
    if kept().is_none() || !is_installed {
        return Command::new(program);
    }
    let mut command = Command::new("/proc/self/exe");
    command.arg0("distdbctl").arg(CLOSING_HELPER).arg(program);
    command
}

fn kept() -> MutexGuard<'static, Option<Vec<RawFd>>> {
    KEPT.lock().expect("no holder panics")
}

/// Returns the numbers of the open descriptors above stderr.
pub(crate) fn open_descriptors() -> Vec<RawFd> {
    let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut numbers: Vec<RawFd> = numbers.filter(|number| *number > 2).collect();
    // The list includes the descriptor that read `/proc/self/fd` itself. That one is closed by now,
    // so keep only the descriptors that still exist.
    numbers.retain(|number| fs::symlink_metadata(format!("/proc/self/fd/{number}")).is_ok());
    numbers
}
