//! How a member replaces its key, without a pause.
//!
//! 1. The daemon stores a new key. The node adds it to its entry, beside the old one.
//! 2. Once all members' heartbeats show that they have saved this entry, the node uses the new key,
//!    and drops the old one from its entry.
//!
//! So every member always knows the key in use, however long it was away. Links are not touched.

use crate::broadcast::message::Message;
use crate::broadcast::{Broadcast, Effects};
use crate::identity::{Keys, PublicKey};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::reply::Reply;
use crate::ops::trust::Rotating;
use crate::protocol::Task;

impl Broadcast {
    /// The keys of this node.
    pub fn keys(&self) -> Keys {
        self.own_record().map_or(Keys::of(self.config.key), |member| member.keys)
    }

    /// Tells a member, or this node, to replace its key.
    pub(super) fn rotate_key(
        &self,
        member: Option<&str>,
        effects: &mut Effects,
    ) -> Result<Reply, Failure> {
        let member = self.member_called(member.unwrap_or(self.config.name.as_str()))?;
        if member.id == self.config.node {
            self.on_rotate_key(effects);
        } else if self.is_connected(member.id) {
            effects.send(member.id, Message::RotateKey);
        } else {
            let message =
                format!("{} is not connected, and a node can only rotate its own key", member.name);
            let hint = "start it; if its key was stolen, use distdbctl member remove";
            return Err(Failure::new(ErrorCode::NotReady, message).with_hint(hint));
        }
        let key = member.keys.current.to_string();
        Ok(Reply::Rotating(Rotating { member: member.name.clone(), key }))
    }

    pub(super) fn on_rotate_key(&self, effects: &mut Effects) {
        if self.keys().next.is_none() {
            effects.task(Task::MakeKey);
        }
    }

    pub(super) fn on_key_made(&mut self, key: PublicKey, effects: &mut Effects) {
        let keys = self.keys();
        if keys.next.is_none() && self.own_record().is_some() {
            self.announce_keys(Keys { next: Some(key), ..keys }, effects);
        }
    }

    /// Switches to the new key if all have heard of it.
    pub(super) fn consider_rotation(&mut self, effects: &mut Effects) {
        let Some(next) = self.keys().next else { return };
        let has_heard = |peer| self.links.get(peer).is_some_and(|link| link.same_members);
        if self.other_members().all(|member| has_heard(member.id)) {
            self.announce_keys(Keys::of(next), effects);
        }
    }

    fn announce_keys(&mut self, keys: Keys, effects: &mut Effects) {
        for peer in self.links.all().clone().iter() {
            self.links.get_mut(*peer).expect("it is connected").same_members = false;
        }
        self.learn_of(self.next_record(keys), effects);
    }
}
