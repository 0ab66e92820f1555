//! Checks of requests for keys that are changing their mode.

use crate::modes::{Mode, ModeTable, Rule};
use crate::ops::failure::{ErrorCode, Failure};

impl ModeTable {
    /// Refuses a read of `key` while the key is being switched to raft mode, where reads must not
    /// be stale. Other nodes may finish the switch before this one and accept writes, which this
    /// node's copy of the key would lack.
    ///
    /// # Errors
    ///
    /// `not_ready` if the key is changing to raft mode.
    pub fn check_read(&self, key: &str) -> Result<(), Failure> {
        match self.open_change() {
            Some(change) if change.rule == Rule::Raft => self.check_open(key),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that `key` can be written, which is not the case while its mode is changing.
    ///
    /// # Errors
    ///
    /// `not_ready` if the key's mode is changing.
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
