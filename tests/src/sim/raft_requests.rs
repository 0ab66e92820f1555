//! Draws the random requests of clients in raft mode.
//!
//! Keys below `r/` are checked operation by operation. Keys below `x/` are written and deleted
//! together, and those below `b/` change their mode; both are verified through the resulting
//! states.

use bytes::Bytes;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Resolver, Rule};
use distdb_protocol::ops::admin::{Explain, ModeSet, Watch};
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::keys::{Range, Read, Selection};
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;

use super::world::World;
use crate::check::raft::clients::ClientOperation;

const CAUSAL: Rule = Rule::Causal(Resolver::Siblings);

impl World {
    /// A request, and how to judge what comes of it.
    pub(super) fn draw_question(&mut self) -> (Request, Option<ClientOperation>) {
        let key = self.draw_key_below("r");
        let read = self.dice.pick(&[None, Some(Read::Linearizable), Some(Read::Stale)]);
        let is_stale = read == Some(Read::Stale);
        match self.dice.below(100) {
            0..28 => {
                let value = self.draw_value();
                let operation = ClientOperation::Put { key: key.clone(), value: value.clone() };
                (Request::put(key, value), Some(operation))
            }
            28..40 => self.draw_data(),
            40..65 => {
                (Request::get(key.clone(), read), Some(ClientOperation::Get { key, is_stale }))
            }
            65..75 => (
                Request::delete(Selection::Key(key.clone())),
                Some(ClientOperation::Delete { key }),
            ),
            75..80 => {
                let prefix = self.dice.pick(&["r/", "t/"]).to_owned();
                let operation = ClientOperation::List { prefix: prefix.clone(), is_stale };
                (Request::List(Range { prefix, read, ..Range::new() }), Some(operation))
            }
            _ => (self.draw_other(), None),
        }
    }

    fn draw_other(&mut self) -> Request {
        let folder = self.dice.pick(&["x", "x", "b"]);
        let key = self.draw_key_below(folder);
        match self.dice.below(12) {
            0..4 => Request::put(key, self.draw_value()),
            4 => Request::get(key, None),
            5 => Request::delete(Selection::Key(key)),
            6 => Request::delete(Selection::Prefix(format!("{folder}/"))),
            7 => Request::ModeSet(ModeSet {
                prefix: "b/".to_owned(),
                rule: self.dice.pick(&[Rule::Broadcast, Rule::Raft, CAUSAL]),
                dry_run: self.dice.chance(0.1),
            }),
            8 => {
                let prefix = self.dice.pick(&["r/", "x/", ""]).to_owned();
                Request::Watch(Watch { previous: true, ..Watch::new(Selection::Prefix(prefix)) })
            }
            9 if self.dice.chance(0.5) => Request::Wait(Condition::Leader),
            9 => Request::Wait(Condition::Synced),
            10 => Request::Explain(Explain { key: Some(key), purpose: None }),
            _ if self.dice.chance(0.5) => Request::Status,
            _ => Request::Modes,
        }
    }

    /// Every value is put once, so it tells which put it is from.
    pub(super) fn draw_value(&mut self) -> Value {
        self.callers.values += 1;
        let mut bytes = format!("v{}", self.callers.values).into_bytes();
        let length = self.dice.below(self.profile.value_bytes_max);
        bytes.resize(bytes.len().max(length), b'.');
        Value::try_from(Bytes::from(bytes)).expect("below the bound")
    }

    pub(super) fn draw_key_below(&mut self, folder: &str) -> Key {
        let number = self.dice.below(self.profile.keys);
        Key::try_from(format!("{folder}/{number}").as_str()).expect("a short text")
    }
}
