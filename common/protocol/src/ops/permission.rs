//! The permissions that a whole command needs, and the hint that grants those which a user lacks.
//!
//! A command of several requests sends all its [`Permission`]s with the first one, in the field
//! `needs`. The node checks them for that connection, whose groups may differ from those of a
//! login. So the command fails before it has begun any work, and one hint names all that it lacks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::access::{ROLE, RULES_MAX, Right, ends_in_name, split_agent_user};
use crate::key::{Key, check_prefix};
use crate::ops::codec::{JsonField, JsonFieldReader, JsonObjectWriter, key_failure};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::Selection;
use crate::ops::span::Span;
use crate::shell;

/// The most permissions in one request. A cluster has no more rules than this.
pub const NEEDS_MAX: usize = RULES_MAX;

/// A hint stops naming prefixes at this size, so that a refusal stays a small reply.
const HINT_BYTES_MAX: usize = 64 * 1_024;

/// The words by which a message says that a rule is missing.
const LACKS: &str = " lacks the right ";

/// Rights that a command needs for a key, or for all keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Permission {
    pub rights: BTreeSet<Right>,
    /// A key or a lock. Unless it ends in a letter or digit, it is a prefix, as in a rule.
    pub key: String,
    /// The folder that a hint names instead of `key`, so that the rule suffices for the command's
    /// other keys, and on other machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
}

impl Permission {
    /// Creates the need of `rights` for `key`.
    pub fn new(rights: impl IntoIterator<Item = Right>, key: impl Into<String>) -> Self {
        Self { rights: rights.into_iter().collect(), key: key.into(), folder: None }
    }

    /// Creates the need to read `key`.
    pub fn to_read(key: impl Into<String>) -> Self {
        Self::new([Right::Read], key)
    }

    /// Creates the need to read and to write `key`.
    pub fn to_change(key: impl Into<String>) -> Self {
        Self::new([Right::Read, Right::Write], key)
    }

    /// Makes a hint name `folder`, which must cover the key.
    #[must_use]
    pub fn in_folder(self, folder: impl Into<String>) -> Self {
        Self { folder: Some(folder.into()), ..self }
    }

    /// Returns the prefix of the rule that a hint suggests.
    pub fn rule_prefix(&self) -> &str {
        self.folder.as_deref().unwrap_or(&self.key)
    }
}

impl JsonField for Vec<Permission> {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let Some(needs) = from.read_long::<Self>(name, "")? else { return Ok(None) };
        if needs.len() > NEEDS_MAX {
            let message = format!("field `{name}`: the limit is {NEEDS_MAX} permissions");
            return Err(Failure::new(ErrorCode::TooLarge, message));
        }
        for prefix in needs.iter().flat_map(|need| [&*need.key, need.rule_prefix()]) {
            check_prefix(prefix)
                .map_err(|error| key_failure(from.invalid(name, &error.to_string()), error))?;
        }
        Ok(Some(needs))
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        to.json(name, "", self);
    }
}

/// Returns the prefix of the narrowest rule that covers `key`: the key itself, or the folder of a
/// binary key. Returns `None` if only a rule for all keys would.
pub fn rule_for_key(key: &Key) -> Option<String> {
    if key.is_binary() { folder_around(key.as_str()) } else { Some(key.as_str().to_owned()) }
}

/// Returns the prefix of the rule to suggest for `span`: `shop/` for the prefix `shop`, and the
/// folder that holds a range. It is empty only if `span` is all keys. Returns `None` for a range
/// that only a rule for all keys would cover.
pub fn rule_for_span(span: &Span) -> Option<String> {
    let prefix = match span.cover() {
        Selection::Key(key) => return rule_for_key(&key),
        Selection::Prefix(prefix) => prefix,
    };
    let is_prefix = span.with_binary() == Span::prefix(&prefix).with_binary();
    match (is_prefix, ends_in_name(&prefix)) {
        (true, true) => Some(prefix + "/"),
        (true, false) => Some(prefix),
        (false, true) => folder_around(&prefix),
        (false, false) => Some(prefix).filter(|prefix| !prefix.is_empty()),
    }
}

fn folder_around(key: &str) -> Option<String> {
    key.rfind('/').map(|slash| key[..=slash].to_owned())
}

/// Returns the `denied` failure of `who`, as a rule names it, who lacks the permission that `what`
/// describes.
pub(super) fn refusal(who: Option<&str>, what: &str) -> Failure {
    let subject = match who.map(|who| split_agent_user(who).map_or(who, |(role, _)| role)) {
        Some(role) if role.starts_with(ROLE) => format!("this agent's {role}"),
        Some(user) => format!("user {user}"),
        None => "this user".to_owned(),
    };
    Failure::new(ErrorCode::Denied, format!("{subject}{LACKS}{what}"))
}

/// Returns whether the `message` of a `denied` failure is about a missing rule, and not, for
/// example, about the socket or another user's lease.
pub fn is_about_rule(message: &str) -> bool {
    message.contains(LACKS)
}

/// Returns the hint that grants `who` each of the `missing` rights for its prefix, with one command
/// on each line. Returns `None` if there is nothing to grant.
pub(super) fn grant_hint(who: &str, missing: Vec<(Right, String)>) -> Option<String> {
    let mut commands: BTreeMap<(Vec<Right>, bool), Vec<String>> = BTreeMap::new();
    let mut bytes = 0;
    for (prefix, rights) in rights_by_prefix(missing) {
        bytes += prefix.len() + 1;
        if bytes > HINT_BYTES_MAX {
            break;
        }
        // `access allow` refuses such a prefix as a mistaken pattern.
        if !prefix.ends_with('*') {
            commands.entry((rights, prefix.is_empty())).or_default().push(prefix);
        }
    }
    let lines = commands.iter().map(|((rights, _), prefixes)| command(who, rights, prefixes));
    let lines = Vec::from_iter(lines).join("\n");
    (!lines.is_empty()).then(|| format!("an administrator can grant it with {lines}"))
}

/// Groups the `missing` rights by prefix, without those that a shorter prefix has too.
fn rights_by_prefix(mut missing: Vec<(Right, String)>) -> BTreeMap<String, Vec<Right>> {
    missing.sort();
    missing.dedup_by(|(right, prefix), (kept_right, kept)| {
        let covers = |rest: &str| rest.is_empty() || rest.starts_with('/') || !ends_in_name(kept);
        right == kept_right && prefix.strip_prefix(kept.as_str()).is_some_and(covers)
    });
    let mut rights: BTreeMap<String, Vec<Right>> = BTreeMap::new();
    for (right, prefix) in missing {
        rights.entry(prefix).or_default().push(right);
    }
    rights
}

fn command(who: &str, rights: &[Right], prefixes: &[String]) -> String {
    let rights = Vec::from_iter(rights.iter().map(Right::to_string)).join(",");
    let mut line = format!("distdbctl access allow {} {rights}", shell::quoted(who));
    if prefixes.iter().any(|prefix| prefix.starts_with('-')) {
        line += " --";
    }
    for prefix in prefixes.iter().filter(|prefix| !prefix.is_empty()) {
        line += " ";
        line += &shell::quoted(prefix);
    }
    line
}
