//! Own write visible: after a node has confirmed a write, it shows that write or a later one.
//!
//! Source: the rule "Write" of `common::modes::broadcast`. TLA+: `OwnWriteVisible`.

use std::collections::BTreeMap;

use common::step::{Answer, Input, RequestId};
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;

use super::{Batch, Check};

/// What is asked and not yet answered, and the latest write of each key that each node confirmed.
#[derive(Debug, Default)]
pub(super) struct OwnWriteVisible {
    puts: BTreeMap<(NodeId, RequestId), (Key, Value)>,
    confirmed: BTreeMap<(NodeId, Key), u64>,
}

impl Check for OwnWriteVisible {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        for input in batch.inputs {
            if let Input::Request { id, call } = input
                && let Request::Put(Put { key, value, .. }) = &call.request
            {
                self.puts.insert((batch.node, *id), (key.clone(), value.clone()));
            }
        }
        for (id, answer) in &batch.outbox.answers {
            let Answer::Reply(_, outcome) = answer else {
                continue;
            };
            let put = self.puts.remove(&(batch.node, *id));
            if let (Some((key, value)), Ok(Reply::Put(done))) = (put, outcome) {
                judge(batch, &key, &value, done.revision)?;
                self.confirmed.insert((batch.node, key), done.revision);
            } else if let Ok(Reply::Get(get)) = outcome
                && let Some(item) = &get.item
            {
                let confirmed = self.confirmed.get(&(batch.node, item.key.clone()));
                if confirmed.is_some_and(|confirmed| item.mod_revision < *confirmed) {
                    let key = &item.key;
                    let shown = item.mod_revision;
                    return Err(format!("get {key} shows {shown}, behind {confirmed:?}"));
                }
            }
        }
        Ok(())
    }

    fn on_crash(&mut self, node: NodeId) {
        self.puts.retain(|(owner, _), _| *owner != node);
        self.confirmed.retain(|(owner, _), _| *owner != node);
    }
}

fn judge(batch: &Batch<'_>, key: &Key, value: &Value, revision: u64) -> Result<(), String> {
    let entry = batch.state.store().entry(key);
    let is_there = entry.is_some_and(|entry| {
        let version = entry.version;
        let is_it = (version.clock, version.node) == (revision, batch.node);
        version.clock >= revision && (!is_it || entry.value.as_ref() == Some(value))
    });
    // The same commit may have deleted the key, and dropped its tombstone.
    let is_dropped = entry.is_none() && revision < batch.state.store().dropped_through();
    if is_there || is_dropped {
        return Ok(());
    }
    let held = entry.map(|entry| entry.version);
    Err(format!("{key} was put at {revision}, and the store holds {held:?}"))
}
