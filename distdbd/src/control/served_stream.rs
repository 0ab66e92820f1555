//! The member's end of a client connection that an agent relays. It is read and written like a
//! socket, but without system calls.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Buf, BytesMut};
use tokio::sync::Notify;

use crate::control::tunnel_stream::{
    CHUNK_BYTES, CREDIT_BYTES_MIN, TunnelStream, TunnelStreamMessage,
};

#[derive(Debug)]
pub(crate) struct ServedStream {
    pub(crate) stream: Arc<TunnelStream>,
    outbox: Mutex<StreamOutbox>,
    has_work: Notify,
}

/// The reply bytes for one relayed client that wait to be sent to its agent. The stream's flow
/// control window limits their size.
#[derive(Debug, Default)]
struct StreamOutbox {
    bytes: BytesMut,
    /// How many bytes this member has read from the stream without telling the agent yet. The next
    /// `Credit` message reports them, which lets the agent send that many more.
    unsent_credit: usize,
}

impl ServedStream {
    pub(crate) fn new(stream: TunnelStream) -> Self {
        Self { stream: Arc::new(stream), outbox: Mutex::default(), has_work: Notify::new() }
    }

    /// Whether input is waiting, or has ended.
    pub(crate) fn is_readable(&self) -> bool {
        let (bytes, is_finished) = &*self.stream.inbox();
        !bytes.is_empty() || *is_finished
    }

    /// Waits until input has arrived, or has ended.
    pub(crate) async fn readable(&self) {
        while !self.is_readable() {
            self.stream.arrived.notified().await;
        }
    }

    /// Reads into the spare capacity of `buffer`. Returns the number of bytes, or 0 at the end of
    /// the stream. Cancelling the call loses no data.
    pub(crate) async fn read(&self, buffer: &mut Vec<u8>) -> usize {
        self.readable().await;
        let (bytes, is_finished) = &mut *self.stream.inbox();
        buffer.reserve(1);
        let count = bytes.len().min(buffer.capacity() - buffer.len());
        buffer.extend_from_slice(&bytes[..count]);
        bytes.advance(count);
        if bytes.is_empty() {
            *bytes = BytesMut::new(); // An idle stream keeps no buffer.
        }
        if !*is_finished {
            self.add_credit(count);
        }
        count
    }

    fn add_credit(&self, count: usize) {
        let mut outbox = self.outbox();
        outbox.unsent_credit += count;
        if outbox.unsent_credit >= CREDIT_BYTES_MIN {
            self.has_work.notify_one();
        }
    }

    /// Queues as much of `bytes` as the stream's window allows, and returns how much that was.
    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if self.stream.closed.is_cancelled() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let count = self.stream.window.forget_permits(bytes.len());
        if count == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.outbox().bytes.extend_from_slice(&bytes[..count]);
        self.has_work.notify_one();
        Ok(count)
    }

    /// Waits until a write would not block.
    pub(crate) async fn writable(&self) {
        self.stream.closed.run_until_cancelled(self.stream.window.acquire()).await;
    }

    /// Waits until either side has closed the stream.
    pub(crate) async fn closed(&self) {
        self.stream.closed.cancelled().await;
    }

    /// Discards whatever the client sends from now on. Bytes that have arrived can still be read.
    pub(crate) fn close_input(&self) {
        if let (unread, false) = &*self.stream.inbox() {
            self.add_credit(unread.len());
        }
        self.stream.finish();
    }

    /// Closes both directions of the stream. Bytes that were already written are still sent.
    pub(crate) fn close(&self) {
        self.stream.close();
    }

    /// Forwards the written bytes to the agent, until the stream is closed.
    pub(crate) async fn pump(&self) {
        let mut closed = pin!(self.closed());
        let mut is_closed = false;
        while !is_closed {
            tokio::select! {
                biased;
                () = &mut closed => is_closed = true,
                () = self.has_work.notified() => {}
            }
            self.flush().await;
        }
        self.stream.send(TunnelStreamMessage::Close).await;
    }

    async fn flush(&self) {
        let mut bytes = std::mem::take(&mut self.outbox().bytes);
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(CHUNK_BYTES));
            self.stream.send(TunnelStreamMessage::Data(chunk.freeze())).await;
        }
        if self.outbox().unsent_credit >= CREDIT_BYTES_MIN {
            let unsent_credit = std::mem::take(&mut self.outbox().unsent_credit);
            self.stream.send(TunnelStreamMessage::Credit(unsent_credit)).await;
        }
    }

    fn outbox(&self) -> MutexGuard<'_, StreamOutbox> {
        self.outbox.lock().expect("no holder panics")
    }
}
