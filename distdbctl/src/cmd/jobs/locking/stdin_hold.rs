//! Decides from stdin how long `lock` and `elect` hold a lock if they have no command.

use std::io::{self, Stdin};
use std::os::fd::{AsFd, BorrowedFd};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::{SFlag, fstat, stat};

use crate::error::CliError;

/// The stdin whose end releases the lock. `/dev/null`, which a script's background job and a
/// service have, never does.
pub(super) struct HoldingStdin(Option<Stdin>);

impl HoldingStdin {
    /// Fails if stdin would release the lock at once.
    pub(super) fn new() -> Result<Self, CliError> {
        let file = fstat(io::stdin().as_fd()).map_err(|_| not_held("stdin is closed"))?;
        let kind = SFlag::from_bits_truncate(file.st_mode) & SFlag::S_IFMT;
        if kind == SFlag::S_IFREG {
            return Err(not_held("stdin is a file"));
        }
        let is_null = kind == SFlag::S_IFCHR
            && stat("/dev/null").is_ok_and(|null| null.st_rdev == file.st_rdev);
        let stdin = Self((!is_null).then(io::stdin));
        stdin.check_open()?;
        Ok(stdin)
    }

    /// Fails if stdin has ended.
    pub(super) fn check_open(&self) -> Result<(), CliError> {
        if self.has_ended() { Err(not_held("stdin has already ended")) } else { Ok(()) }
    }

    /// Whether stdin has ended or lost its writer. Discards the data of at most one read, so that
    /// an endless input does not keep the caller from renewing its lease.
    pub(super) fn has_ended(&self) -> bool {
        let Some(stdin) = self.as_fd() else { return false };
        let mut watched = [PollFd::new(stdin, PollFlags::POLLIN)];
        if poll(&mut watched, PollTimeout::ZERO) != Ok(1) {
            return false;
        }
        if watched[0].revents() != Some(PollFlags::POLLIN) {
            return true;
        }
        let read = nix::unistd::read(stdin, &mut [0; 4096]);
        !matches!(read, Ok(1..) | Err(Errno::EINTR | Errno::EAGAIN))
    }

    /// Returns the descriptor to poll, or `None` for `/dev/null`.
    pub(super) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.0.as_ref().map(AsFd::as_fd)
    }
}

fn not_held(cause: &str) -> CliError {
    CliError::usage(format!("without CMD, the lock would be released at once, because {cause}"))
        .with_hint("add -- CMD, or </dev/null to hold it until a signal")
}
