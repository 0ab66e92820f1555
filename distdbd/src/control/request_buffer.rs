//! Buffers a client's bytes until their lines or frames are complete.

use distdb_protocol::ops::frame;
use distdb_protocol::sizes::LINE_BYTES_MAX;

use crate::control::limits::memory_budget::LargeRequestPermit;
use crate::control::limits::user_share::PerUserLimits;

/// The size of a buffer for a large frame exceeds that of the frame by this much.
const FRAME_MARGIN_BYTES: usize = 1024;

/// A request line above this size is buffered only with a [`LargeRequestPermit`], which limits how
/// many clients can send large requests at once.
pub(super) const SHORT_LINE_BYTES: usize = 4 * 1024;

/// Bytes that were received but not handled yet.
#[derive(Default)]
pub(super) struct RequestBuffer {
    pub(super) bytes: Vec<u8>,
    /// How much of `bytes` was already searched for the end of a line or frame.
    pub(super) searched: usize,
    pub(super) permit: Option<LargeRequestPermit>,
    /// Whether `bytes` starts with a large binary frame that is still arriving, and has capacity
    /// for all of it. While this is true, `permit` is kept, even if few bytes have arrived so far.
    is_sized: bool,
}

impl RequestBuffer {
    /// Starts with `bytes`, of which there are at most [`SHORT_LINE_BYTES`].
    pub(super) fn with(bytes: Vec<u8>) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Removes the first `handled` bytes. The remaining bytes must hold no complete line or frame.
    pub(super) fn consume(&mut self, handled: usize) {
        self.bytes.drain(..handled);
        self.searched = self.bytes.len();
        self.is_sized &= handled == 0;
    }

    /// Grows the request buffer for the next read. For a large request, it first waits for a
    /// [`LargeRequestPermit`]. A later call releases that permit, once the request has been
    /// handled.
    pub(super) async fn make_space(&mut self, share: &PerUserLimits, is_relayed: bool) {
        let Self { bytes, permit, is_sized, .. } = self;
        let frame = frame::length(bytes).filter(|length| *length >= SHORT_LINE_BYTES);
        let is_begun = *is_sized && frame.is_some();
        if permit.is_some() && bytes.len() < SHORT_LINE_BYTES && !is_begun {
            *bytes = bytes.to_vec();
            *permit = None;
        }
        if let Some(length) = frame {
            if permit.is_none() {
                *permit = Some(LargeRequestPermit::take(share, is_relayed).await);
            }
            // Make space for this frame plus a small margin. A larger buffer could also take in
            // much of the next request. The connection would then have to keep its `permit`, which
            // other clients need for their large requests.
            *is_sized = true;
            return bytes.reserve_exact(length + FRAME_MARGIN_BYTES - bytes.len());
        }
        if bytes.len() < bytes.capacity() && bytes.capacity() >= SHORT_LINE_BYTES {
            return;
        }
        if permit.is_none() && bytes.len() >= SHORT_LINE_BYTES {
            *permit = Some(LargeRequestPermit::take(share, is_relayed).await);
        }
        let capacity = if permit.is_some() { 2 * bytes.len() } else { SHORT_LINE_BYTES };
        bytes.reserve_exact(capacity.min(LINE_BYTES_MAX + 1) - bytes.len());
    }
}

/// Returns the line or frame at the start of `bytes`; `None` if it is incomplete. The first
/// `searched` bytes are known to hold no newline. After an error, the connection must be closed.
pub(crate) fn first_message(bytes: &[u8], searched: usize) -> Result<Option<&[u8]>, &'static str> {
    if !frame::is_frame(bytes) {
        let end = memchr::memchr(b'\n', &bytes[searched..]).map(|at| searched + at);
        if end.unwrap_or(bytes.len()) > LINE_BYTES_MAX {
            return Err("line is longer than the limit of 4,194,304 bytes");
        }
        return Ok(end.map(|end| &bytes[..end]));
    }
    let Some(length) = frame::length(bytes) else { return Ok(None) };
    match bytes.get(length) {
        _ if length > LINE_BYTES_MAX => Err("frame is longer than the limit of 4,194,304 bytes"),
        Some(b'\n') => Ok(Some(&bytes[..length])),
        Some(_) => Err("frame does not end with a newline"),
        None => Ok(None),
    }
}
