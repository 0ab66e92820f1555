//! Threads that work for a handle, such as a follower, until that handle is dropped.

use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};

use distdb_protocol::client::{Error, ErrorKind};

/// Tells a thread to stop when it is dropped.
#[derive(Debug)]
pub(super) struct StopOnDrop(UnixStream);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        // Closing would not be enough: a forked child may have the socket open, too.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// The thread's end of a [`StopOnDrop`]. Its descriptor becomes readable when the thread must stop.
#[derive(Debug)]
pub(super) struct StopRequest(UnixStream);

impl StopRequest {
    pub(super) fn has_arrived(&self) -> bool {
        (&self.0).read(&mut [0]).is_ok()
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

pub(super) fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce(&StopRequest) -> T + Send + 'static,
) -> Result<(StopOnDrop, JoinHandle<T>), Error> {
    let start = || -> io::Result<_> {
        let (ours, theirs) = UnixStream::pair()?;
        theirs.set_nonblocking(true)?;
        let thread = thread::Builder::new().name(name.to_owned());
        Ok((StopOnDrop(ours), thread.spawn(move || work(&StopRequest(theirs)))?))
    };
    let failed = |error| format!("can't start the thread {name}: {error}");
    start().map_err(|error| Error::new(ErrorKind::Configuration, failed(error)))
}
