//! Nothing invented: every value in a store was put by a client under that key, and every tombstone
//! comes from a client's delete.
//!
//! Source: the store's contract. TLA+: `NoInvention`. Clients write unique values, so a value under
//! the wrong key is detected too.

use std::collections::BTreeMap;

use bytes::Bytes;
use common::step::{Answer, Input};
use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes::join;
use distdb_protocol::ops::keys::{Delete, Put, Selection};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;

use super::{Batch, Check};

/// What clients have asked for, whether it succeeded or not.
#[derive(Debug, Default)]
pub(super) struct NothingInvented {
    puts: BTreeMap<Bytes, Key>,
    deletes: Vec<Selection>,
}

impl Check for NothingInvented {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        for input in batch.inputs {
            if let Input::Request { call, .. } = input {
                self.note(&call.request);
            }
        }
        for changed in batch.changes {
            if let Some(entry) = changed.after {
                self.judge(changed.key, entry.value.as_ref())?;
            }
        }
        for (_, answer) in &batch.outbox.answers {
            let Answer::Reply(_, Ok(Reply::Get(get))) = answer else {
                continue;
            };
            let Some(item) = &get.item else { continue };
            let value = join(item.value.clone(), item.value_b64.clone());
            let value = value.map_err(|failure| failure.to_string())?;
            self.judge(&item.key, value.as_ref())?;
        }
        Ok(())
    }
}

impl NothingInvented {
    fn note(&mut self, request: &Request) {
        if let Request::Put(Put { key, value, .. }) = request {
            self.puts.insert(value.clone().into(), key.clone());
        } else if let Request::Delete(Delete { selection, .. }) = request
            && !self.deletes.contains(selection)
        {
            self.deletes.push(selection.clone());
        }
    }

    fn judge(&self, key: &Key, value: Option<&Value>) -> Result<(), String> {
        let asked_for = match value {
            Some(value) => self.puts.get(value.as_bytes()) == Some(key),
            None => self.deletes.iter().any(|selection| selection.contains(key)),
        };
        if asked_for {
            return Ok(());
        }
        let held = value.map_or("deleted".into(), |v| String::from_utf8_lossy(v.as_bytes()));
        Err(format!("{key} is {:.40}, which no client asked for", held))
    }
}
