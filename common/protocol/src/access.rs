//! Access control for the control socket.
//!
//! Rules can only grant permissions. They name a machine's local users and groups, so only the node
//! that owns the socket can evaluate them. A user without a rule may do nothing. Only before
//! [`STRICT_VERSION`] may every local user do everything, until a rule names one.
//!
//! A rule may also name a role, which applies to the clients of agents. A role has only the
//! permissions that its rules grant. Rules for roles have no effect on local users. A rule for
//! `role:ROLE/USER` applies only to that Unix user on the role's agents, and to root and the
//! daemon's user there.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::identity::{NAME_BYTES_MAX, NodeName};
use crate::sizes::{CONTENTS_BYTES_MAX, KEY_BYTES_MAX};

/// The cluster version from which the rules always apply, a new rule can name a folder, and a
/// gateway opens its port only if it authenticates its clients.
#[doc(hidden)]
pub const STRICT_VERSION: u32 = 6;

/// The cluster version from which the members tell the users of an agent apart.
#[doc(hidden)]
pub const AGENT_USERS_VERSION: u32 = 7;

/// The group of the package's socket. Before [`STRICT_VERSION`], it needed no rule.
#[doc(hidden)]
pub const PACKAGED_GROUP: &str = "@distdb";

/// The id of the `wait` for `stopping` of a gateway that would close its port at
/// [`STRICT_VERSION`]. By this id, a node finds such a gateway before it raises an older version.
#[doc(hidden)]
pub const GUARDED_GATEWAY_ID: u64 = 0x0006_e7cd_e7cd;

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

/// Splits `role:web/shop` into `role:web` and `shop`. Returns `None` for any other kind of name.
#[doc(hidden)]
pub fn split_agent_user(who: &str) -> Option<(&str, &str)> {
    if who.starts_with(ROLE) { who.split_once('/') } else { None }
}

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

    /// Returns the role of a user on an agent, and otherwise the user's name.
    #[doc(hidden)]
    pub fn user_or_role(&self) -> &str {
        split_agent_user(self.user()).map_or(self.user(), |(role, _)| role)
    }

    /// Returns a copy in which a user on an agent is known only by its role.
    #[doc(hidden)]
    #[must_use]
    pub fn as_role(&self) -> Self {
        let role = split_agent_user(self.user()).and_then(|(role, _)| self.renamed(role));
        role.unwrap_or_else(|| self.clone())
    }

    /// Returns whether this user may use a lease of `owner`. The users of a role share the role's
    /// leases, and root on an agent also has those of each user of its role.
    #[doc(hidden)]
    pub fn may_use_lease_of(&self, owner: &str) -> bool {
        let Some((uid, user, _)) = self.parts() else { return owner.is_empty() };
        let Some((role, _)) = split_agent_user(user) else { return user == owner };
        let is_of_same_role = split_agent_user(owner).is_some_and(|(other, _)| other == role);
        owner == user || owner == role || uid == 0 && is_of_same_role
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
    /// `@name` and `@gid` for each of the user's groups. For a client of an agent, see
    /// [`Self::of_agent_user`].
    pub names: Vec<String>,
    /// Whether this is root or the daemon's own user. Access rules don't restrict these two,
    /// because they could read the daemon's files anyway.
    pub is_privileged: bool,
}

impl User {
    /// Returns a client of an agent that has only the rules of its role. `actor` names that role.
    #[doc(hidden)]
    pub fn of_role(actor: Actor) -> Self {
        Self { names: vec![actor.user().to_owned()], actor, is_privileged: false }
    }

    /// Returns the Unix user `name` on `agent`. Its names are `role:ROLE/NAME`, `role:ROLE/UID` and
    /// `role:ROLE`. If it `is_privileged` on the agent, a last name, `role:ROLE/`, stands for all
    /// users of the role.
    #[doc(hidden)]
    pub fn of_agent_user(
        role: &str,
        agent: &NodeName,
        uid: u32,
        name: &str,
        is_privileged: bool,
    ) -> Self {
        let by_uid = format!("{ROLE}{role}/{uid}");
        let by_name = Some(format!("{ROLE}{role}/{name}"))
            .filter(|who| is_who(who) && is_who(name) && !name.contains('/'))
            .unwrap_or_else(|| by_uid.clone());
        let actor = Actor::new(uid, &by_name, agent);
        let mut names = vec![by_name, by_uid, format!("{ROLE}{role}")];
        names.dedup();
        names.extend(is_privileged.then(|| format!("{ROLE}{role}/")));
        Self { actor, names, is_privileged: false }
    }

    /// Returns a copy of this user of an agent that log entries and hints name by its role alone.
    /// It keeps its other names, so that a watch still gets the rules that are added for it later.
    #[doc(hidden)]
    #[must_use]
    pub fn named_by_role(&self) -> Self {
        let actor = self.actor.as_role();
        let mut names = self.names.clone();
        names.sort_by_key(|name| name.as_str() != actor.user());
        Self { actor, names, is_privileged: self.is_privileged }
    }

    /// Returns `role:ROLE/` if this user has the rules of all users of that role.
    fn all_users_of_role(&self) -> Option<&str> {
        let last = self.names.last()?;
        (last.ends_with('/') && last.starts_with(ROLE)).then_some(last)
    }

    /// Returns the name by which a new access rule should refer to this user.
    #[doc(hidden)]
    pub fn name(&self) -> &str {
        self.names.first().map_or(self.actor.user(), String::as_str)
    }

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
    /// agents with a role (`role:NAME`), or a user on those agents (`role:NAME/USER`).
    pub who: String,
    pub rights: Vec<Right>,
    /// The key prefix that the rule covers; empty for all keys.
    pub prefix: String,
    /// What a prefix that ends in a letter or digit covers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub covers: Option<Coverage>,
}

/// The keys that a rule for a name such as `config/web` covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Coverage {
    /// That key, and the keys below `config/web/`.
    Folder,
    /// Also `config/webhooks/`. Only a rule from before cluster version 6 does so.
    LongerNames,
}

/// Whether `prefix` ends in a letter or digit. All characters beyond ASCII count, because members
/// must agree, whichever version of Unicode they know.
pub fn ends_in_name(prefix: &str) -> bool {
    prefix.ends_with(|last: char| last.is_ascii_alphanumeric() || !last.is_ascii())
}

/// The keys for which one rule grants a right.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scope<'a> {
    pub who: &'a str,
    /// All keys with this prefix are covered.
    pub prefix: &'a str,
    /// The key that names the folder `prefix`, if it is covered too.
    pub key: Option<&'a str>,
}

impl<'a> Scope<'a> {
    /// Whether the rule covers `key`.
    pub fn has(self, key: &str) -> bool {
        key.starts_with(self.prefix) || self.key == Some(key)
    }

    /// The prefix as it was written in the rule.
    pub fn written(self) -> &'a str {
        self.key.unwrap_or(self.prefix)
    }
}

/// Rights by subject (user, group or role), and then by key prefix. No inner map or set is empty.
type Table = BTreeMap<String, BTreeMap<String, BTreeSet<Right>>>;

/// A set of access rules.
#[derive(Debug, Clone, Default, Eq)]
pub struct Rules {
    prefixes: Table,
    /// The rules with [`Coverage::Folder`], each under its prefix with a slash appended.
    folders: Table,
    /// Whether the cluster is at [`STRICT_VERSION`]. This is not stored with the rules.
    #[doc(hidden)]
    pub is_strict: bool,
}

impl PartialEq for Rules {
    fn eq(&self, other: &Self) -> bool {
        self.prefixes == other.prefixes && self.folders == other.folders
    }
}

impl Rules {
    /// Returns whether there are no rules.
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.folders.is_empty()
    }

    /// Returns whether any rule names a local user or group, rather than a role.
    #[doc(hidden)]
    pub fn has_local(&self) -> bool {
        // Checking the first and last name is enough. The map is sorted, so if both begin with
        // `role:`, so does every name between them.
        let ends = [&self.prefixes, &self.folders]
            .map(|table| [table.first_key_value(), table.last_key_value()]);
        ends.into_iter().flatten().flatten().any(|(who, _)| !who.starts_with(ROLE))
    }

    /// Returns whether local users need a rule.
    #[doc(hidden)]
    pub fn bind_local_users(&self) -> bool {
        self.is_strict || self.has_local()
    }

    /// Returns a hash of the rules. Members with equal rules compute the same hash.
    #[doc(hidden)]
    pub fn digest(&self) -> u64 {
        let bytes = if self.is_strict {
            postcard::to_stdvec(&(&self.prefixes, &self.folders))
        } else {
            postcard::to_stdvec(&self.prefixes)
        };
        xxhash_rust::xxh3::xxh3_64(&bytes.expect("maps of texts have no unsized part"))
    }

    /// The number of rules.
    pub fn len(&self) -> usize {
        self.prefixes.values().chain(self.folders.values()).map(BTreeMap::len).sum()
    }

    /// Iterates over all rules, sorted by subject and then by prefix.
    pub fn rows(&self) -> impl Iterator<Item = AccessRule> {
        let mut rows = Vec::new();
        for (table, is_folder) in [(&self.prefixes, false), (&self.folders, true)] {
            for (scope, rights) in table.iter().flat_map(|rules| scopes(rules, is_folder)) {
                let is_wide = self.is_strict && ends_in_name(scope.prefix);
                let covers = is_wide.then_some(Coverage::LongerNames);
                rows.push(AccessRule {
                    who: scope.who.to_owned(),
                    rights: rights.iter().copied().collect(),
                    prefix: scope.written().to_owned(),
                    covers: if is_folder { Some(Coverage::Folder) } else { covers },
                });
            }
        }
        rows.sort_by(|one, other| (&one.who, &one.prefix).cmp(&(&other.who, &other.prefix)));
        rows.into_iter()
    }

    /// Grants `rights` to `who` for `prefix`. From [`STRICT_VERSION`], a prefix that ends in a
    /// letter or digit names a folder, except for the rights that a stored rule grants for it.
    pub fn allow(&mut self, who: &str, rights: &[Right], prefix: &str) {
        for right in rights {
            let stored = self.prefixes.get(who).and_then(|rules| rules.get(prefix));
            let is_new = stored.is_none_or(|held| !held.contains(right));
            let is_folder = self.is_strict && ends_in_name(prefix) && is_new;
            self.insert(who, *right, prefix, is_folder);
        }
    }

    /// Adds one right of a rule, exactly as it was stored.
    #[doc(hidden)]
    pub fn insert(&mut self, who: &str, right: Right, prefix: &str, is_folder: bool) {
        let (table, prefix) = if is_folder {
            (&mut self.folders, format!("{prefix}/"))
        } else {
            (&mut self.prefixes, prefix.to_owned())
        };
        table.entry(who.to_owned()).or_default().entry(prefix).or_default().insert(right);
    }

    /// Revokes `rights` from the rules for `who` and `prefix`. `None` stands for all permissions or
    /// all prefixes, respectively.
    pub fn remove(&mut self, who: &str, rights: Option<&[Right]>, prefix: Option<&str>) {
        for (table, slash) in [(&mut self.prefixes, ""), (&mut self.folders, "/")] {
            let Some(rules) = table.get_mut(who) else { continue };
            rules.retain(|stored, held| {
                if prefix.is_none_or(|prefix| stored.strip_suffix(slash) == Some(prefix)) {
                    held.retain(|right| rights.is_some_and(|rights| !rights.contains(right)));
                }
                !held.is_empty()
            });
            table.retain(|_, rules| !rules.is_empty());
        }
    }

    /// Iterates over the rules that grant `right` to `user`.
    pub fn giving<'a>(&'a self, user: &'a User, right: Right) -> impl Iterator<Item = Scope<'a>> {
        let of = move |table: &'a Table, is_folder| {
            let own = user.names.iter().filter_map(|name| table.get_key_value(name));
            let of_other_users = user.all_users_of_role().into_iter().flat_map(move |start| {
                let from = table.range::<str, _>((Bound::Included(start), Bound::Unbounded));
                from.take_while(move |(who, _)| who.starts_with(start))
            });
            own.chain(of_other_users).flat_map(move |rules| scopes(rules, is_folder))
        };
        let all = of(&self.prefixes, false).chain(of(&self.folders, true));
        all.filter(move |(_, rights)| rights.contains(&right) || rights.contains(&Right::Admin))
            .map(|(scope, _)| scope)
    }

    /// Returns the owner of a lease that `actor` creates. A user on an agent owns it only if a rule
    /// names that user. Otherwise its role does, so that the role's other users can go on using it.
    #[doc(hidden)]
    pub fn lease_owner(&self, actor: &Actor) -> Actor {
        let Some((uid, user, _)) = actor.parts() else { return actor.clone() };
        let Some((role, _)) = split_agent_user(user) else { return actor.clone() };
        if self.names(user) || self.names(&format!("{role}/{uid}")) {
            actor.clone()
        } else {
            actor.as_role()
        }
    }

    /// Returns whether any rule is for `who`.
    #[doc(hidden)]
    pub fn names(&self, who: &str) -> bool {
        self.prefixes.contains_key(who) || self.folders.contains_key(who)
    }

    /// Returns whether `user` is subject to access checks. Root, the daemon's own user and users
    /// with the `admin` permission are exempt. So are all local users, unless the rules
    /// [bind them](Self::bind_local_users).
    pub fn limit(&self, user: &User) -> bool {
        !user.is_privileged
            && (self.bind_local_users() || user.is_role())
            && self.giving(user, Right::Admin).next().is_none()
    }

    /// Returns whether a rule grants `right` to `user` for `key`.
    pub fn give(&self, user: &User, right: Right, key: &str) -> bool {
        self.giving(user, right).any(|scope| scope.has(key))
    }

    /// Returns whether a rule grants `right` to `user` for all keys with `prefix`.
    pub fn give_all(&self, user: &User, right: Right, prefix: &str) -> bool {
        self.giving(user, right).any(|scope| prefix.starts_with(scope.prefix))
    }

    /// Returns a filter for the keys under `prefix` that `user` may read, or `None` if the user may
    /// read none of them. This ignores exemptions such as root's, so call it only if `limit`
    /// returns `true` for the user.
    ///
    /// A rule for the folder `config/web` alone does not admit the prefix `config/web`. Its user
    /// means the folder, and would not notice that the prefix matches more.
    pub fn visible(&self, user: &User, prefix: &str) -> Option<Visible> {
        if self.give_all(user, Right::Read, prefix) {
            return Some(Visible::default());
        }
        let below =
            || self.giving(user, Right::Read).filter(|scope| scope.written().starts_with(prefix));
        below().find(|scope| scope.key != Some(prefix))?;
        let parts = below().map(|scope| (scope.written().to_owned(), scope.prefix.to_owned()));
        Some(Visible(Some(Arc::new(parts.collect()))))
    }
}

fn scopes<'a>(
    (who, rules): (&'a String, &'a BTreeMap<String, BTreeSet<Right>>),
    is_folder: bool,
) -> impl Iterator<Item = (Scope<'a>, &'a BTreeSet<Right>)> {
    rules.iter().map(move |(prefix, rights)| {
        (Scope { who, prefix, key: prefix.strip_suffix('/').filter(|_| is_folder) }, rights)
    })
}

/// A filter for the keys that a user may read: for each rule, its first key and its prefix. The
/// default value allows all keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Visible(Option<Arc<Vec<(String, String)>>>);

impl Visible {
    /// Returns the first key prefix, in sort order, that the user may read. Returns `None` if this
    /// filter allows all keys.
    pub fn first(&self) -> Option<&String> {
        self.0.as_ref()?.iter().map(|(first, _)| first).min()
    }

    /// Returns whether the user may read `key` or any later key. If not, a scan in key order can
    /// stop at `key`.
    pub fn reaches(&self, key: &str) -> bool {
        self.shows(key)
            || self.0.iter().any(|all| all.iter().any(|(_, prefix)| key < prefix.as_str()))
    }

    /// Returns the prefixes that the user may read, in order and without overlap; `None` if all keys
    /// are visible. The key that names a folder is left out.
    #[doc(hidden)]
    pub fn prefixes(&self) -> Option<Vec<&[u8]>> {
        let mut prefixes =
            Vec::from_iter(self.0.as_ref()?.iter().map(|(_, prefix)| prefix.as_bytes()));
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, kept| longer.starts_with(kept));
        Some(prefixes)
    }

    /// Returns whether the user may read `key`.
    pub fn shows(&self, key: &str) -> bool {
        self.0.as_ref().is_none_or(|all| {
            all.iter().any(|(first, prefix)| key == first || key.starts_with(prefix))
        })
    }
}

#[cfg(test)]
mod tests;
