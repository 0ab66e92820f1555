//! Access control for the control socket.
//!
//! Rules can only grant permissions. They name a machine's local users and groups, so only the node
//! that owns the socket can evaluate them. Without any rule, every user may do everything.
//!
//! A rule may also name the role of agents. A role has only what its rules grant, and these mean
//! nothing for local users.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::identity::{NAME_BYTES_MAX, NodeName};
use crate::sizes::{CONTENTS_BYTES_MAX, KEY_BYTES_MAX};

/// The longest name of a user or a group.
pub const WHO_BYTES_MAX: usize = 128;

/// The most rules. All of them fit into one answer, escaped.
pub const RULES_MAX: usize = 1_024;

const _: () = assert!(RULES_MAX * 2 * (WHO_BYTES_MAX + KEY_BYTES_MAX + 64) < CONTENTS_BYTES_MAX);

/// What a rule has before the name of a role. No Unix user has a colon.
#[doc(hidden)]
pub const ROLE: &str = "role:";

/// Whether it can name a user, or with `@` a group.
pub fn is_who(text: &str) -> bool {
    let is_named = !text.trim_start_matches('@').trim().is_empty();
    is_named && text.len() <= WHO_BYTES_MAX && !text.contains(char::is_control)
}

/// What a rule allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Right {
    Read,
    Write,
    Lock,
    /// Includes the others, for all keys.
    Admin,
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Who made a change: `UID USER@NODE`. It is one text, since each change in history has one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor(SmolStr);

impl Actor {
    /// The most bytes that one takes.
    pub const BYTES_MAX: usize = 12 + WHO_BYTES_MAX + NAME_BYTES_MAX;

    /// A user of this node.
    pub fn new(uid: u32, user: &str, node: &NodeName) -> Self {
        Self(format!("{uid} {user}@{node}").into())
    }

    /// An actor with this uid and node, acting for somebody else. The name is made to fit into one
    /// word.
    #[doc(hidden)]
    pub fn renamed(&self, name: &str) -> Option<Self> {
        let (uid, _, node) = self.parts()?;
        let name =
            name[..name.floor_char_boundary(WHO_BYTES_MAX)].replace(char::is_whitespace, "_");
        Some(Self(format!("{uid} {name}@{node}").into()))
    }

    /// Uid, user and node.
    pub fn parts(&self) -> Option<(u32, &str, &str)> {
        let (uid, rest) = self.0.split_once(' ').filter(|_| self.bytes() <= Self::BYTES_MAX)?;
        let (user, node) = rest.rsplit_once('@')?;
        Some((uid.parse().ok()?, user, node))
    }

    /// The user's name, or uid if there is none. Unlike a uid, it means the same on all machines.
    pub fn user(&self) -> &str {
        self.parts().map_or("", |(_, user, _)| user)
    }

    /// The actor's size in bytes.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// A client, as the kernel and the machine's user database know it.
#[derive(Debug, PartialEq, Eq)]
pub struct User {
    pub actor: Actor,
    /// All that a rule may call it: its name, its uid, and `@name` and `@gid` of each group.
    pub names: Vec<String>,
    /// Root, or the daemon's own user. They could read its files anyway.
    pub is_privileged: bool,
}

impl User {
    /// Whether it is a client of an agent.
    #[doc(hidden)]
    pub fn is_role(&self) -> bool {
        self.names.first().is_some_and(|name| name.starts_with(ROLE))
    }
}

/// The rights of a user or group for the keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRule {
    /// A user's name or uid, `@` and a group's name or gid, or `role:` and a role of agents.
    pub who: String,
    pub rights: Vec<Right>,
    /// Empty for all keys.
    pub prefix: String,
}

/// All rules: by whom they are for, then by prefix. Invariant: no inner map or set is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules(BTreeMap<String, BTreeMap<String, BTreeSet<Right>>>);

impl Rules {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any is for local users or groups.
    #[doc(hidden)]
    pub fn has_local(&self) -> bool {
        // Those for roles are adjacent.
        let ends = [self.0.first_key_value(), self.0.last_key_value()];
        ends.into_iter().flatten().any(|(who, _)| !who.starts_with(ROLE))
    }

    /// Equal for equal rules, on all members.
    #[doc(hidden)]
    pub fn digest(&self) -> u64 {
        let bytes = postcard::to_stdvec(&self.0).expect("maps of texts have no unsized part");
        xxhash_rust::xxh3::xxh3_64(&bytes)
    }

    /// The number of rules.
    pub fn len(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }

    /// All of them, in order.
    pub fn rows(&self) -> impl Iterator<Item = AccessRule> {
        self.0.iter().flat_map(|(who, rules)| {
            rules.iter().map(|(prefix, rights)| AccessRule {
                who: who.clone(),
                rights: rights.iter().copied().collect(),
                prefix: prefix.clone(),
            })
        })
    }

    /// Adds rights.
    pub fn allow(&mut self, who: &str, rights: &[Right], prefix: &str) {
        for right in rights {
            let rules = self.0.entry(who.to_owned()).or_default();
            rules.entry(prefix.to_owned()).or_default().insert(*right);
        }
    }

    /// Takes rights out of the rules for `who`. `None` stands for all.
    pub fn remove(&mut self, who: &str, rights: Option<&[Right]>, prefix: Option<&str>) {
        let Some(rules) = self.0.get_mut(who) else { return };
        rules.retain(|its, held| {
            if prefix.is_none_or(|prefix| prefix == its) {
                held.retain(|right| rights.is_some_and(|rights| !rights.contains(right)));
            }
            !held.is_empty()
        });
        self.0.retain(|_, rules| !rules.is_empty());
    }

    /// The rules that give a user this right: whom each is for, and its prefix.
    pub fn giving<'a>(
        &'a self,
        user: &'a User,
        right: Right,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let own = user.names.iter().filter_map(|name| self.0.get_key_value(name));
        own.flat_map(move |(who, rules)| {
            let giving = rules
                .iter()
                .filter(move |(_, it)| it.contains(&right) || it.contains(&Right::Admin));
            giving.map(|(prefix, _)| (who.as_str(), prefix.as_str()))
        })
    }

    /// Whether there is anything that this user may not do.
    pub fn limit(&self, user: &User) -> bool {
        !user.is_privileged
            && (self.has_local() || user.is_role())
            && self.giving(user, Right::Admin).next().is_none()
    }

    /// Whether a rule gives a user this right for a key, or for all keys with a prefix.
    pub fn give(&self, user: &User, right: Right, keys: &str) -> bool {
        self.giving(user, right).any(|(_, prefix)| keys.starts_with(prefix))
    }

    /// The keys with a prefix that a limited user may read; `None` if there can't be any.
    pub fn visible(&self, user: &User, prefix: &str) -> Option<Visible> {
        if self.give(user, Right::Read, prefix) {
            return Some(Visible::default());
        }
        let below = self.giving(user, Right::Read).filter(|(_, its)| its.starts_with(prefix));
        let below: Vec<String> = below.map(|(_, its)| its.to_owned()).collect();
        (!below.is_empty()).then(|| Visible(Some(Arc::new(below))))
    }
}

/// The prefixes of the keys that an answer may show; by default all.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Visible(Option<Arc<Vec<String>>>);

impl Visible {
    /// No key before this one is shown.
    pub fn first(&self) -> Option<&String> {
        self.0.as_ref()?.iter().min()
    }

    /// Whether this key or a later one may be shown.
    pub fn reaches(&self, key: &str) -> bool {
        self.shows(key) || self.0.iter().any(|all| all.iter().any(|prefix| key < prefix.as_str()))
    }

    /// Whether the key is one of them.
    pub fn shows(&self, key: &str) -> bool {
        self.0.as_ref().is_none_or(|all| all.iter().any(|prefix| key.starts_with(prefix)))
    }
}
