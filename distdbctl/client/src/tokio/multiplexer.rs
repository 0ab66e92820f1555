//! Multiplexes many requests on one connection, and matches the answers by id.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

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

/// The most requests without an answer. The node reads no more than [`OUTSTANDING_MAX`].
const IN_FLIGHT_MAX: usize = OUTSTANDING_MAX - 24;

/// A node that answers nothing for this long is left, if there is another.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A connection, and the task that serves it until this is dropped.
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
    /// A request keeps its permit until it is answered, even if nobody waits any more.
    waiting: BTreeMap<u64, (oneshot::Sender<Vec<u8>>, OwnedSemaphorePermit)>,
    unsent: Vec<u8>,
    /// Why the connection has ended.
    lost: Option<ReceiveError>,
    /// The reason that the node gave for closing it.
    refusal: Option<Failure>,
    /// Since when requests have been waiting without any answer.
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
        lock(&self.shared.state).lost.is_none()
    }

    /// Why the node has closed the connection, if it has said so.
    pub(super) fn refusal(&self) -> Option<Failure> {
        lock(&self.shared.state).refusal.clone()
    }

    /// Whether the node seems to hang. Callers that drop their futures early never find that out.
    pub(super) fn is_silent(&self) -> bool {
        lock(&self.shared.state).silent_since.is_some_and(|since| since.elapsed() >= SILENCE_MAX)
    }

    pub(super) fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Sends a line that has this id, and waits for its answer. On failure, also says whether the
    /// node may have got it.
    pub(super) async fn exchange(
        &self,
        id: u64,
        line: Vec<u8>,
        deadline: Deadline,
    ) -> Result<Vec<u8>, (ReceiveError, Applied)> {
        let mut applied = Applied::No;
        let answer = async {
            let permit = Arc::clone(&self.permits)
                .acquire_owned()
                .await
                .map_err(|_| ReceiveError::Closed)?;
            let answer = self.shared.enqueue(id, line, permit)?;
            applied = Applied::Unknown;
            answer.await.map_err(|_| lock(&self.shared.state).lost.unwrap_or(ReceiveError::Closed))
        };
        let answer = timeout_at(deadline.ours().into(), answer).await;
        answer.unwrap_or(Err(ReceiveError::TimedOut)).map_err(|lost| (lost, applied))
    }
}

impl Drop for RequestMultiplexer {
    fn drop(&mut self) {
        self.task.abort();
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
        if let Some(lost) = state.lost {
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

/// The task's side. However it ends, also with its runtime, the requests learn of it.
struct MultiplexerTask(Arc<MultiplexerShared>);

impl MultiplexerTask {
    async fn run(self, lines: NodeLineReader, writer: OwnedWriteHalf) {
        let lost = tokio::select! {
            lost = self.read(lines) => lost,
            lost = self.write(writer) => lost,
        };
        lock(&self.0.state).lost = Some(lost);
    }

    async fn write(&self, mut writer: OwnedWriteHalf) -> ReceiveError {
        loop {
            self.0.has_unsent.notified().await;
            let unsent = std::mem::take(&mut lock(&self.0.state).unsent);
            if writer.write_all(&unsent).await.is_err() {
                // The reader gets the last answers, and then finds the end.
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
                let _ = sender.send(line); // Its caller may be gone.
            }
            state.silent_since = (!state.waiting.is_empty()).then(Instant::now);
        }
    }
}

impl Drop for MultiplexerTask {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.lost.get_or_insert(ReceiveError::Closed);
        state.waiting = BTreeMap::new();
        state.unsent = Vec::new();
    }
}
