//! One client's connection within a tunnel. As with the channels of SSH (RFC 4254 §5.2), each
//! direction has a window, so a client that does not read holds up no other.

use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use crate::control::socket::hangup;

/// The most bytes under way in each direction: about what a Unix socket buffers.
const WINDOW_BYTES: usize = 128 * 1024;

/// The longest piece: a record of TLS.
pub(super) const CHUNK_BYTES: usize = 16 * 1024;

/// The buffer of an idle stream.
const IDLE_BYTES: usize = 1024;

/// How long the last requests of a client are still passed on after it has gone.
const LINGER: Duration = Duration::from_secs(1);

/// A message about a stream.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TunnelStreamMessage {
    Data(Bytes),
    /// So many bytes have left the window.
    Credit(usize),
    /// No more data follows.
    Finish,
    /// No more data follows, and none is read.
    Close,
}

/// The end of a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TunnelSide {
    Agent,
    Member,
}

pub(super) struct TunnelStream {
    id: u64,
    link: mpsc::Sender<(u64, TunnelStreamMessage)>,
    /// What has arrived for the socket, and whether that is all.
    inbox: Mutex<(Vec<u8>, bool)>,
    arrived: Notify,
    window: Semaphore,
    closed: CancellationToken,
}

impl TunnelStream {
    pub(super) fn new(id: u64, link: mpsc::Sender<(u64, TunnelStreamMessage)>) -> Self {
        Self {
            id,
            link,
            inbox: Mutex::default(),
            arrived: Notify::default(),
            window: Semaphore::new(WINDOW_BYTES),
            closed: CancellationToken::default(),
        }
    }

    /// Takes a piece from the other side. Fails if that ignores the window.
    pub(super) fn receive(&self, piece: TunnelStreamMessage) -> io::Result<()> {
        let (bytes, is_finished) = &mut *self.inbox();
        let sent = WINDOW_BYTES.saturating_sub(self.window.available_permits());
        match piece {
            TunnelStreamMessage::Data(data) if bytes.len() + data.len() <= WINDOW_BYTES => {
                bytes.extend(&*data);
            }
            TunnelStreamMessage::Credit(count) if count <= sent => self.window.add_permits(count),
            TunnelStreamMessage::Data(_) | TunnelStreamMessage::Credit(_) => {
                return Err(io::Error::other("it exceeded the window of a stream"));
            }
            TunnelStreamMessage::Finish => *is_finished = true,
            TunnelStreamMessage::Close => {
                *is_finished = true;
                self.closed.cancel();
            }
        }
        self.arrived.notify_one();
        Ok(())
    }

    /// Copies in both directions until either side has closed its socket.
    pub(super) async fn pump(&self, mut socket: UnixStream, first: BytesMut, side: TunnelSide) {
        let (reader, writer) = socket.split();
        // A client may read its last answers as slowly as it likes.
        let abandoned = async {
            self.closed.cancelled().await;
            tokio::time::sleep(LINGER).await;
        };
        tokio::select! {
            () = self.send_all(reader, first, side) => {}
            () = self.write_all(writer) => {}
            () = abandoned, if side == TunnelSide::Member => {}
        }
        drop(socket);
        self.send(TunnelStreamMessage::Close).await;
    }

    async fn send_all(&self, mut reader: ReadHalf<'_>, mut buffer: BytesMut, side: TunnelSide) {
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
                () = abandoned, if side == TunnelSide::Agent => return,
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
            // A socket that takes nothing may still have last words, which the reader finds.
            let _ = writer.write_all(&bytes).await;
            if is_finished {
                break;
            }
            owed += bytes.len();
            drop(bytes);
            if owed >= WINDOW_BYTES / 4 {
                self.send(TunnelStreamMessage::Credit(std::mem::take(&mut owed))).await;
            }
            self.arrived.notified().await;
        }
        let _ = writer.shutdown().await;
        self.closed.cancelled().await;
    }

    async fn send(&self, piece: TunnelStreamMessage) {
        // A tunnel that ends ends its pumps, too.
        let _ = self.link.send((self.id, piece)).await;
    }

    fn inbox(&self) -> MutexGuard<'_, (Vec<u8>, bool)> {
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
