//! Multiplexes many requests on one connection, and matches the answers by id.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use distdb_protocol::client::Error;
use distdb_protocol::client::pipeline::{id_of, refusal_in};
use distdb_protocol::ops::OUTSTANDING_MAX;
use distdb_protocol::ops::failure::{Applied, Failure};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout_at;

use crate::raw::{Deadline, ReceiveError};
use crate::shared_methods::lock;
use crate::tokio::link::NodeLineReader;

/// The most unanswered requests that the client allows on one connection. It is below
/// [`OUTSTANDING_MAX`], the number at which the node stops reading from the connection.
const IN_FLIGHT_MAX: usize = OUTSTANDING_MAX - 24;

/// If requests wait this long without any answer, the client switches to another node, if it has
/// one.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A connection that carries many requests at once. A background task does its IO until the
/// multiplexer is dropped.
#[derive(Debug)]
pub(super) struct RequestMultiplexer {
    shared: Arc<MultiplexerShared>,
    permits: Arc<Semaphore>,
    last_id: AtomicU64,
    task: AbortHandle,
}

#[derive(Debug, Default)]
struct MultiplexerShared {
    state: Mutex<MultiplexerState>,
    has_unsent: Notify,
}

#[derive(Debug, Default)]
struct MultiplexerState {
    /// The unanswered requests by id, each with the channel for its answer and a semaphore permit.
    /// The permits limit these requests to [`IN_FLIGHT_MAX`], so a request keeps its permit even if
    /// its caller has stopped waiting.
    waiting: BTreeMap<u64, (oneshot::Sender<Vec<u8>>, OwnedSemaphorePermit)>,
    unsent: Vec<u8>,
    /// Why the connection has ended; `None` while it is open.
    end_reason: Option<ReceiveError>,
    /// The reason that the node gave for closing the connection.
    refusal: Option<Failure>,
    /// Since when requests have been waiting without any answer from the node; `None` if no request
    /// is waiting. Used to detect a hung node.
    silent_since: Option<Instant>,
}

impl RequestMultiplexer {
    pub(super) fn spawn(lines: NodeLineReader, writer: OwnedWriteHalf) -> Self {
        let shared = Arc::<MultiplexerShared>::default();
        let serving = MultiplexerTask(Arc::clone(&shared));
        let task = tokio::spawn(serving.run(lines, writer)).abort_handle();
        let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        Self { shared, permits, last_id: AtomicU64::new(0), task }
    }

    pub(super) fn is_open(&self) -> bool {
        lock(&self.shared.state).end_reason.is_none()
    }

    /// Ends the connection, which fails all of its unanswered requests.
    pub(super) fn close(&self) {
        self.task.abort();
    }

    /// Returns the error of a request whose answer from `socket` was `lost`. If the node gave a
    /// reason for closing the connection, the error is that reason.
    pub(super) fn error(&self, lost: ReceiveError, socket: &Path, timeout: Duration) -> Error {
        let refusal = lock(&self.shared.state).refusal.clone();
        refusal.map_or_else(|| lost.error(socket, timeout), Error::from)
    }

    /// Whether the node seems hung: requests are pending, and it has answered none for
    /// [`SILENCE_MAX`]. Request timeouts can't detect this reliably, because callers may drop their
    /// futures before the timeouts fire.
    pub(super) fn is_silent(&self) -> bool {
        lock(&self.shared.state).silent_since.is_some_and(|since| since.elapsed() >= SILENCE_MAX)
    }

    pub(super) fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the permit for one more request, or `None` if [`IN_FLIGHT_MAX`] are unanswered.
    pub(super) fn try_reserve(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    /// Sends `line`, a request with the id `id`, and waits for its answer. Without a `reserved`
    /// permit, it first waits for one. In an error, `Applied` is `No` if the request was never
    /// queued for sending, and `Unknown` if the node may have received it.
    pub(super) async fn exchange(
        &self,
        id: u64,
        line: Vec<u8>,
        reserved: Option<OwnedSemaphorePermit>,
        deadline: Deadline,
    ) -> Result<Vec<u8>, (ReceiveError, Applied)> {
        let mut applied = Applied::No;
        let answer = async {
            let permit = match reserved {
                Some(permit) => permit,
                None => {
                    let permit = Arc::clone(&self.permits).acquire_owned().await;
                    permit.map_err(|_| ReceiveError::Closed)?
                }
            };
            let answer = self.shared.enqueue(id, line, permit)?;
            applied = Applied::Unknown;
            answer
                .await
                .map_err(|_| lock(&self.shared.state).end_reason.unwrap_or(ReceiveError::Closed))
        };
        let answer = timeout_at(deadline.ours().into(), answer).await;
        answer.unwrap_or(Err(ReceiveError::TimedOut)).map_err(|lost| (lost, applied))
    }
}

impl Drop for RequestMultiplexer {
    fn drop(&mut self) {
        self.close();
    }
}

impl MultiplexerShared {
    fn enqueue(
        &self,
        id: u64,
        line: Vec<u8>,
        permit: OwnedSemaphorePermit,
    ) -> Result<oneshot::Receiver<Vec<u8>>, ReceiveError> {
        let mut state = lock(&self.state);
        if let Some(lost) = state.end_reason {
            return Err(lost);
        }
        let (sender, receiver) = oneshot::channel();
        state.waiting.insert(id, (sender, permit));
        state.silent_since.get_or_insert_with(Instant::now);
        if state.unsent.is_empty() {
            state.unsent = line;
            self.has_unsent.notify_one();
        } else {
            state.unsent.extend(line);
        }
        Ok(receiver)
    }
}

/// The task that reads and writes the connection. Its `Drop` fails all waiting requests, so they
/// are notified even if the runtime shuts down.
struct MultiplexerTask(Arc<MultiplexerShared>);

impl MultiplexerTask {
    async fn run(self, lines: NodeLineReader, writer: OwnedWriteHalf) {
        let lost = tokio::select! {
            lost = self.read(lines) => lost,
            lost = self.write(writer) => lost,
        };
        lock(&self.0.state).end_reason = Some(lost);
    }

    async fn write(&self, mut writer: OwnedWriteHalf) -> ReceiveError {
        loop {
            self.0.has_unsent.notified().await;
            let unsent = std::mem::take(&mut lock(&self.0.state).unsent);
            if writer.write_all(&unsent).await.is_err() {
                // The write failed, but answers may still be waiting in the socket. Never return,
                // so that the reading half can deliver them before it ends the connection's task.
                return std::future::pending().await;
            }
        }
    }

    async fn read(&self, mut lines: NodeLineReader) -> ReceiveError {
        loop {
            let line = match lines.next().await {
                Ok(line) => line,
                Err(lost) => return lost,
            };
            let mut state = lock(&self.0.state);
            let Some(id) = id_of(&line) else {
                state.refusal = refusal_in(&line);
                return ReceiveError::Closed;
            };
            if let Some((sender, _)) = state.waiting.remove(&id) {
                let _ = sender.send(line); // The caller may have stopped waiting.
            }
            state.silent_since = (!state.waiting.is_empty()).then(Instant::now);
        }
    }
}

impl Drop for MultiplexerTask {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.end_reason.get_or_insert(ReceiveError::Closed);
        state.waiting = BTreeMap::new();
        state.unsent = Vec::new();
    }
}
