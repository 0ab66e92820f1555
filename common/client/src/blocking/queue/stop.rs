//! Tells the workers of a blocking queue to stop, and wakes those that wait.

use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use distdb_protocol::client::{Error, ErrorKind};

/// A flag that a signal handler may set: that takes no lock, and allocates nothing.
#[derive(Debug, Default)]
pub(super) struct StopFlag {
    is_set: AtomicBool,
    /// A pair of sockets, whose second becomes readable when the flag is set. A queue without a
    /// worker needs none.
    wakeup: OnceLock<(UnixStream, UnixStream)>,
}

impl StopFlag {
    pub(super) fn set(&self) {
        self.is_set.store(true, Ordering::SeqCst);
        // With the fence in `prepare_wakeup`: this sees the sockets, or the worker sees the flag.
        fence(Ordering::SeqCst);
        if let Some((writer, _)) = self.wakeup.get() {
            let _ = writer.shutdown(Shutdown::Both);
        }
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    /// Creates the descriptor of [`Self::as_fd`]. Check the flag before each wait for it.
    pub(super) fn prepare_wakeup(&self) -> Result<(), Error> {
        let pair = UnixStream::pair().map_err(|error| {
            Error::new(ErrorKind::Configuration, format!("can't start the worker: {error}"))
        })?;
        self.wakeup.get_or_init(|| pair);
        fence(Ordering::SeqCst);
        Ok(())
    }

    pub(super) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.wakeup.get().map(|(_, reader)| reader.as_fd())
    }
}
