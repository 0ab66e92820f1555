//! The buffered byte stream of a client's connection, with or without TLS.
//!
//! `h2` flushes after each message of 256 bytes or more, which would cost a system call for each
//! response. So flushes are deferred until the connection has nothing more to write.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// The size of the write buffer. It equals the default maximum frame of HTTP/2, and the largest
/// record of TLS.
const BUFFER_BYTES: usize = 16 * 1024;

trait AsyncStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> AsyncStream for T {}

type WriteBufferedStream = BufWriter<Box<dyn AsyncStream>>;

/// A client's socket with a write buffer, so that many small responses go out in one system call.
/// Clones share the buffer.
///
/// `poll_flush` deliberately does nothing. To get the output sent, keep a clone, and poll the HTTP
/// connection through its [`ClientTransport::poll_then_flush`].
#[derive(Clone)]
pub(super) struct ClientTransport(Arc<Mutex<WriteBufferedStream>>);

impl ClientTransport {
    pub(super) fn new(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        Self(Arc::new(Mutex::new(BufWriter::with_capacity(BUFFER_BYTES, Box::new(stream)))))
    }

    /// Polls the future of an HTTP connection, and then flushes what that poll has written.
    pub(super) fn poll_then_flush<E: From<io::Error>>(
        &self,
        connection: Pin<&mut impl Future<Output = Result<(), E>>>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), E>> {
        match (connection.poll(context), self.with(|stream| stream.poll_flush(context))) {
            (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error.into())),
            (polled, _) => polled,
        }
    }

    /// Waits until all buffered output is written to the socket.
    pub(super) async fn flushed(&self) -> io::Result<()> {
        poll_fn(|context| self.with(|stream| stream.poll_flush(context))).await
    }

    fn with<T>(&self, work: impl FnOnce(Pin<&mut WriteBufferedStream>) -> T) -> T {
        work(Pin::new(&mut self.0.lock().expect("only one task uses it")))
    }
}

impl AsyncRead for ClientTransport {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for ClientTransport {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with(|stream| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.with(|stream| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Flushes the buffer, and shuts the stream down. (`poll_flush` on this type does nothing.)
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn all_that_was_written_arrives_while_the_connection_waits() {
        let (ours, mut theirs) = duplex(1_000);
        let transport = ClientTransport::new(ours);
        let mut received = vec![0; 3 * BUFFER_BYTES + 1];
        let mut writer = transport.clone();
        let sent = vec![7; received.len()];
        let mut connection = pin!(async {
            for piece in sent.chunks(300) {
                writer.write_all(piece).await?;
                writer.flush().await?;
            }
            pending::<io::Result<()>>().await
        });
        tokio::select! {
            _ = poll_fn(|context| transport.poll_then_flush(connection.as_mut(), context)) => {}
            _ = theirs.read_exact(&mut received) => {}
        }
        assert_eq!(received, sent);
    }
}
