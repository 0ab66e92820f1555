//! Versions unique: a version identifies one write to one key, on every node and at all times.
//!
//! Source: the invariant of `common::modes::broadcast`, "No version is used twice". Without it, two
//! stores could permanently hold different values and look equal. TLA+: `VersionsUnique`.

use std::collections::BTreeMap;

use common::modes::broadcast::message;
use common::node::Message;
use distdb_protocol::clock::version::Version;
use distdb_store::broadcast::Write;

use super::{Batch, Check};

/// The write that each version was given to.
#[derive(Debug, Default)]
pub(super) struct UniqueVersions {
    writes: BTreeMap<Version, Write>,
}

impl Check for UniqueVersions {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        for envelope in &batch.outbox.messages {
            let Message::Broadcast(message) = &envelope.message else { continue };
            if let message::Message::Write { write, .. } = message {
                self.meet(write.clone())?;
            }
        }
        for changed in batch.changes {
            if let Some(entry) = changed.after {
                self.meet(Write { key: changed.key.clone(), entry: entry.clone() })?;
            }
        }
        Ok(())
    }
}

impl UniqueVersions {
    fn meet(&mut self, write: Write) -> Result<(), String> {
        let version = write.entry.version;
        let known = self.writes.entry(version).or_insert_with(|| write.clone());
        if *known == write {
            return Ok(());
        }
        let one = &known.key;
        let other = &write.key;
        Err(format!("{version:?} is a write of {one} and another one of {other}"))
    }
}
