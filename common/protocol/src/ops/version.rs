//! The only table of which requests need which cluster version.

use crate::access::ROLE;
use crate::ops::compare::{Compare, Relation, Target};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::request::Request;

/// Something that a request may use only if all members know a later version than 1.
#[derive(Debug)]
pub struct Feature {
    version: u32,
    /// What a refusal calls it.
    name: &'static str,
    is_used_by: fn(&Request) -> bool,
}

/// All of them, the newest first.
const FEATURES: &[Feature] = &[
    Feature {
        version: 3,
        name: "an unlogged lease",
        is_used_by: |it| {
            matches!(it, Request::LeaseGrantUnlogged(_) | Request::LeaseKeepAliveUnlogged(_))
        },
    },
    Feature { version: 3, name: "pruning", is_used_by: |it| matches!(it, Request::MemberPrune(_)) },
    Feature { version: 3, name: "a swap", is_used_by: |it| matches!(it, Request::MemberSwap(_)) },
    Feature { version: 3, name: "a zone", is_used_by: |it| matches!(it, Request::LeaderZone(_)) },
    Feature {
        version: 3,
        name: "a cluster secret",
        is_used_by: |it| matches!(it, Request::Secrets(it) if it.is_change()),
    },
    Feature {
        version: 3,
        name: "an agent or its role",
        is_used_by: |it| {
            matches!(it, Request::AgentInvite(_) | Request::AgentRevoke(_))
                || matches!(it, Request::AccessAllow(it) if it.who.starts_with(ROLE))
        },
    },
    Feature {
        version: 3,
        name: "changing etcd's users and roles",
        is_used_by: |it| matches!(it, Request::EtcdAuthChange(_)),
    },
    Feature {
        version: 3,
        name: "a fenced transaction",
        is_used_by: |it| matches!(it, Request::TransactFenced(_)) && it.is_write(),
    },
    Feature { version: 3, name: "a binary key", is_used_by: |it| it.is_binary() && it.is_write() },
    Feature {
        version: 2,
        name: "a general transaction",
        is_used_by: |it| matches!(it, Request::Transact(it) if it.writes()),
    },
    Feature {
        version: 2,
        name: "deleting a range",
        is_used_by: |it| matches!(it, Request::DeleteRange(_)),
    },
    Feature {
        version: 2,
        name: "setting client URLs",
        is_used_by: |it| matches!(it, Request::MemberUrls(_)),
    },
    Feature { version: 2, name: "put_many", is_used_by: |it| matches!(it, Request::PutMany(_)) },
    Feature {
        version: 2,
        name: "a value of more than 1 MiB",
        is_used_by: |it| it.has_long_value() && it.is_write(),
    },
    Feature {
        version: 2,
        name: "a numeric comparison",
        is_used_by: |it| compares(it).iter().any(|it| matches!(it.target, Target::Number(_))),
    },
    Feature {
        version: 2,
        name: "a comparison with <= or >=",
        is_used_by: |it| {
            let is_new = |it: &Compare| matches!(it.relation, Relation::AtMost | Relation::AtLeast);
            compares(it).iter().any(is_new)
        },
    },
];

fn compares(request: &Request) -> &[Compare] {
    if let Request::Txn(txn) = request { &txn.compares } else { &[] }
}

impl Feature {
    /// Checks that a cluster at `version` has it.
    pub fn check(&self, version: u32) -> Result<(), Failure> {
        let Self { version: needed, name, .. } = *self;
        if needed <= version {
            return Ok(());
        }
        let message = format!("{name} needs version {needed}, but the cluster is at {version}");
        let hint = "upgrade all members, then run distdbctl upgrade finalize";
        Err(Failure::new(ErrorCode::Version, message).with_hint(hint))
    }
}

impl Request {
    /// The version that all members must know before it is done.
    pub fn version(&self) -> u32 {
        self.newest_feature().map_or(1, |feature| feature.version)
    }

    /// Checks that a cluster at `version` can do it.
    ///
    /// # Errors
    ///
    /// `version`, with a hint that names the command that raises it.
    pub fn check_version(&self, version: u32) -> Result<(), Failure> {
        self.newest_feature().map_or(Ok(()), |feature| feature.check(version))
    }

    /// The form of a grant or a renewal that makes its lease unlogged, which needs version 3.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have one form")]
    pub fn to_unlogged(&self) -> Option<Self> {
        match self {
            Self::LeaseGrant(it) => Some(Self::LeaseGrantUnlogged(it.clone())),
            Self::LeaseKeepAlive(it) => Some(Self::LeaseKeepAliveUnlogged(it.clone())),
            _ => None,
        }
    }

    /// `None` if version 1 has all that it uses.
    #[doc(hidden)]
    pub fn newest_feature(&self) -> Option<&'static Feature> {
        FEATURES.iter().find(|feature| (feature.is_used_by)(self.unwrapped()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;
    use crate::ops::txn::Txn;

    #[test]
    fn the_newest_features_come_first() {
        assert!(FEATURES.is_sorted_by(|one, next| one.version >= next.version));
    }

    #[test]
    fn a_transaction_needs_version_2_only_for_what_version_1_lacks() {
        let number = Target::Number("1".parse().expect("a number"));
        for (relation, target, version) in [
            (Relation::Less, Target::Mod(1), 1),
            (Relation::AtMost, Target::Mod(1), 2),
            (Relation::AtLeast, Target::Mod(1), 2),
            (Relation::Equal, number, 2),
        ] {
            let key = Key::try_from("k").expect("a key");
            let compares = vec![Compare { key, relation, target }];
            let request = Request::Txn(Txn { compares, ..Txn::new() });
            assert_eq!(request.version(), version, "{request:?}");
            assert_eq!(request.check_version(1).is_ok(), version == 1, "{request:?}");
        }
    }
}
