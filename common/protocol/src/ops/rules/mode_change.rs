//! Checks of requests for keys that are changing their mode.

use crate::modes::{Mode, ModeTable, Rule};
use crate::ops::failure::{ErrorCode, Failure};

impl ModeTable {
    /// Checks that a key can be read. After all members have agreed, others may already write; this
    /// node learns of that when the change ends.
    ///
    /// # Errors
    ///
    /// The key may already be in raft mode, where reads are never stale.
    pub fn check_read(&self, key: &str) -> Result<(), Failure> {
        match self.open_change() {
            Some(change) if change.rule == Rule::Raft => self.check_open(key),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that a key can be written: it can't while its mode changes.
    ///
    /// # Errors
    ///
    /// The mode is changing.
    pub fn check_open(&self, key: &str) -> Result<(), Failure> {
        let Some(change) = self.open_change() else { return Ok(()) };
        if !key.starts_with(&change.prefix) || self.mode_of(key) == Mode::Raft {
            return Ok(());
        }
        let message = format!("keys with the prefix {:?} are changing mode", change.prefix);
        let hint = "try again; this takes seconds if a majority of the voters is up";
        Err(Failure::new(ErrorCode::NotReady, message).with_hint(hint).retry_after_ms(100))
    }
}
