//! Parses ranges, nesting and kept values, which need the general operation `transact`:
//!
//! ```text
//! bounds     = "--start" KEY [ "--end" KEY ] | "--end" KEY
//! operand    = ... | NAME "(" ( bounds | "--prefix" PREFIX ) ")"
//! op         = ... | "list" bounds | "delete" ( bounds | "--prefix" PREFIX | "--all" )
//!              [ "--previous" ]
//!            | "put" KEY VALUE "--keep-lease" | "touch" KEY [ "--lease" ID | "--keep-lease" ]
//!            | "if" condition { "&&" condition } "then" ops [ "else" ops ] "end"
//! ```
//!
//! For compatibility, `put KEY --keep-value` stores the word `--keep-value`. Keeping a value
//! therefore has its own verb, `touch`.

use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Assign, DEPTH_MAX, Step};

use super::{TxnDiagnostic, TxnDialect, TxnParser, TxnWord};

impl TxnParser<'_> {
    /// Parses the next operation if it is `touch` or a nested `if`. For any other operation,
    /// consumes nothing and returns `None`. Either way, it records in `is_verb_uppercase` whether
    /// the operation's name has upper-case letters.
    pub(super) fn general_op(&mut self) -> Result<Option<Step>, TxnDiagnostic> {
        let (verb, _) = self.words.look_ahead();
        self.is_verb_uppercase = verb.contains(char::is_uppercase);
        if self.words.take("touch") {
            let mut put = Assign::new(self.key()?);
            put.keep_value = true;
            return self.put_flags(put).map(|put| Some(Step::Put(put)));
        }
        if !self.words.is_at(&["if"]) {
            return Ok(None);
        }
        self.depth += 1;
        if self.depth == DEPTH_MAX {
            let what = format!("a transaction is limited to {DEPTH_MAX} levels");
            return Err(self.words.diagnostic_at(self.words.next(), what));
        }
        let outer = std::mem::take(&mut self.transaction);
        self.branches()?;
        self.require("end")?;
        self.depth -= 1;
        Ok(Some(Step::Transact(std::mem::replace(&mut self.transaction, outer))))
    }

    pub(super) fn range_operand(&mut self) -> Result<Option<Span>, TxnDiagnostic> {
        match self.flag("--prefix")? {
            Some(prefix) => Ok(Some(Span::prefix(&prefix))),
            None => self.bounds(),
        }
    }

    pub(super) fn bounds(&mut self) -> Result<Option<Span>, TxnDiagnostic> {
        let start = self.flag("--start")?;
        let end = self.flag("--end")?;
        let is_range = start.is_some() || end.is_some();
        self.has_bounds |= is_range;
        Ok(is_range.then(|| Span::Range { start: start.unwrap_or_default(), end }))
    }

    /// Parses the flag `name`, such as `--start`, if it comes next, and returns its value. If no
    /// value follows, returns `None` and leaves the flag to be read as a key name.
    fn flag(&mut self, name: &str) -> Result<Option<String>, TxnDiagnostic> {
        let (_, after) = self.words.look_ahead();
        if matches!(after, None | Some(';' | ')')) || !self.words.take(name) {
            return Ok(None);
        }
        self.words.take("=");
        let word = self.argument("a key")?;
        // Refuse an unquoted keyword as the flag's value. If a script's variable is empty, `delete
        // --start $KEY end` would otherwise delete all keys from `end` on.
        if ["if", "then", "else", "end"]
            .iter()
            .any(|keyword| word.typed.eq_ignore_ascii_case(keyword))
        {
            let what = format!("{name} needs a value; if it is {}, put it in quotes", word.typed);
            return Err(self.words.diagnostic_at(word.start, what));
        }
        self.bound_of(&word).map(Some)
    }

    /// Parses the rest of a key range that starts at `first`, in etcdctl's syntax: an end key, or
    /// `--from-key` for no end. Returns `None` if no range is given in that way.
    pub(super) fn etcd_range(
        &mut self,
        first: &TxnWord<'_>,
    ) -> Result<Option<Span>, TxnDiagnostic> {
        if self.words.dialect() != TxnDialect::EtcdOperation || self.words.is_at_end() {
            return Ok(None);
        }
        let end = if self.words.take("--from-key") {
            None
        } else if self.words.look_ahead().0.starts_with('-') {
            return Ok(None);
        } else {
            let word = self.argument("a key")?;
            Some(self.bound_of(&word)?)
        };
        self.has_bounds = true;
        Ok(Some(Span::Range { start: self.bound_of(first)?, end }))
    }

    /// Converts `word` to the start or end of a key range. The word must be a valid key, so
    /// `key_of` refuses an empty one. That keeps an empty shell variable from selecting all keys.
    fn bound_of(&self, word: &TxnWord<'_>) -> Result<String, TxnDiagnostic> {
        self.key_of(word).map(|key| key.to_string())
    }
}
