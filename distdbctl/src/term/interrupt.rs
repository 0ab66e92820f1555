//! Ctrl-C in a command that waits for a node.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use distdb_client::raw::{self, ReceiveError};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::SignalFd;

/// Blocks the signal. The descriptor becomes readable when it arrives.
pub(crate) fn catch() -> io::Result<OwnedFd> {
    interrupt().thread_block()?;
    Ok(SignalFd::new(&interrupt())?.into())
}

/// Sleeps between two attempts. Ctrl-C kills the process or, if it is caught, returns an error.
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

/// Ends by the signal that was caught before, so that whoever started us sees just that: a loop of
/// a shell stops at Ctrl-C only if the command in it dies of the signal.
pub(crate) fn die() {
    // Where the signal is ignored we live on, and end with the exit code for it.
    let _ = interrupt().thread_unblock();
    let _ = raise(Signal::SIGINT);
}
