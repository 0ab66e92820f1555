//! Runs TLS handshakes on a few worker threads, so that they never delay established connections.
//!
//! A handshake occupies a thread only while it computes. Handshakes in progress take priority over
//! new ones; otherwise, in a burst of connections, none would finish before all had begun.

use std::io;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::cpu_queue::CpuQueue;

/// The timeout for a client's first TLS handshake message. The client then gets the same time again
/// for the rest of the handshake.
///
/// Time spent waiting for a worker thread of the gateway does not count. That wait is bounded by
/// the limit on connections.
const CLIENT_TIME_MAX: Duration = Duration::from_secs(10);

static NEW_HANDSHAKES: LazyLock<CpuQueue> = LazyLock::new(CpuQueue::new);
static THREADS: LazyLock<CpuQueue> = LazyLock::new(CpuQueue::new);

/// Runs a TLS handshake on the worker threads, so that its cryptography does not delay other
/// connections. `begin` creates the handshake's future; it is called only after the client has sent
/// its first bytes.
pub(super) async fn run<T, F>(
    stream: TcpStream,
    begin: impl FnOnce(TcpStream) -> F,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    timeout(CLIENT_TIME_MAX, stream.readable()).await??;
    let mut first_step = Some(NEW_HANDSHAKES.enter().await);
    // Give up if the client has disconnected while it waited in the queue. That saves the expensive
    // signature of the TLS handshake.
    if stream.ready(Interest::READABLE).await?.is_read_closed() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut handshake = Box::pin(begin(stream));
    let mut left = CLIENT_TIME_MAX;
    let wakeup = Arc::new(HandshakeWakeup(Notify::new()));
    loop {
        let waker = Waker::from(Arc::clone(&wakeup));
        let step = move || (handshake.as_mut().poll(&mut Context::from_waker(&waker)), handshake);
        handshake = match THREADS.run(step).await? {
            (Poll::Ready(outcome), _) => return outcome,
            (Poll::Pending, unfinished) => unfinished,
        };
        drop(first_step.take());
        let began = Instant::now();
        timeout(left, wakeup.0.notified()).await?;
        left = left.saturating_sub(began.elapsed());
    }
}

struct HandshakeWakeup(Notify);

impl Wake for HandshakeWakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
