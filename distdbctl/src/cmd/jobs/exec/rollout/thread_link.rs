//! Messages between two threads, each of which waits for descriptors, too.

use std::io::{Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{self, Receiver, SyncSender, TryRecvError};

use nix::errno::Errno;

use crate::term::error::CliError;

/// One end. Requests and replies alternate, so at most one message is on its way.
pub(super) struct ThreadLink<Out, In> {
    sender: SyncSender<Out>,
    receiver: Receiver<In>,
    /// Dropped last, so that the thread that it wakes finds the channel closed.
    bell: UnixStream,
}

impl<Out, In> ThreadLink<Out, In> {
    pub(super) fn pair() -> Result<(Self, ThreadLink<In, Out>), CliError> {
        let bells = UnixStream::pair().and_then(|(near, far)| {
            near.set_nonblocking(true).and(far.set_nonblocking(true)).map(|()| (near, far))
        });
        let (near, far) = bells.map_err(|_| CliError::broken(Errno::last(), "a socket"))?;
        let (sender, far_receiver) = mpsc::sync_channel(1);
        let (far_sender, receiver) = mpsc::sync_channel(1);
        let far_end = ThreadLink { sender: far_sender, receiver: far_receiver, bell: far };
        Ok((Self { sender, receiver, bell: near }, far_end))
    }

    /// If the other end is gone, the next `receive` says so.
    pub(super) fn send(&self, message: Out) {
        if self.sender.send(message).is_ok() {
            let _ = (&self.bell).write(&[0]);
        }
    }

    pub(super) fn receive(&self) -> Result<In, TryRecvError> {
        let _ = (&self.bell).read(&mut [0]);
        self.receiver.try_recv()
    }

    /// Only while no message is expected.
    pub(super) fn is_closed(&self) -> bool {
        matches!(self.receive(), Err(TryRecvError::Disconnected))
    }

    /// Readable when there may be a message, or the other end is gone.
    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }
}
