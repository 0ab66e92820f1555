//! Serves `GET /metrics`, one request on each connection. An HTTP library would bring more code
//! than the rest of the daemon's dependencies.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::control::ClientInput;

/// The longest request, with its headers.
const REQUEST_BYTES_MAX: u64 = 16 * 1024;

/// Prometheus' default for a scrape.
const SCRAPE_TIME_MAX: Duration = Duration::from_secs(10);

/// The pause between two connections, so that a flood takes little of the node's time.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

/// With `open_max` connections, the oldest makes way: silent ones can't keep a scrape out.
pub(crate) async fn serve(
    listener: Option<TcpListener>,
    inputs: mpsc::WeakSender<ClientInput>,
    open_max: usize,
) {
    let Some(listener) = listener else { return };
    let mut open = VecDeque::<JoinHandle<_>>::new();
    loop {
        if let Ok((stream, _)) = listener.accept().await {
            open.retain(|task| !task.is_finished());
            if open.len() >= open_max {
                open.pop_front().inspect(JoinHandle::abort);
            }
            let answered = tokio::time::timeout(SCRAPE_TIME_MAX, answer(stream, inputs.clone()));
            open.push_back(tokio::spawn(answered));
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

async fn answer(mut stream: TcpStream, inputs: mpsc::WeakSender<ClientInput>) -> io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    // To close with unread headers would reset the connection.
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let mut words = request.split([' ', '?']);
    let (method, path) = (words.next(), words.next());
    let (status, body) = match (method, path) {
        (Some("GET" | "HEAD"), Some("/metrics")) => match scrape(&inputs).await {
            Some(text) => ("200 OK", text),
            None => ("503 Service Unavailable", "the node is stopping\n".to_owned()),
        },
        _ => ("404 Not Found", "only GET /metrics is served here\n".to_owned()),
    };
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{}",
        body.len(),
        if method == Some("HEAD") { "" } else { &body },
    );
    stream.write_all(response.as_bytes()).await
}

async fn scrape(inputs: &mpsc::WeakSender<ClientInput>) -> Option<String> {
    let (answer, text) = oneshot::channel();
    inputs.upgrade()?.send(ClientInput::Scraped(answer)).await.ok()?;
    text.await.ok()
}
