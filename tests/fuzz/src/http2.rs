//! Fuzzes the gateway's repair of HTTP/2.

#[path = "../../../distdbd/gateway/src/server/http2_repair.rs"]
mod http2_repair;

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, ReadBuf};

use crate::http2::http2_repair::Http2RepairStream;

/// The first byte chooses the size of the reads. The others are what a client sends.
pub fn run(bytes: &[u8]) {
    let Some((size, sent)) = bytes.split_first() else { return };
    let whole = repaired(sent, 16 * 1024);
    assert_eq!(repaired(sent, usize::from(*size) + 1), whole, "packets make no difference");
    assert_eq!(repaired(&whole.0, 16 * 1024), (whole.0.clone(), true), "one repair is enough");
}

/// The output, and whether it has ended without an error.
fn repaired(sent: &[u8], size: usize) -> (Vec<u8>, bool) {
    let mut client = Http2RepairStream::new(sent);
    let mut all = Vec::new();
    let mut space = vec![0; size];
    let mut context = Context::from_waker(Waker::noop());
    loop {
        let mut buffer = ReadBuf::new(&mut space);
        let Poll::Ready(outcome) = Pin::new(&mut client).poll_read(&mut context, &mut buffer)
        else {
            panic!("it waits only for the client");
        };
        if buffer.filled().is_empty() {
            return (all, outcome.is_ok());
        }
        all.extend(buffer.filled());
    }
}
