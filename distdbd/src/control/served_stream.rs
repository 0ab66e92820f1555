//! A member's end of a stream. The client's connection reads and writes it like a socket, but
//! without system calls.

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
    is_due: Notify,
}

/// What waits for the link. The window limits its size.
#[derive(Debug, Default)]
struct StreamOutbox {
    bytes: BytesMut,
    /// The bytes that were read since the last credit.
    owed: usize,
}

impl ServedStream {
    pub(crate) fn new(stream: TunnelStream) -> Self {
        Self { stream: Arc::new(stream), outbox: Mutex::default(), is_due: Notify::new() }
    }

    /// Fills the spare capacity of `buffer`. Returns 0 at the end. Nothing is lost if it is cancelled.
    pub(crate) async fn read(&self, buffer: &mut Vec<u8>) -> usize {
        loop {
            if let Some(count) = self.try_read(buffer) {
                return count;
            }
            self.stream.arrived.notified().await;
        }
    }

    fn try_read(&self, buffer: &mut Vec<u8>) -> Option<usize> {
        let (bytes, is_finished) = &mut *self.stream.inbox();
        if bytes.is_empty() {
            return is_finished.then_some(0);
        }
        buffer.reserve(1);
        let count = bytes.len().min(buffer.capacity() - buffer.len());
        buffer.extend_from_slice(&bytes[..count]);
        bytes.advance(count);
        if bytes.is_empty() {
            *bytes = BytesMut::new(); // An idle stream keeps no buffer.
        }
        if !*is_finished {
            self.owe(count);
        }
        Some(count)
    }

    fn owe(&self, count: usize) {
        let mut outbox = self.outbox();
        outbox.owed += count;
        if outbox.owed >= CREDIT_BYTES_MIN {
            self.is_due.notify_one();
        }
    }

    /// Takes as many bytes as the window allows.
    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if self.stream.closed.is_cancelled() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let count = self.stream.window.forget_permits(bytes.len());
        if count == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.outbox().bytes.extend_from_slice(&bytes[..count]);
        self.is_due.notify_one();
        Ok(count)
    }

    /// Returns when a write would not block.
    pub(crate) async fn writable(&self) {
        self.stream.closed.run_until_cancelled(self.stream.window.acquire()).await;
    }

    /// Returns when either side has closed the stream.
    pub(crate) async fn closed(&self) {
        self.stream.closed.cancelled().await;
    }

    /// Ignores the client's further bytes. What has arrived can still be read.
    pub(crate) fn close_input(&self) {
        if let (unread, false) = &*self.stream.inbox() {
            self.owe(unread.len());
        }
        self.stream.finish();
    }

    /// Closes both directions. What was written is still sent.
    pub(crate) fn close(&self) {
        self.stream.close();
    }

    /// Sends what is written, until the stream is closed.
    pub(crate) async fn pump(&self) {
        let mut closed = pin!(self.closed());
        let mut is_closed = false;
        while !is_closed {
            tokio::select! {
                biased;
                () = &mut closed => is_closed = true,
                () = self.is_due.notified() => {}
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
        if self.outbox().owed >= CREDIT_BYTES_MIN {
            let owed = std::mem::take(&mut self.outbox().owed);
            self.stream.send(TunnelStreamMessage::Credit(owed)).await;
        }
    }

    fn outbox(&self) -> MutexGuard<'_, StreamOutbox> {
        self.outbox.lock().expect("no holder panics")
    }
}
