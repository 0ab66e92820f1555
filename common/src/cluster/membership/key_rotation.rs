//! Key rotation: how a member replaces its key without downtime.
//!
//! 1. The daemon stores a new key. The node adds it to its member record, beside the old key.
//! 2. Once all members' heartbeats show that they have saved this record, the node switches to the
//!    new key, and drops the old key from its record.
//!
//! So every member always knows the key in use, however long that member was away. Existing
//! connections stay open.

use distdb_protocol::identity::{Keys, PublicKey};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::trust::Rotating;

use crate::cluster::membership::{Membership, MembershipAction, MembershipGossip};

impl Membership {
    /// The keys of this node.
    pub(crate) fn keys(&self) -> Keys {
        self.own_record().map_or(Keys::of(self.config.key), |member| member.keys)
    }

    /// Requests that `member`, or this node if it is `None`, replaces its key.
    pub(crate) fn rotate_key(&mut self, member: Option<&str>) -> Result<Reply, Failure> {
        let member = self.member_called(member.unwrap_or(self.config.name.as_str()))?.clone();
        if member.id == self.config.node {
            self.on_rotate_key();
        } else if self.is_connected(member.id) {
            self.send(member.id, MembershipGossip::RotateKey);
        } else {
            let message =
                format!("{} is not connected, and a node can only rotate its own key", member.name);
            let hint = "start it; if its key was stolen, use distdbctl member remove";
            return Err(Failure::new(ErrorCode::NotReady, message).with_hint(hint));
        }
        let key = member.keys.current.to_string();
        Ok(Reply::Rotating(Rotating { member: member.name, key }))
    }

    pub(crate) fn on_rotate_key(&mut self) {
        if self.keys().next.is_none() {
            self.actions.push(MembershipAction::MakeKey);
        }
    }

    pub(crate) fn on_key_made(&mut self, key: PublicKey) {
        let keys = self.keys();
        if keys.next.is_none() && self.own_record().is_some() {
            self.announce_keys(Keys { next: Some(key), ..keys });
        }
    }

    /// Switches to this node's next key, if there is one and all other members have saved it.
    pub(super) fn finish_key_rotation_if_ready(&mut self) {
        let Some(next) = self.keys().next else { return };
        let has_heard = |peer| self.links.get(peer).is_some_and(|link| link.same_members);
        if self.other_members().all(|member| has_heard(member.id)) {
            self.announce_keys(Keys::of(next));
        }
    }

    fn announce_keys(&mut self, keys: Keys) {
        self.links.mark_members_stale();
        self.learn_of(self.next_record(keys));
    }
}
