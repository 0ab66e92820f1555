//! What a node has left out of an answer about a prefix or a range.

use serde::{Deserialize, Serialize};

use crate::access::{Right, ends_in_name};
use crate::ops::failure::Failure;
use crate::ops::keys::Selection;
use crate::ops::permission::{grant_hint, refusal, rule_for_span};
use crate::ops::span::Span;

/// The kinds of key that an answer leaves out of the requested prefix or range.
///
/// It follows from the access rules, the modes, and the keys that the user may read. So it never
/// reveals whether a forbidden key exists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Omitted {
    /// True if the user may read only a part of the range, even if the rest has no keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forbidden: bool,
    /// With `forbidden`: the user or role that lacks the permission, as an access rule names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub who: Option<String>,
    /// The number of binary keys that the user may read, but that a range with text bounds skips.
    /// For a past revision, it may be too high if thousands of them have changed since.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub binary: u64,
    /// True if the operation sees only raft mode, and a part of the range is in another mode, even
    /// if that part has no keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_modes: bool,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Omitted {
    /// Adds what another page of the same list has left out. A later page covers only the rest of
    /// the range, so the counts of binary keys are not summed.
    #[doc(hidden)]
    pub fn add_page(&mut self, page: &Self) {
        self.forbidden |= page.forbidden;
        self.who = self.who.take().or_else(|| page.who.clone());
        self.binary = self.binary.max(page.binary);
        self.other_modes |= page.other_modes;
    }

    /// Fails with `denied` if the user may read only a part of `span`, the requested keys.
    #[doc(hidden)]
    pub fn refuse_forbidden(&self, span: &Span) -> Result<(), Failure> {
        if !self.forbidden {
            return Ok(());
        }
        let prefix = match span.cover() {
            Selection::Prefix(prefix) => prefix,
            Selection::Key(key) => key.to_string(),
        };
        let is_prefix = span.with_binary() == Span::prefix(&prefix).with_binary();
        let keys = if is_prefix { format!("prefix {prefix:?}") } else { "range".to_owned() };
        let what = format!("read for the whole {keys}, so the result would be incomplete");
        let hint = if is_prefix && ends_in_name(&prefix) {
            Some(format!("if only its folder is meant, ask for \"{prefix}/\""))
        } else {
            let rule = self.who.as_ref().zip(rule_for_span(span));
            rule.and_then(|(who, prefix)| grant_hint(who, vec![(Right::Read, prefix)]))
        };
        Err(Failure { hint: hint.map(Into::into), ..refusal(self.who.as_deref(), &what) })
    }
}
