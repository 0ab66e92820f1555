//! Handles Ctrl-C in a command that waits for a node.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use distdb_client::raw::{self, ReceiveError};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::SignalFd;

/// Blocks SIGINT, and returns a descriptor that becomes readable when the signal arrives.
pub(crate) fn catch() -> io::Result<OwnedFd> {
    interrupt().thread_block()?;
    Ok(SignalFd::new(&interrupt())?.into())
}

/// Sleeps before a retry. If this process is catching Ctrl-C, that ends the sleep with an error;
/// otherwise it kills the process as usual.
pub(crate) fn pause(duration: Duration) -> Result<(), ReceiveError> {
    let Ok(signals) = SignalFd::new(&interrupt()) else {
        std::thread::sleep(duration);
        return Ok(());
    };
    let mut watched = [PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
    match poll(&mut watched, raw::poll_timeout(Some(Instant::now() + duration))) {
        Ok(count) if count > 0 => Err(ReceiveError::Interrupted),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn interrupt() -> SigSet {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals
}

/// Terminates the process with SIGINT after that signal was caught. A shell stops a loop on Ctrl-C
/// only if the command in it dies of the signal.
pub(crate) fn die() {
    // If SIGINT is ignored, this function returns, and the caller exits with code 130.
    let _ = interrupt().thread_unblock();
    let _ = raise(Signal::SIGINT);
}
