//! What a guard becomes if its job has ended without a stop, and has left processes running.
//!
//! These processes still have the job's fence in their environment. The guard shows that
//! they are free of the job by keeping an abstract socket bound, whose random name is also in that
//! environment. It exits with the last of them, so nothing is left to clean up.

use std::ffi::CStr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use distdb_client::raw::ended_job_address;
use nix::sys::prctl;
use rustix::io::Errno;
use rustix::process::WaitOptions;

use crate::error::exit::CliExitCode;
use crate::process::helper::{ENDED_GUARD, helper_command};

/// The name of the process in ps(1) and in /proc.
pub(in crate::process) const NAME: &CStr = c"distdbctl-ended";

/// Frees the processes that the job `job_id` has left, for as long as the result is open.
pub(super) fn free(job_id: u128) -> Option<OwnedFd> {
    UnixDatagram::bind_addr(&ended_job_address(job_id)).ok().map(OwnedFd::from)
}

/// Replaces this process with one that keeps only `socket` and its children. It has none of the
/// caller's pipes, and no command line that pgrep(1) could take for the server's.
pub(super) fn become_ended_guard(socket: OwnedFd) {
    let mut command = helper_command(ENDED_GUARD, &(), &[]);
    command.env_clear().current_dir("/").stdin(socket);
    let _ = command.stdout(Stdio::null()).stderr(Stdio::null()).exec();
}

pub(super) fn run() -> CliExitCode {
    let _ = prctl::set_name(NAME);
    while !matches!(rustix::process::wait(WaitOptions::empty()), Err(Errno::CHILD)) {}
    CliExitCode::DONE
}
