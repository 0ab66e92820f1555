//! The seats that are kept for members that are being replaced.
//!
//! A voter whose data was lost is removed before its replacement is added. Its seat is reserved
//! meanwhile, or an observer would take the seat. The reservation is by name, because the
//! replacement may start over with another id. It lasts as long as an absent voter would keep its
//! seat. Every member records the reservation when it applies the removal, so a new leader knows of
//! it, too.
//!
//! # Not done
//!
//! - Snapshots don't hold reservations. A leader that starts from one may give the seat away.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::time::Time;

use crate::consensus::configuration::Configuration;

#[derive(Debug, Default)]
pub(in crate::consensus) struct Reservations {
    since: BTreeMap<NodeName, Time>,
}

impl Reservations {
    /// Returns the names for which a voter position is reserved. Each belongs to a voter that was
    /// removed so that a new node with the same name can replace it.
    ///
    /// A reservation expires after `seat_after`. It is also left out if the new node is already a
    /// voter, or is barred from voting.
    pub(in crate::consensus) fn names(
        &self,
        now: Time,
        members: &Configuration,
        seat_after: Duration,
    ) -> Vec<&NodeName> {
        let is_spare = |node| members.spares().any(|spare| spare == node);
        let valid = self.since.iter().filter(|(name, since)| {
            now.since(**since) < seat_after && members.named(name).is_none_or(is_spare)
        });
        valid.map(|(name, _)| name).collect()
    }

    /// Updates the reserved voter positions when the membership changes from `before` to `after`.
    /// If a voter is removed while a new node is joining under the same name, its position is
    /// reserved for that node, so that no other member is promoted in its place.
    pub(in crate::consensus) fn on_applied(
        &mut self,
        now: Time,
        (before, after): (&Configuration, &Configuration),
        joining_as: impl Fn(&NodeName) -> Vec<NodeId>,
    ) {
        let has_free_seat = after.voters().count() < after.seats();
        self.since.retain(|name, _| match after.named(name) {
            _ if !has_free_seat => false,
            Some(node) => !after.is_voter(node),
            None => before.named(name).is_none(),
        });
        let is_new = |node: &NodeId| after.get(*node).is_none() && !after.is_removed(*node);
        for (node, member) in before.members() {
            let is_removed_voter = member.votes && after.get(node).is_none();
            if is_removed_voter && joining_as(&member.name).iter().any(is_new) {
                self.since.insert(member.name.clone(), now);
            }
        }
    }
}
