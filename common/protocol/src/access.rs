//! Access control for the control socket.
//!
//! Rules can only grant permissions. They name a machine's local users and groups, so only the node
//! that owns the socket can evaluate them. Without any rule, every user may do everything.
//!
//! A rule may also name a role, which applies to the clients of agents. A role has only the
//! permissions that its rules grant. Rules for roles have no effect on local users.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::identity::{NAME_BYTES_MAX, NodeName};
use crate::sizes::{CONTENTS_BYTES_MAX, KEY_BYTES_MAX};

/// The maximum length of a user or group name in an access rule, in bytes.
pub const WHO_BYTES_MAX: usize = 128;

/// The maximum number of access rules. It is low enough that the list of all rules fits into one
/// JSON reply.
pub const RULES_MAX: usize = 1_024;

const _: () = assert!(RULES_MAX * 2 * (WHO_BYTES_MAX + KEY_BYTES_MAX + 64) < CONTENTS_BYTES_MAX);

/// The prefix that marks a name in an access rule as a role, as in `role:web`. It can't clash with
/// a Unix user name, because those contain no colon.
#[doc(hidden)]
pub const ROLE: &str = "role:";

/// Returns whether `text` is a valid subject of an access rule, such as a user name or `@group`.
pub fn is_who(text: &str) -> bool {
    let is_named = !text.trim_start_matches('@').trim().is_empty();
    is_named && text.len() <= WHO_BYTES_MAX && !text.contains(char::is_control)
}

/// A permission that an access rule grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Right {
    Read,
    Write,
    Lock,
    /// Includes all other permissions, for all keys.
    Admin,
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The user who made a change, as the text `UID USER@NODE`. One string is used instead of three
/// fields to save memory, because the history stores this value with every change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor(SmolStr);

impl Actor {
    /// The maximum size in bytes of the text `UID USER@NODE`, which records who made a change.
    pub const BYTES_MAX: usize = 12 + WHO_BYTES_MAX + NAME_BYTES_MAX;

    /// Creates the text `UID USER@NODE`, which records that this Unix user on `node` made a change.
    pub fn new(uid: u32, user: &str, node: &NodeName) -> Self {
        Self(format!("{uid} {user}@{node}").into())
    }

    /// Returns a copy of this `UID USER@NODE` text with `USER` replaced by `name`, for a change
    /// made on somebody else's behalf. A long `name` is truncated, and its whitespace becomes `_`.
    /// Returns `None` if the text is malformed.
    #[doc(hidden)]
    pub fn renamed(&self, name: &str) -> Option<Self> {
        let (uid, _, node) = self.parts()?;
        let name =
            name[..name.floor_char_boundary(WHO_BYTES_MAX)].replace(char::is_whitespace, "_");
        Some(Self(format!("{uid} {name}@{node}").into()))
    }

    /// Splits the text `UID USER@NODE` into uid, user name and node name. Returns `None` if the
    /// text is malformed.
    pub fn parts(&self) -> Option<(u32, &str, &str)> {
        let (uid, rest) = self.0.split_once(' ').filter(|_| self.bytes() <= Self::BYTES_MAX)?;
        let (user, node) = rest.rsplit_once('@')?;
        Some((uid.parse().ok()?, user, node))
    }

    /// Returns the user's name, or the uid if the user has no name. Unlike a uid, a name means the
    /// same on all machines.
    pub fn user(&self) -> &str {
        self.parts().map_or("", |(_, user, _)| user)
    }

    /// Returns the length in bytes of the text `UID USER@NODE`.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// The identity of a client, as reported by the kernel and the machine's user database.
#[derive(Debug, PartialEq, Eq)]
pub struct User {
    pub actor: Actor,
    /// Every name by which an access rule can refer to this user: the user name, the uid, and
    /// `@name` and `@gid` for each of the user's groups.
    pub names: Vec<String>,
    /// Whether this is root or the daemon's own user. Access rules don't restrict these two,
    /// because they could read the daemon's files anyway.
    pub is_privileged: bool,
}

impl User {
    /// Returns whether the client is identified by a role (`role:NAME`) instead of a Unix user.
    /// That is so if it connects through an agent, a daemon that relays requests to the cluster.
    #[doc(hidden)]
    pub fn is_role(&self) -> bool {
        self.names.first().is_some_and(|name| name.starts_with(ROLE))
    }
}

/// The rights of a user or group for the keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRule {
    /// Whom the access rule applies to: a user (name or uid), a group (`@name` or `@gid`), or the
    /// agents with a role (`role:NAME`).
    pub who: String,
    pub rights: Vec<Right>,
    /// The key prefix that the rule covers; empty for all keys.
    pub prefix: String,
}

/// A set of access rules, indexed by subject (user, group or role) and then by key prefix.
///
/// Invariant: no inner map or set is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules(BTreeMap<String, BTreeMap<String, BTreeSet<Right>>>);

impl Rules {
    /// Returns whether there are no rules, in which case every local user may do everything.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether any rule names a local user or group, rather than a role.
    #[doc(hidden)]
    pub fn has_local(&self) -> bool {
        // Checking the first and last name is enough. The map is sorted, so if both begin with
        // `role:`, so does every name between them.
        let ends = [self.0.first_key_value(), self.0.last_key_value()];
        ends.into_iter().flatten().any(|(who, _)| !who.starts_with(ROLE))
    }

    /// Returns a hash of the rules. Members with equal rules compute the same hash.
    #[doc(hidden)]
    pub fn digest(&self) -> u64 {
        let bytes = postcard::to_stdvec(&self.0).expect("maps of texts have no unsized part");
        xxhash_rust::xxh3::xxh3_64(&bytes)
    }

    /// The number of rules.
    pub fn len(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }

    /// Iterates over all rules, sorted by subject and then by prefix.
    pub fn rows(&self) -> impl Iterator<Item = AccessRule> {
        self.0.iter().flat_map(|(who, rules)| {
            rules.iter().map(|(prefix, rights)| AccessRule {
                who: who.clone(),
                rights: rights.iter().copied().collect(),
                prefix: prefix.clone(),
            })
        })
    }

    /// Grants `rights` to `who` for the keys that start with `prefix`.
    pub fn allow(&mut self, who: &str, rights: &[Right], prefix: &str) {
        for right in rights {
            let rules = self.0.entry(who.to_owned()).or_default();
            rules.entry(prefix.to_owned()).or_default().insert(*right);
        }
    }

    /// Revokes `rights` from the rule for `who` and `prefix`. `None` stands for all permissions or
    /// all prefixes, respectively.
    pub fn remove(&mut self, who: &str, rights: Option<&[Right]>, prefix: Option<&str>) {
        let Some(rules) = self.0.get_mut(who) else { return };
        rules.retain(|rule_prefix, held| {
            if prefix.is_none_or(|prefix| prefix == rule_prefix) {
                held.retain(|right| rights.is_some_and(|rights| !rights.contains(right)));
            }
            !held.is_empty()
        });
        self.0.retain(|_, rules| !rules.is_empty());
    }

    /// Iterates over the rules that grant `right` to `user`, as pairs of subject and key prefix.
    pub fn giving<'a>(
        &'a self,
        user: &'a User,
        right: Right,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let own = user.names.iter().filter_map(|name| self.0.get_key_value(name));
        own.flat_map(move |(who, rules)| {
            let giving = rules.iter().filter(move |(_, rights)| {
                rights.contains(&right) || rights.contains(&Right::Admin)
            });
            giving.map(|(prefix, _)| (who.as_str(), prefix.as_str()))
        })
    }

    /// Returns whether `user` is subject to access checks. Root, the daemon's own user and users
    /// with the `admin` permission are exempt. So are all local users, as long as no rule names a
    /// local user or group.
    pub fn limit(&self, user: &User) -> bool {
        !user.is_privileged
            && (self.has_local() || user.is_role())
            && self.giving(user, Right::Admin).next().is_none()
    }

    /// Returns whether a rule grants `right` to `user` for `keys`, which is a key or a key prefix.
    pub fn give(&self, user: &User, right: Right, keys: &str) -> bool {
        self.giving(user, right).any(|(_, prefix)| keys.starts_with(prefix))
    }

    /// Returns a filter for the keys under `prefix` that `user` may read, or `None` if the user may
    /// read none of them. This ignores exemptions such as root's, so call it only if `limit`
    /// returns `true` for the user.
    pub fn visible(&self, user: &User, prefix: &str) -> Option<Visible> {
        if self.give(user, Right::Read, prefix) {
            return Some(Visible::default());
        }
        let below =
            self.giving(user, Right::Read).filter(|(_, granted)| granted.starts_with(prefix));
        let below: Vec<String> = below.map(|(_, granted)| granted.to_owned()).collect();
        (!below.is_empty()).then(|| Visible(Some(Arc::new(below))))
    }
}

/// A filter for the keys that a user may read: a list of allowed key prefixes. The default value
/// allows all keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Visible(Option<Arc<Vec<String>>>);

impl Visible {
    /// Returns the first key prefix, in sort order, that the user may read. Returns `None` if this
    /// filter allows all keys.
    pub fn first(&self) -> Option<&String> {
        self.0.as_ref()?.iter().min()
    }

    /// Returns whether the user may read `key` or any later key. If not, a scan in key order can
    /// stop at `key`.
    pub fn reaches(&self, key: &str) -> bool {
        self.shows(key) || self.0.iter().any(|all| all.iter().any(|prefix| key < prefix.as_str()))
    }

    /// Returns whether the user may read `key`.
    pub fn shows(&self, key: &str) -> bool {
        self.0.as_ref().is_none_or(|all| all.iter().any(|prefix| key.starts_with(prefix)))
    }
}
