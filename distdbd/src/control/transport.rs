//! The two transports of a client's connection: the control socket, or a stream that an agent
//! relays.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use nix::sys::socket::{Shutdown, shutdown};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use crate::control::served_stream::ServedStream;
use crate::control::socket::{HANGUP_POLL, hangup};

#[derive(Debug)]
pub(super) enum ClientReadHalf {
    Socket(OwnedReadHalf),
    Stream(Arc<ServedStream>),
}

/// The half of a connection that writes to the client. When it is dropped, the client reads the end
/// of the stream.
#[derive(Debug)]
pub(super) enum ClientWriteHalf {
    Socket(OwnedWriteHalf),
    Stream(Arc<ServedStream>),
}

pub(super) fn split_socket(socket: UnixStream) -> (ClientReadHalf, ClientWriteHalf) {
    let (read_half, write_half) = socket.into_split();
    (ClientReadHalf::Socket(read_half), ClientWriteHalf::Socket(write_half))
}

pub(super) fn split_stream(stream: &Arc<ServedStream>) -> (ClientReadHalf, ClientWriteHalf) {
    (ClientReadHalf::Stream(Arc::clone(stream)), ClientWriteHalf::Stream(Arc::clone(stream)))
}

impl ClientReadHalf {
    /// Reads into the spare capacity of `buffer`. Returns 0 at the end of the client's input.
    pub(super) async fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        match self {
            Self::Socket(socket) => socket.read_buf(buffer).await,
            Self::Stream(stream) => Ok(stream.read(buffer).await),
        }
    }

    /// Waits until the client has disconnected completely. It returns no sooner than
    /// [`HANGUP_POLL`] after the client has closed its sending side, which leaves time to handle
    /// the client's last requests.
    pub(super) async fn hangup(&self) {
        match self {
            Self::Socket(socket) => {
                let _ = socket.ready(Interest::PRIORITY).await;
                tokio::time::sleep(HANGUP_POLL).await;
                hangup(socket.as_ref()).await;
            }
            Self::Stream(stream) => {
                stream.closed().await;
                tokio::time::sleep(HANGUP_POLL).await;
            }
        }
    }
}

impl ClientWriteHalf {
    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Socket(socket) => socket.try_write(bytes),
            Self::Stream(stream) => stream.try_write(bytes),
        }
    }

    pub(super) async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Socket(socket) => socket.writable().await?,
            Self::Stream(stream) => stream.writable().await,
        }
        Ok(())
    }

    /// Accepts no further bytes from the client. The bytes that it has sent can still be read.
    pub(super) fn close_input(&self) -> io::Result<()> {
        match self {
            Self::Socket(socket) => shutdown(socket.as_ref().as_raw_fd(), Shutdown::Read)?,
            Self::Stream(stream) => stream.close_input(),
        }
        Ok(())
    }

    /// Closes both directions.
    pub(super) fn close(&self) -> io::Result<()> {
        match self {
            Self::Socket(socket) => shutdown(socket.as_ref().as_raw_fd(), Shutdown::Both)?,
            Self::Stream(stream) => stream.close(),
        }
        Ok(())
    }
}

impl Drop for ClientWriteHalf {
    fn drop(&mut self) {
        if let Self::Stream(stream) = self {
            stream.close();
        }
    }
}
