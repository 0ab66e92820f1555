//! The two transports of a client's connection: the control socket, or a stream that an agent
//! relays.

use std::io;
use std::net::Shutdown;
use std::sync::Arc;

use crate::control::reactor::ClientSocket;
use crate::control::served_stream::ServedStream;
use crate::control::socket::HANGUP_POLL;

#[derive(Debug, Clone)]
pub(super) enum ClientTransport {
    Socket(Arc<ClientSocket>),
    Stream(Arc<ServedStream>),
}

impl ClientTransport {
    /// Whether input may be waiting, or has ended.
    pub(super) fn is_readable(&self) -> bool {
        match self {
            Self::Socket(socket) => socket.is_readable(),
            Self::Stream(stream) => stream.is_readable(),
        }
    }

    /// Reads into the spare capacity of `buffer`. Returns 0 at the end of the client's input.
    pub(super) async fn read(&self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        match self {
            Self::Socket(socket) => socket.read(buffer).await,
            Self::Stream(stream) => Ok(stream.read(buffer).await),
        }
    }

    /// Waits until the client has disconnected completely. It returns no sooner than
    /// [`HANGUP_POLL`] after the client has closed its sending side, which leaves time to handle
    /// the client's last requests.
    pub(super) async fn hangup(&self) {
        match self {
            Self::Socket(socket) => {
                socket.input_ended().await;
                tokio::time::sleep(HANGUP_POLL).await;
                socket.closed().await;
            }
            Self::Stream(stream) => {
                stream.closed().await;
                tokio::time::sleep(HANGUP_POLL).await;
            }
        }
    }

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
            Self::Socket(socket) => socket.shutdown(Shutdown::Read)?,
            Self::Stream(stream) => stream.close_input(),
        }
        Ok(())
    }

    /// Closes both directions.
    pub(super) fn close(&self) -> io::Result<()> {
        match self {
            Self::Socket(socket) => socket.shutdown(Shutdown::Both)?,
            Self::Stream(stream) => stream.close(),
        }
        Ok(())
    }

    /// Serves `socket` with a reactor of its own.
    #[cfg(test)]
    pub(super) fn of_socket(socket: tokio::net::UnixStream) -> Self {
        let reactor = crate::control::reactor::SocketReactor::start().expect("a reactor");
        Self::Socket(reactor.add(socket, 1).expect("it is open"))
    }
}
