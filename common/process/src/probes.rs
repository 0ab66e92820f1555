//! Serves `/metrics`, `/livez` and `/readyz`, one request on each connection. An HTTP library would
//! bring more code than the rest of the daemon's dependencies.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::tcp;

/// What a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    Metrics,
    Live,
    Ready,
}

/// The body of a probe that succeeds.
pub const OK: &str = "ok\n";

/// The longest request, with its headers.
const REQUEST_BYTES_MAX: u64 = 16 * 1024;

/// Prometheus' default for a scrape.
const SCRAPE_TIME_MAX: Duration = Duration::from_secs(10);

/// The pause between two connections, so that a flood takes little of the server's time.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

/// Serves up to `open_max` connections. `respond` returns the body, or the reason for a 503.
pub async fn serve<F: Future<Output = Result<String, String>> + Send + 'static>(
    listener: TcpListener,
    open_max: usize,
    respond: impl Fn(Probe) -> F + Clone + Send + 'static,
) {
    let handle =
        move |stream| tokio::time::timeout(SCRAPE_TIME_MAX, answer(stream, respond.clone()));
    tcp::serve(listener, open_max, Some(ACCEPT_PAUSE), handle).await;
}

async fn answer<F: Future<Output = Result<String, String>>>(
    mut stream: TcpStream,
    respond: impl FnOnce(Probe) -> F,
) -> io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    // To close with unread headers would reset the connection.
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let mut words = request.split([' ', '?']);
    let method = words.next();
    let path = words.next();
    let probe = match path.filter(|_| matches!(method, Some("GET" | "HEAD"))) {
        Some("/metrics") => Some(Probe::Metrics),
        Some("/livez") => Some(Probe::Live),
        Some("/readyz") => Some(Probe::Ready),
        _ => None,
    };
    let (status, body) = match probe {
        Some(probe) => match respond(probe).await {
            Ok(text) => ("200 OK", text),
            Err(reason) => ("503 Service Unavailable", reason + "\n"),
        },
        None => ("404 Not Found", "only GET /metrics, /livez and /readyz are served\n".to_owned()),
    };
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{}",
        body.len(),
        if method == Some("HEAD") { "" } else { &body },
    );
    stream.write_all(response.as_bytes()).await
}
