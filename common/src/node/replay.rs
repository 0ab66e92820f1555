//! Restarts a node with no more memory than the running node needs.
//!
//! The log may be as large as the state, so it is never held in memory at once. [`Storage::scan`]
//! checks and repairs it, and identifies its owner. Then it is read again, and each record is
//! applied and dropped.

use crate::config::Config;
use crate::node::files::{Scanned, Storage};
use crate::node::{Identity, Node, RecoverError};
use crate::storage::{Disk, StorageError};
use crate::{causal, raft_mode};

/// Why a node can't restart from its files.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The log can't be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The files do not belong together.
    #[error(transparent)]
    Recover(#[from] RecoverError),
}

impl Node {
    /// Does the same as [`Self::recover`] with what [`Storage::scan`] has returned. Nothing may
    /// have been saved in between.
    ///
    /// # Errors
    ///
    /// [`ReplayError`]
    pub fn replay<D: Disk>(
        config: Config,
        scanned: Scanned,
        storage: &Storage<D>,
    ) -> Result<Self, ReplayError> {
        let Scanned { identity, snapshot, causal_snapshot, broadcast: keys } = scanned;
        let config = Config { mode: identity.as_ref().map_or(config.mode, |it| it.mode), ..config };
        let Some(known) = identity.as_ref().filter(|it| it.mode.has_log()) else {
            return Ok(Self::of(config, identity, keys, None, None));
        };
        // A trace shows the whole log at a restart.
        let keeps_log = config.is_traced || is_log_needed(known, storage)?;
        let mut raft_mode =
            raft_mode::RaftModeLogReplay::new(config.clone(), known.founder, snapshot, keeps_log);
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
        Ok(Self::of(config, identity, keys, Some(raft_mode), Some(causal)))
    }
}

/// Whether the entries after the snapshot must stay in memory. A restarted node does not know which
/// of them the other members lack, and can send a snapshot instead only if it has free space to
/// write one.
fn is_log_needed<D: Disk>(known: &Identity, storage: &Storage<D>) -> Result<bool, StorageError> {
    if known.broadcast.members.len() <= 1 {
        return Ok(false);
    }
    let newest = storage.capacity().map_err(StorageError::of("the directory"))?.newest;
    let free = storage.disk().free_bytes().map_err(StorageError::of("the directory"))?;
    Ok(free < newest + storage.wal_bytes())
}
