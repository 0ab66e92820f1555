//! Restarts a node with no more memory than the running node needs.
//!
//! The log may be as large as the state, so it is read twice instead of being held in memory.
//! [`Storage::scan`] first checks and repairs the log, and identifies its owner. [`Node::replay`]
//! then reads it again, and drops each record after applying it.

use crate::config::Config;
use crate::modes::{causal, raft};
use crate::node::files::{Scanned, Storage};
use crate::node::{Identity, Node, RecoverError};
use crate::storage::{Disk, StorageError};

/// The reason why a node can't restart from its files.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The log can't be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A snapshot on the disk does not match the write-ahead log, so the state can't be rebuilt
    /// from them.
    #[error(transparent)]
    Recover(#[from] RecoverError),
}

impl Node {
    /// Restores a node like [`Self::recover`], but from the result of [`Storage::scan`], reading
    /// the log's records one at a time. Nothing may be saved between the scan and this call.
    ///
    /// # Errors
    ///
    /// Fails if the log can't be read, or does not match the snapshots.
    pub fn replay<D: Disk>(
        config: Config,
        scanned: Scanned,
        storage: &Storage<D>,
    ) -> Result<Self, ReplayError> {
        let Scanned { identity, snapshot, causal_snapshot, broadcast: keys } = scanned;
        let config = Config {
            mode: identity.as_ref().map_or(config.mode, |identity| identity.mode),
            ..config
        };
        let Some(known) = identity.as_ref().filter(|identity| identity.mode.has_log()) else {
            return Ok(Self::from_parts(config, identity, keys, None, None));
        };
        // With tracing on, keep the Raft log in memory: the trace's `Restart` event lists all its
        // entries.
        let keeps_log = config.is_traced || is_log_needed(known, storage)?;
        let mut raft_mode =
            raft::RaftModeLogReplay::new(config.clone(), known.founder, snapshot, keeps_log);
        let mut causal = causal::CausalLogReplay::new(config.clone(), causal_snapshot);
        storage.read_records(|of_raft, of_causal| {
            if let Some(record) = of_raft {
                raft_mode.add(record);
            }
            let added = of_causal.map_or(Ok(()), |record| causal.add(record));
            added.map_err(|error| ReplayError::Recover(error.into()))
        })?;
        let raft_mode = raft_mode.finish().map_err(RecoverError::from)?;
        let causal = causal.finish(known.founder);
        Ok(Self::from_parts(config, identity, keys, Some(raft_mode), Some(causal)))
    }
}

/// Returns whether a restarting node must keep in memory the Raft entries after its snapshot.
///
/// Another member may still need those entries to catch up. If they are dropped, this node has to
/// write a new snapshot for that member instead. So they are kept if the disk has no space for a
/// new snapshot.
fn is_log_needed<D: Disk>(known: &Identity, storage: &Storage<D>) -> Result<bool, StorageError> {
    if known.broadcast.members.len() <= 1 {
        return Ok(false);
    }
    let newest = storage.capacity().map_err(StorageError::of("the directory"))?.newest;
    let free = storage.disk().free_bytes().map_err(StorageError::of("the directory"))?;
    Ok(free < newest + storage.wal_bytes())
}
