//! Waits for file descriptors and deadlines with poll(2).

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;

use distdb_client::raw::poll_timeout;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::error::{CliError, LocalErrorCode};

/// Waits until one of `fds` is readable or closed.
pub(crate) fn until_readable<'a>(fds: impl IntoIterator<Item = BorrowedFd<'a>>) {
    until_readable_by(fds, None);
}

/// Waits until one of `fds` is readable or closed, but not beyond `deadline`.
pub(crate) fn until_readable_by<'a>(
    fds: impl IntoIterator<Item = BorrowedFd<'a>>,
    deadline: Option<Instant>,
) {
    let mut watched: Vec<_> = fds.into_iter().map(readable).collect();
    // Errors and spurious wake-ups are harmless: the caller checks its condition and waits again.
    let _ = poll(&mut watched, poll_timeout(deadline));
}

/// Waits until one of `fds` is readable or `deadline` is reached, like [`until_readable_by`]. Fails
/// if stdout is a pipe whose reader has exited, as in `distdbctl ... | head`.
pub(crate) fn for_reader(
    fds: &[BorrowedFd<'_>],
    deadline: Option<Instant>,
) -> Result<(), CliError> {
    let stdout = io::stdout();
    // Even without requested events, `poll` reports that the other end of a pipe is gone.
    let output = PollFd::new(stdout.as_fd(), PollFlags::empty());
    let others = fds.iter().copied().map(readable);
    let mut watched: Vec<PollFd<'_>> = [output].into_iter().chain(others).collect();
    let _ = poll(&mut watched, poll_timeout(deadline));
    let (output, others) = watched.split_first().expect("it has just been put there");
    let has_come = others.iter().any(|fd| fd.any() == Some(true));
    if output.any() == Some(true) && !has_come {
        return Err(CliError::new(LocalErrorCode::ClosedPipe, "stdout was closed"));
    }
    Ok(())
}

/// Whether `input` has reached end of file, without blocking. Any pending data is discarded.
pub(crate) fn has_ended(input: BorrowedFd<'_>) -> bool {
    let mut buffer = [0; 4096];
    loop {
        let mut watched = [PollFd::new(input, PollFlags::POLLIN)];
        match poll(&mut watched, PollTimeout::ZERO) {
            Ok(0) => return false,
            Ok(_) => {}
            Err(Errno::EINTR) => continue,
            Err(_) => return true,
        }
        match nix::unistd::read(input, &mut buffer) {
            Ok(read) if read > 0 => {}
            Err(Errno::EINTR | Errno::EAGAIN) => return false,
            Ok(_) | Err(_) => return true,
        }
    }
}

fn readable(fd: BorrowedFd<'_>) -> PollFd<'_> {
    PollFd::new(fd, PollFlags::POLLIN)
}
