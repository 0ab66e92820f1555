//! An accept loop for short-lived TCP connections, with a limit on how many are open.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// The pause after `accept` has failed, which most likely means that no file descriptor is free.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections forever, runs `handle` for each in a new task, and sleeps for `pause` after
/// each. If `open_max` connections are already open, the oldest is closed, so that idle connections
/// can't lock out other clients.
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
