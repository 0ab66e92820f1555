//! A minimal HTTP server for `/metrics`, `/livez` and `/readyz`, with one request per connection.
//! It uses no HTTP library, because one would add more code than all of the daemon's other
//! dependencies.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::tcp;

/// The path that an HTTP request names: `/metrics`, `/livez` or `/readyz`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    Metrics,
    Live,
    Ready,
}

/// The response body of a successful health check.
pub const OK: &str = "ok\n";

/// The most bytes that are read of one HTTP request, including its headers.
const REQUEST_BYTES_MAX: u64 = 16 * 1024;

/// How long an HTTP connection for metrics or health checks may last. This is Prometheus' default
/// scrape timeout.
const SCRAPE_TIME_MAX: Duration = Duration::from_secs(10);

/// The pause after accepting a connection, so that a flood of connections takes little of the
/// server's time.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

/// Serves probes forever, on up to `open_max` connections at a time. `respond` returns the response
/// body, or the reason for a 503.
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
    // Read all headers, because closing a socket with unread input would reset the connection.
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
