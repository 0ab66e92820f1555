//! Operations on the access rules, with their answers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::{
    AccessRule, Actor, ROLE, Right, User, WHO_BYTES_MAX, is_who, split_agent_user,
};
use crate::identity::NodeName;
use crate::ops::codec::request_struct;
use crate::ops::failure::Failure;

request_struct! {
    /// Grants permissions to a user or a group.
    Allow(who: String, rights: Vec<Right>) {
        /// The key prefix that the permissions cover; empty for all keys. One that ends in a letter
        /// or digit covers only that key and the folder below it.
        prefix: String = String::new(),
        /// Has no effect.
        yes: bool = false,
    }
}

impl Allow {
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.rights.is_empty() {
            return Err(Failure::bad_request("field `rights`: expected at least one"));
        }
        if self.rights.contains(&Right::Admin) && !self.prefix.is_empty() {
            return Err(Failure::bad_request(
                "admin is for the whole cluster, and takes no prefix",
            ));
        }
        check_who(&self.who)
    }
}

pub(super) fn check_who(who: &str) -> Result<(), Failure> {
    let (role, user) = split_agent_user(who).map_or((who, None), |(role, user)| (role, Some(user)));
    if user.is_some_and(|user| !is_who(user) || user.starts_with('@') || user.contains('/')) {
        let message = "field `who`: expected role:ROLE/USER, with the name or uid of a user";
        return Err(Failure::bad_request(message));
    }
    if role.strip_prefix(ROLE).is_some_and(|role| role.parse::<NodeName>().is_err()) {
        let message = "field `who`: a role has 1 to 63 letters, digits, '.', '_' or '-'";
        return Err(Failure::bad_request(message));
    }
    let message = format!("field `who`: expected a user or @group of up to {WHO_BYTES_MAX} bytes");
    if is_who(who) { Ok(()) } else { Err(Failure::bad_request(message)) }
}

request_struct! {
    /// Revokes permissions from a user or a group.
    Disallow(who: String) {
        /// The permissions to revoke; default: all.
        rights: Option<Vec<Right>> = None,
        /// Changes only the rule with exactly this prefix; default: all rules of `who`.
        prefix: Option<String> = None,
        /// Has no effect.
        yes: bool = false,
    }
}

request_struct! {
    /// Asks this node whether the access rules give a user or a group a permission.
    Inquiry(who: String, right: Right) {
        /// The key or key prefix for which to check the permission; empty for all keys.
        key: String = String::new(),
        #[serde(skip)]
        #[doc(hidden)]
        subject: Option<Arc<User>> = None,
    }
}

/// The access rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRules {
    pub rules: Vec<AccessRule>,
}

/// The answer to `access_check`: whether a user or group has a permission.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    pub allowed: bool,
    /// The access rule that grants the permission. There is none if the permission is denied, or if
    /// the user needs no rule, like root.
    pub rule: Option<AccessRule>,
    /// A human-readable explanation of the result.
    pub reason: String,
}

/// Who made a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct By {
    /// The node that received the write, if known.
    pub node: String,
    /// The writer's user name, if known, or the role of its agent.
    pub user: String,
    /// The writer's uid.
    pub uid: u32,
    /// The name that the writer has on its agent, as the agent reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_user: Option<String>,
}

impl By {
    /// Converts `actor` to the form that answers use. Returns `None` if it is missing or malformed.
    pub fn of(actor: Option<&Actor>) -> Option<Self> {
        let (uid, user, node) = actor?.parts()?;
        let (user, agent_user) = match split_agent_user(user) {
            Some((role, user)) => (role, Some(user.to_owned())),
            None => (user, None),
        };
        Some(Self { node: node.to_owned(), user: user.to_owned(), uid, agent_user })
    }
}
