//! Buffers a client's bytes until their lines are complete.

use common::sizes::LINE_BYTES_MAX;

use crate::control::budget::LongLine;
use crate::control::share::Share;

/// The size of the first read. Each connection has such a buffer, idle or not.
const FIRST_BYTES: usize = 1024;

/// A longer line needs one of the permits for long lines.
const SHORT_LINE_BYTES: usize = 4 * 1024;

/// Bytes that were received but not handled yet.
#[derive(Default)]
pub(super) struct Incoming {
    pub(super) bytes: Vec<u8>,
    /// There is no newline before this position.
    pub(super) searched: usize,
    pub(super) permit: Option<LongLine>,
}

impl Incoming {
    /// Makes space for the next read. Waits for a permit if the line is long, and frees it after
    /// the line.
    pub(super) async fn make_space(&mut self, share: &Share) {
        let Self { bytes, permit, .. } = self;
        if permit.is_some() && bytes.len() < SHORT_LINE_BYTES {
            *bytes = bytes.to_vec();
            *permit = None;
        }
        if bytes.len() < bytes.capacity() {
            return;
        }
        if permit.is_none() && bytes.len() >= SHORT_LINE_BYTES {
            *permit = Some(LongLine::take(share).await);
        }
        let more = bytes.len().max(FIRST_BYTES).min(LINE_BYTES_MAX + 1 - bytes.len());
        bytes.reserve_exact(more);
    }
}
