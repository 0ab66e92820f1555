//! Generates requests at the size limits for the basic operations on keys.

use distdb_protocol::clock::COUNTER_MAX;
use distdb_protocol::clock::context::Context;
use distdb_protocol::key::Key;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::keys::{Conflicts, Delete, Element, Get, Incr, Put, Range, Resolve};
use distdb_protocol::ops::request::Request;

use super::Bounds;

impl Bounds<'_> {
    pub(super) fn of_keys(&mut self, op: &str) -> Request {
        let key = self.key();
        let acks = self.acks();
        let context = self.context();
        let prefix = self.dice.pick(self.folders).to_owned();
        match op {
            "put" if self.dice.chance(0.4) => Request::Put(self.put(key)),
            "put" => Request::Put(Put { acks, context, ..Put::new(key, self.value()) }),
            "get" => Request::Get(Get { read: self.read(), context, ..Get::new(key) }),
            "delete" => Request::Delete(Delete { acks, context, ..Delete::new(self.selection()) }),
            "incr" => {
                let delta = self.dice.pick(&[0, 1, i64::MIN, i64::MAX]);
                Request::Incr(Incr { key, delta, acks, context })
            }
            "add" => Request::Add(Element { key, value: self.value(), acks, context }),
            "remove" => Request::Remove(Element { key, value: self.value(), acks, context }),
            "conflicts" => {
                let limit = self.maybe_number();
                Request::Conflicts(Conflicts { prefix, limit, context, ..Conflicts::new() })
            }
            "resolve" => Request::Resolve(Resolve { key, value: self.value(), context }),
            _ => {
                let limit = self.maybe_number();
                let read = self.read();
                Request::List(Range { prefix, limit, read, context, ..Range::new() })
            }
        }
    }

    fn acks(&mut self) -> Acks {
        let one = Acks::Nodes(1);
        self.dice.pick(&[one, one, one, Acks::Majority, Acks::All, Acks::Nodes(u32::MAX)])
    }

    /// What was seen: mostly nothing, and else what is there, is to come, or never will.
    fn context(&mut self) -> Option<Context> {
        if self.nodes.is_empty() || self.dice.chance(0.6) {
            return None;
        }
        let node = self.dice.pick(self.nodes);
        let soon = 1 + self.dice.below(200) as u64;
        let counter = self.dice.pick(&[1, soon, soon, soon, COUNTER_MAX - 1]);
        let sign = self.dice.pick(&[':', '=']);
        format!("{node}{sign}{counter}").parse().ok()
    }

    /// One that takes a consensus.
    fn put(&mut self, key: Key) -> Put {
        let conditions = Conditions {
            if_absent: self.dice.chance(0.1),
            if_exists: self.dice.chance(0.1),
            if_revision: self.dice.chance(0.1).then(|| self.number()),
            if_value: self.dice.chance(0.5).then(|| self.value()),
            fence: self.dice.chance(0.1).then(|| self.number()),
        };
        Put {
            conditions,
            lease: self.dice.chance(0.3).then(|| self.lease()),
            ttl_ms: self.dice.chance(0.3).then(|| self.ttl_ms()),
            previous: self.dice.chance(0.5),
            ..Put::new(key, self.value())
        }
    }
}
