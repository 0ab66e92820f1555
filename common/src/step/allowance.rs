//! Limits what a node adds to its log on its own, so that no batch needs more disk space than
//! there is.
//!
//! The node reserves disk space for an input before it accepts the input, and so learns in time
//! that the disk is full. But a small input may cause large writes, at once or later: a prefix is
//! deleted, a write arrives that others have waited for, or a leader is elected. Such work is done
//! in pieces, and each piece asks [`Effects::may_add`] for space. A piece that does not fit waits
//! for the next batch, and its space is reserved before that batch is saved.

use crate::step::{Effects, Protocol};

/// Limits how many more bytes the node may add to its write-ahead log while it handles one batch of
/// inputs, so that it does not overfill the disk.
///
/// Only follow-up writes count, such as the many deletions that one request to delete a prefix
/// causes. Space for the inputs themselves is reserved separately.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchLogSpaceBudget {
    left: usize,
    /// The size in bytes of the largest write that was refused for exceeding this budget; 0 if none
    /// was.
    pub(crate) lacked: usize,
}

impl BatchLogSpaceBudget {
    pub(crate) fn of(left: u64) -> Self {
        Self { left: usize::try_from(left).unwrap_or(usize::MAX), lacked: 0 }
    }
}

/// The default budget is unlimited, which suits a node that runs without a real disk.
impl Default for BatchLogSpaceBudget {
    fn default() -> Self {
        Self::of(u64::MAX)
    }
}

impl<P: Protocol> Effects<P> {
    /// Takes `bytes` from this batch's budget of log space. Returns false if they don't fit: the
    /// caller must then leave its write out, and try again in the next batch.
    pub fn may_add(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.allowance.left;
        if fits {
            self.allowance.left -= bytes;
        } else {
            self.allowance.lacked = self.allowance.lacked.max(bytes);
        }
        fits
    }

    /// Returns how many bytes of this batch's budget of log space are left.
    pub fn bytes_left(&self) -> usize {
        self.allowance.left
    }

    /// Whether a write has to wait for the next batch, because [`Self::may_add`] has refused it.
    pub fn lacks_space(&self) -> bool {
        self.allowance.lacked > 0
    }
}
