//! Sync complete: a syncing node copies the store of a peer, its donor, in chunks. After the last
//! chunk, the node holds at least what the donor held when it sent the first one. A sync makes a
//! node ready only after that last chunk.
//!
//! Source: pitfalls S1, S3, S5. TLA+: `SyncedHasDonors`. Deletions count as entries with a version,
//! unless the donor has dropped them meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use common::modes::broadcast::message::{self, RepairMessage};
use common::node::Message;
use common::observe::{Event, Readiness};
use distdb_protocol::clock::version::Version;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;

use super::{Batch, Check};

/// Asker, donor, and the asker's number of the session.
type SyncSessionKey = (NodeId, NodeId, u64);

/// What each donor held when it gave a session's first chunk.
#[derive(Debug, Default)]
pub(super) struct SyncComplete {
    floors: BTreeMap<SyncSessionKey, BTreeMap<Key, Version>>,
    /// The clock up to which each node has dropped tombstones, in any of its processes.
    dropped_through: BTreeMap<NodeId, u64>,
    /// The sessions that running askers have begun: a request of a process that is gone may reach
    /// a donor late, and a restarted one counts its sessions from 1 again.
    begun: BTreeSet<SyncSessionKey>,
}

impl Check for SyncComplete {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        self.note_first_chunks(batch);
        let dropped_through = self.dropped_through.entry(batch.node).or_default();
        *dropped_through = batch.state.store().dropped_through().max(*dropped_through);
        let mut is_synced = false;
        for event in batch.outbox.events() {
            if let Event::RequestSync { donor, session, .. } = event {
                let session = (batch.node, *donor, *session);
                if self.begun.insert(session) {
                    self.floors.remove(&session);
                }
            }
            if let Event::MergeChunk { donor, session, done: true, .. } = event {
                self.judge(batch, (batch.node, *donor, *session))?;
                is_synced = true;
            }
            let as_synced = matches!(event, Event::BecomeReady { how: Readiness::Synced, .. });
            if as_synced && !is_synced {
                return Err("it is ready without the last chunk of a donor".to_owned());
            }
        }
        Ok(())
    }

    fn on_crash(&mut self, node: NodeId) {
        // What a donor has sent comes although the donor is gone.
        self.floors.retain(|(requester, ..), _| *requester != node);
        self.begun.retain(|(requester, ..)| *requester != node);
    }
}

/// The number of the session, if `message` is its first chunk.
fn session_begun_by(message: &message::Message) -> Option<u64> {
    if let message::Message::SyncChunk(chunk) = message {
        (chunk.chunk == 0).then_some(chunk.session)
    } else if let message::Message::Repair(RepairMessage::Chunk(chunk)) = message {
        (chunk.id.chunk == 0).then_some(chunk.id.session)
    } else {
        None
    }
}

impl SyncComplete {
    /// Takes the donor's store before the commit: what was written in it may have come later than
    /// the chunk was made. A first chunk that is given again does not raise the floor, as the
    /// asker may have taken the one before.
    fn note_first_chunks(&mut self, batch: &Batch<'_>) {
        for envelope in &batch.outbox.messages {
            let Message::Broadcast(message) = &envelope.message else { continue };
            let Some(number) = session_begun_by(message) else { continue };
            for requester in envelope.to.as_slice() {
                let session = (*requester, batch.node, number);
                self.floors.entry(session).or_insert_with(|| {
                    let entries = batch.before.iter();
                    entries.map(|(key, entry)| (key.clone(), entry.version)).collect()
                });
            }
        }
    }

    fn judge(&mut self, batch: &Batch<'_>, session: SyncSessionKey) -> Result<(), String> {
        let Some(floor) = self.floors.remove(&session) else {
            return Err(format!("{session:?} is done, and was never begun by the donor"));
        };
        for (key, version) in &floor {
            let held = batch.state.store().entry(key).map(|entry| entry.version);
            let is_dropped = held.is_none() && version.clock <= self.dropped_through[&session.1];
            if held < Some(*version) && !is_dropped {
                return Err(format!("{key}: the donor had {version:?}, it has {held:?}"));
            }
        }
        Ok(())
    }
}
