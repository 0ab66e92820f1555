//! The fields that a configuration has from cluster version 3 on, and their encoding.

use std::collections::BTreeMap;
use std::fmt;

use distdb_protocol::identity::{NAME_BYTES_MAX, NodeId};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::config::{Profile, VotingSettings};

/// An upper bound on the encoded size of one member's id and profile (settings such as its zone).
/// The fields of [`VoterPlacement`] other than `profiles` also fit into this many bytes together.
pub(super) const PROFILE_BYTES: usize = NAME_BYTES_MAX + 24;

/// An upper bound on the encoded size of one member's id and voting settings.
pub(super) const VOTING_BYTES: usize = 24;

/// The settings from which the autopilot chooses the voters and the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VoterPlacement {
    /// Each member's settings, such as its zone. Members with the default settings are omitted.
    pub(super) profiles: BTreeMap<NodeId, Profile>,
    pub(super) leader_zone: Option<String>,
    /// The voter to demote next, because another member has been promoted to replace it.
    pub(super) outgoing: Option<NodeId>,
}

impl VoterPlacement {
    pub(super) fn bytes(&self) -> usize {
        if *self == Self::default() {
            return 0;
        }
        PROFILE_BYTES * (self.profiles.len() + 1) + VOTING_BYTES * self.voting().count()
    }

    /// Each member's voting settings, such as `--observer`. Members with the default settings are
    /// omitted.
    fn voting(&self) -> impl Iterator<Item = (NodeId, VotingSettings)> {
        let all = self.profiles.iter().map(|(node, profile)| (*node, profile.voting));
        all.filter(|(_, voting)| *voting != VotingSettings::default())
    }
}

/// Encodes a Raft configuration's cluster version together with its optional settings for choosing
/// voters ([`VoterPlacement`]).
///
/// The binary format is not self-describing, so two high bits of the version number say what
/// follows it: one bit for the `VoterPlacement`, and one for the members' voting settings. Without
/// these settings, only the plain version number is written, which older releases can read.
pub(super) struct ConfigVersionAndPlacement(
    pub(super) u32,
    pub(super) VoterPlacement,
    pub(super) Vec<String>,
);

const HAS_PLACEMENT: u32 = 1 << 31;
const HAS_VOTING: u32 = 1 << 30;

/// Marks that the placement and the voting settings are followed by [`super::Configuration::admins`].
const HAS_ADMINS: u32 = 1 << 29;

impl Serialize for ConfigVersionAndPlacement {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(version, placement, admins) = self;
        let voting: BTreeMap<_, _> = placement.voting().collect();
        if !admins.is_empty() {
            let marked = version | HAS_PLACEMENT | HAS_VOTING | HAS_ADMINS;
            return (marked, placement, voting, admins).serialize(serializer);
        }
        if *placement == VoterPlacement::default() {
            return version.serialize(serializer);
        }
        if voting.is_empty() {
            return (version | HAS_PLACEMENT, placement).serialize(serializer);
        }
        (version | HAS_PLACEMENT | HAS_VOTING, placement, voting).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ConfigVersionAndPlacement {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let visitor = ConfigVersionVisitor { is_binary: !deserializer.is_human_readable() };
        if visitor.is_binary {
            deserializer.deserialize_tuple(4, visitor)
        } else {
            deserializer.deserialize_any(visitor)
        }
    }
}

struct ConfigVersionVisitor {
    is_binary: bool,
}

impl<'de> Visitor<'de> for ConfigVersionVisitor {
    type Value = ConfigVersionAndPlacement;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a cluster version, with or without a placement")
    }

    fn visit_u64<E: de::Error>(self, version: u64) -> Result<ConfigVersionAndPlacement, E> {
        Ok(ConfigVersionAndPlacement(
            version.try_into().map_err(E::custom)?,
            VoterPlacement::default(),
            Vec::new(),
        ))
    }

    fn visit_seq<A: SeqAccess<'de>>(
        self,
        mut fields: A,
    ) -> Result<ConfigVersionAndPlacement, A::Error> {
        let missing = <A::Error as de::Error>::missing_field;
        let version: u32 = fields.next_element()?.ok_or_else(|| missing("version"))?;
        if version & HAS_PLACEMENT == 0 {
            return Ok(ConfigVersionAndPlacement(version, VoterPlacement::default(), Vec::new()));
        }
        let mut placement: VoterPlacement =
            fields.next_element()?.ok_or_else(|| missing("placement"))?;
        if version & HAS_VOTING != 0 {
            let voting: BTreeMap<NodeId, VotingSettings> =
                fields.next_element()?.ok_or_else(|| missing("voting"))?;
            for (node, settings) in voting {
                // Reject binary input that has voting settings for a member, but no profile. Our
                // encoder never writes that. Adding a default profile would make the message larger
                // than it was on arrival when it is encoded again. JSON input may omit the profile.
                if self.is_binary && !placement.profiles.contains_key(&node) {
                    return Err(missing("profile"));
                }
                placement.profiles.entry(node).or_default().voting = settings;
            }
        }
        let admins = match version & HAS_ADMINS {
            0 => Vec::new(),
            _ => fields.next_element()?.ok_or_else(|| missing("admins"))?,
        };
        let version = version & !(HAS_PLACEMENT | HAS_VOTING | HAS_ADMINS);
        Ok(ConfigVersionAndPlacement(version, placement, admins))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_voting_settings_are_refused_for_a_node_without_a_profile() {
        let profiles = BTreeMap::from([(NodeId(1), Profile::default())]);
        let placement = VoterPlacement { profiles, ..VoterPlacement::default() };
        let settings = VotingSettings { is_observer: true, seat_after_ms: None };
        let is_accepted_for = |node| {
            let voting = BTreeMap::from([(node, settings)]);
            let fields = (4 | HAS_PLACEMENT | HAS_VOTING, &placement, voting);
            let bytes = postcard::to_stdvec(&fields).expect("it has no unsized part");
            postcard::from_bytes::<ConfigVersionAndPlacement>(&bytes).is_ok()
        };
        assert!(is_accepted_for(NodeId(1)));
        assert!(!is_accepted_for(NodeId(3)));
    }
}
