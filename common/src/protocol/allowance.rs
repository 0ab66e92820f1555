//! Limits what a node adds to its log on its own, so that no batch needs more disk space than
//! there is.
//!
//! Space for an input is reserved before the node accepts it; otherwise the node learns that the
//! disk is full. But a small input may cause large writes, at once or later: a prefix is deleted, a
//! write arrives that others have waited for, or a leader is elected. Such work is done in pieces,
//! and each piece asks here for space. A piece that does not fit waits for the next batch, and its
//! space is reserved before that batch is saved.

use crate::protocol::{Effects, Protocol};

/// How many bytes the node may still add on its own in this batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchLogSpaceBudget {
    left: usize,
    /// The longest piece that had to wait, in bytes.
    pub(crate) lacked: usize,
}

impl BatchLogSpaceBudget {
    pub(crate) fn of(left: u64) -> Self {
        Self { left: usize::try_from(left).unwrap_or(usize::MAX), lacked: 0 }
    }
}

/// No limit, for drivers without a disk.
impl Default for BatchLogSpaceBudget {
    fn default() -> Self {
        Self::of(u64::MAX)
    }
}

impl<P: Protocol> Effects<P> {
    /// Whether a piece of so many bytes may be added to the log. If not, ask again in the next
    /// batch.
    pub fn may_add(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.allowance.left;
        if fits {
            self.allowance.left -= bytes;
        } else {
            self.allowance.lacked = self.allowance.lacked.max(bytes);
        }
        fits
    }

    /// How many bytes may still be added.
    pub fn bytes_left(&self) -> usize {
        self.allowance.left
    }

    /// The released name of [`Self::bytes_left`].
    #[doc(hidden)]
    pub fn room(&self) -> usize {
        self.bytes_left()
    }

    /// Whether a piece has to wait for the next batch.
    pub fn lacks_space(&self) -> bool {
        self.allowance.lacked > 0
    }

    /// The released name of [`Self::lacks_space`].
    #[doc(hidden)]
    pub fn lacks_room(&self) -> bool {
        self.lacks_space()
    }
}
