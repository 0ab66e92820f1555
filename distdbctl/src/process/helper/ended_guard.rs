//! What a guard becomes if its job has ended without a stop, and has left processes running.
//!
//! These processes still have the lock's fencing token in their environment. The guard shows that
//! they are free of the lock by keeping an abstract socket bound, whose random name is also in that
//! environment. It exits with the last of them, so nothing is left to clean up.

use std::ffi::CStr;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use nix::sys::prctl;
use rustix::io::Errno;
use rustix::process::WaitOptions;

use crate::error::exit::CliExitCode;
use crate::process::helper::{ENDED_GUARD, helper_command};

/// The name of the process in ps(1) and in /proc.
pub(in crate::process) const NAME: &CStr = c"distdbctl-ended";

/// Whether the guard of the job `job_id` has freed the processes that the job has left.
pub(crate) fn has_freed(job_id: u128) -> bool {
    UnixDatagram::unbound().and_then(|socket| socket.connect_addr(&address(job_id))).is_ok()
}

/// Makes [`has_freed`] true for as long as the result is open.
pub(super) fn free(job_id: u128) -> Option<OwnedFd> {
    UnixDatagram::bind_addr(&address(job_id)).ok().map(OwnedFd::from)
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

fn address(job_id: u128) -> SocketAddr {
    SocketAddr::from_abstract_name(format!("distdb-ended-{job_id:x}")).expect("it is short")
}
