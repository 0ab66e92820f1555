//! Commands about modes.

use distdb_protocol::modes::{MODES_MAX, Mode, Rule};
use distdb_protocol::ops::span::Span;

use crate::kv::outcome::{Outcome, Refused};
use crate::kv::state::{EntryApplyContext, State};

impl State {
    /// Checks that `key` is in raft mode. Its mode may have changed since the request was made.
    ///
    /// # Errors
    ///
    /// Returns [`Refused::OtherMode`] with the key's current mode.
    pub fn check_raft(&self, key: &str) -> Result<(), Refused> {
        match self.modes.mode_of(key) {
            Mode::Raft => Ok(()),
            other @ (Mode::Broadcast | Mode::Causal) => Err(Refused::OtherMode(other)),
        }
    }

    pub(super) fn set_mode(
        &mut self,
        prefix: &str,
        rule: Rule,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        self.check_mode(prefix, rule)?;
        if !self.modes.needs_consent(prefix, rule) {
            self.modes.set(prefix.to_owned(), rule);
            self.revision += 1; // The change gets a revision, so that sessions can refer to it.
            return Ok(Outcome::ModeSet);
        }
        if self.modes.open_change().is_some() {
            return Err(Refused::OtherChange);
        }
        self.modes.begin(step.index, prefix.to_owned(), rule);
        Ok(Outcome::ModeAwaited { change: step.index })
    }

    /// Checks whether `prefix` may be given the replication mode in `rule`. Existing keys must
    /// never change their mode. This method sees only the replicated (raft-mode) keys; each member
    /// checks its causal and broadcast keys separately.
    ///
    /// # Errors
    ///
    /// Fails if too many prefixes would have their own mode, or if an existing key would leave raft
    /// mode.
    pub fn check_mode(&self, prefix: &str, rule: Rule) -> Result<(), Refused> {
        let mut after = self.modes.clone();
        after.set(prefix.to_owned(), rule);
        if after.len() > MODES_MAX {
            return Err(Refused::TooManyModes);
        }
        let moves = !Rule::Raft.may_become(rule) && self.has_keys_of_row(prefix);
        if moves { Err(Refused::HasKeys) } else { Ok(()) }
    }

    /// Whether any existing raft-mode key would be affected by setting the replication mode of
    /// `prefix`. The longest configured prefix decides a key's mode: if `a/b/` has its own setting,
    /// its keys don't count for `a/`.
    fn has_keys_of_row(&self, prefix: &str) -> bool {
        let count = |prefix: &str| self.count(&Span::bytes(prefix.as_bytes(), None, None), None);
        let is_longer = |row: &&String| row.starts_with(prefix) && *row != prefix;
        let mut longer: Vec<_> = self.modes.rows().keys().filter(is_longer).collect();
        longer.dedup_by(|inner, outer| inner.starts_with(outer.as_str()));
        count(prefix) > longer.iter().map(|row| count(row)).sum()
    }
}
