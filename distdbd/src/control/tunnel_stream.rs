//! One client's connection within the tunnel between an agent and a member. As with the channels of
//! SSH (RFC 4254 §5.2), each direction has a flow control window, so a client that does not read
//! blocks no other client.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use nix::sys::socket::{Shutdown, shutdown};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use crate::control::socket::hangup;

/// The flow control window of one client's stream between an agent and a member, in each direction.
/// It is about what a Unix socket buffers.
const WINDOW_BYTES: usize = 128 * 1024;

/// A receiver sends a `Credit` message once it has consumed this many bytes.
pub(crate) const CREDIT_BYTES_MIN: usize = WINDOW_BYTES / 4;

/// The most bytes in one `Data` message: the size of a TLS record.
pub(crate) const CHUNK_BYTES: usize = 16 * 1024;

/// The size of the agent's buffer for reading from a client that sends little. A larger buffer is
/// used only after a read has filled this one.
const IDLE_BYTES: usize = 1024;

/// After a client has disconnected, how long the agent waits for flow control to let it forward the
/// client's remaining requests.
const LINGER: Duration = Duration::from_secs(1);

/// A message for one stream of a tunnel.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TunnelStreamMessage {
    Data(Bytes),
    /// The receiver has consumed this many bytes, so the other side may send that many more.
    Credit(usize),
    /// The sender will send no more data, but still reads.
    Finish,
    /// The sender will neither send nor read any more data.
    Close,
}

#[derive(Debug)]
pub(crate) struct TunnelStream {
    pub(crate) id: u64,
    link: mpsc::Sender<(u64, TunnelStreamMessage)>,
    /// The bytes that have arrived on this stream and were not read yet. The flag is true once the
    /// stream accepts no more input.
    inbox: Mutex<(BytesMut, bool)>,
    pub(super) arrived: Notify,
    pub(super) window: Semaphore,
    pub(crate) closed: CancellationToken,
}

impl TunnelStream {
    pub(crate) fn new(id: u64, link: mpsc::Sender<(u64, TunnelStreamMessage)>) -> Self {
        Self {
            id,
            link,
            inbox: Mutex::default(),
            arrived: Notify::default(),
            window: Semaphore::new(WINDOW_BYTES),
            closed: CancellationToken::default(),
        }
    }

    /// Handles a message from the other end of the stream, and returns the message to send back, if
    /// any. Fails if the other end exceeds the flow control window.
    pub(crate) fn receive(
        &self,
        piece: TunnelStreamMessage,
    ) -> io::Result<Option<TunnelStreamMessage>> {
        let sent = WINDOW_BYTES.saturating_sub(self.window.available_permits());
        let space = WINDOW_BYTES - self.inbox().0.len();
        let is_finished = self.inbox().1;
        match piece {
            // The stream's input is closed, so discard the data, but still grant credit for it.
            // Otherwise the client could block in a write, and never read its last answers.
            TunnelStreamMessage::Data(data) if is_finished => {
                return Ok(Some(TunnelStreamMessage::Credit(data.len())));
            }
            TunnelStreamMessage::Data(data) if data.len() <= space => {
                self.inbox().0.extend_from_slice(&data);
                self.arrived.notify_one();
            }
            TunnelStreamMessage::Credit(count) if count <= sent => self.window.add_permits(count),
            TunnelStreamMessage::Data(_) | TunnelStreamMessage::Credit(_) => {
                return Err(io::Error::other("it exceeded the window of a stream"));
            }
            TunnelStreamMessage::Finish => self.finish(),
            TunnelStreamMessage::Close => self.close(),
        }
        Ok(None)
    }

    /// Ends the stream's input. Data that arrives later is discarded.
    pub(super) fn finish(&self) {
        self.inbox().1 = true;
        self.arrived.notify_one();
    }

    pub(crate) fn close(&self) {
        self.finish();
        self.closed.cancel();
    }

    /// Runs on the agent, and copies bytes both ways between a client's `socket` and this stream,
    /// until either side closes. `first` holds bytes that were already read from the socket. There
    /// is no time limit for the client to read its last replies.
    pub(crate) async fn pump(&self, mut socket: UnixStream, first: BytesMut) {
        let descriptor = socket.as_raw_fd();
        let (reader, writer) = socket.split();
        // Once the stream is closed, make the client's writes fail. A client that writes before it
        // reads would otherwise block forever.
        let refuse_writes = async {
            self.closed.cancelled().await;
            let _ = shutdown(descriptor, Shutdown::Read);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = refuse_writes => {}
            () = self.send_all(reader, first) => {}
            () = self.write_all(writer) => {}
        }
        drop(socket);
        self.send(TunnelStreamMessage::Close).await;
    }

    async fn send_all(&self, mut reader: ReadHalf<'_>, mut buffer: BytesMut) {
        let mut size = IDLE_BYTES;
        loop {
            if buffer.is_empty() {
                buffer = BytesMut::with_capacity(size);
                let Ok(read @ 1..) = reader.read_buf(&mut buffer).await else { break };
                size = if read < size { IDLE_BYTES } else { CHUNK_BYTES };
            }
            let chunk = buffer.split_to(buffer.len().min(CHUNK_BYTES));
            let count = u32::try_from(chunk.len()).expect("a chunk is short");
            let abandoned = async {
                hangup(reader.as_ref()).await;
                tokio::time::sleep(LINGER).await;
            };
            tokio::select! {
                biased;
                Ok(permits) = self.window.acquire_many(count) => permits.forget(),
                () = abandoned => return,
            }
            self.send(TunnelStreamMessage::Data(chunk.freeze())).await;
        }
        self.send(TunnelStreamMessage::Finish).await;
        hangup(reader.as_ref()).await;
    }

    async fn write_all(&self, mut writer: WriteHalf<'_>) {
        let mut owed = 0;
        loop {
            let (bytes, is_finished) = std::mem::take(&mut *self.inbox());
            // Continue if writing to the client fails. It may have sent requests before it
            // disconnected, and `send_all` must still forward them.
            let _ = writer.write_all(&bytes).await;
            if is_finished {
                break;
            }
            owed += bytes.len();
            drop(bytes);
            if owed >= CREDIT_BYTES_MIN {
                self.send(TunnelStreamMessage::Credit(std::mem::take(&mut owed))).await;
            }
            self.arrived.notified().await;
        }
        let _ = writer.shutdown().await;
        self.closed.cancelled().await;
    }

    pub(super) async fn send(&self, piece: TunnelStreamMessage) {
        // Sending fails only if the tunnel has ended, which also ends this stream's task.
        let _ = self.link.send((self.id, piece)).await;
    }

    pub(super) fn inbox(&self) -> MutexGuard<'_, (BytesMut, bool)> {
        self.inbox.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_side_can_neither_overfill_the_window_nor_widen_it() {
        let stream = TunnelStream::new(1, mpsc::channel(1).0);
        assert!(stream.receive(TunnelStreamMessage::Data(vec![0; WINDOW_BYTES].into())).is_ok());
        assert!(stream.receive(TunnelStreamMessage::Data(vec![0].into())).is_err());
        assert!(stream.receive(TunnelStreamMessage::Credit(usize::MAX)).is_err());
    }
}
