//! Accepts short-lived connections.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// The pause after a connection could not be accepted: most likely there is no free descriptor.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// Starts a task for each connection, and then waits for `pause`. With `open_max` connections, the
/// oldest is closed, so that silent ones can't keep others out.
pub async fn serve<F: Future<Output: Send> + Send + 'static>(
    listener: TcpListener,
    open_max: usize,
    pause: Option<Duration>,
    handle: impl Fn(TcpStream) -> F,
) {
    let mut open = VecDeque::<JoinHandle<_>>::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(FAILURE_PAUSE).await;
            continue;
        };
        open.retain(|task| !task.is_finished());
        if open.len() >= open_max {
            open.pop_front().inspect(JoinHandle::abort);
        }
        open.push_back(tokio::spawn(handle(stream)));
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
    }
}
