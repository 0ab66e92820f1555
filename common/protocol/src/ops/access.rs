//! Operations on the access rules, with their answers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::{AccessRule, Actor, ROLE, Right, User, WHO_BYTES_MAX, is_who};
use crate::identity::NodeName;
use crate::ops::codec::request_struct;
use crate::ops::failure::Failure;

request_struct! {
    /// Grants permissions to a user or a group.
    Allow(who: String, rights: Vec<Right>) {
        /// Empty for all keys.
        prefix: String = String::new(),
        /// Confirms the first rule, which locks out all other users.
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
    if who.strip_prefix(ROLE).is_some_and(|role| role.parse::<NodeName>().is_err()) {
        let message = "field `who`: a role has 1 to 63 letters, digits, '.', '_' or '-'";
        return Err(Failure::bad_request(message));
    }
    let message = format!("field `who`: expected a user or @group of up to {WHO_BYTES_MAX} bytes");
    if is_who(who) { Ok(()) } else { Err(Failure::bad_request(message)) }
}

request_struct! {
    /// Takes rights out of the rules for a user or a group.
    Disallow(who: String) {
        /// Default: all.
        rights: Option<Vec<Right>> = None,
        /// Only from the rule with exactly this prefix; default: all rules.
        prefix: Option<String> = None,
        /// Confirms removing the last rule, which lets everybody do everything.
        yes: bool = false,
    }
}

request_struct! {
    /// Tells whether a user or a group has a right on this node.
    Inquiry(who: String, right: Right) {
        /// A key or a prefix; empty for all keys.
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

/// Whether somebody has a right.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    pub allowed: bool,
    /// The rule that allows it, if one is needed.
    pub rule: Option<AccessRule>,
    /// A human-readable line.
    pub reason: String,
}

/// Who made a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct By {
    /// The node that received the write, if known.
    pub node: String,
    /// The writer's user name, if known.
    pub user: String,
    /// The writer's uid.
    pub uid: u32,
}

impl By {
    /// The form of `actor` in answers.
    pub fn of(actor: Option<&Actor>) -> Option<Self> {
        let (uid, user, node) = actor?.parts()?;
        Some(Self { node: node.to_owned(), user: user.to_owned(), uid })
    }
}
