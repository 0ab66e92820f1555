//! Applies the log record by record while it is read at startup, so that a restart needs no more
//! memory than a running node.

use crate::config::Config;
use crate::consensus::record::Record;
use crate::consensus::{self, Raft, RecoverError};
use crate::modes::raft::RaftMode;
use crate::modes::raft::replica::Replica;
use crate::modes::raft::snapshot::Snapshot;

/// Restores a [`RaftMode`] like [`RaftMode::recover`], but from one log record at a time.
#[derive(Debug)]
pub(crate) struct RaftModeLogReplay {
    replica: Replica,
    log: consensus::RaftLogReplay,
    bootstraps: bool,
    /// Whether all replayed log entries stay in memory after they are applied. If not, the oldest
    /// ones beyond `log_memory_bytes` are dropped, which bounds the memory that a restart needs.
    keeps_log: bool,
}

impl RaftModeLogReplay {
    pub(crate) fn new(
        config: Config,
        bootstraps: bool,
        snapshot: Option<Snapshot>,
        keeps_log: bool,
    ) -> Self {
        let bootstraps = bootstraps && snapshot.is_none();
        let (covered, state) = Snapshot::split(snapshot, config.mode);
        let raft = Raft::blank(config.clone(), covered);
        let replica = Replica::new(config, raft, state);
        Self { replica, log: consensus::RaftLogReplay::default(), bootstraps, keeps_log }
    }

    /// Replays the next log record, and applies the entries that are then known to be committed.
    pub(crate) fn add(&mut self, record: Record) {
        let Self { replica, log, .. } = self;
        log.add(replica.raft_mut(), record);
        log.pass_committed(replica.raft_mut());
        replica.apply_replayed();
        if !self.keeps_log {
            replica.raft_mut().drop_replayed();
        }
    }

    /// Returns the restored `RaftMode`. Call this after the last record.
    pub(crate) fn finish(mut self) -> Result<RaftMode, RecoverError> {
        self.log.finish(self.replica.raft_mut(), self.bootstraps)?;
        self.replica.apply_silently();
        Ok(RaftMode::from_replica(self.replica))
    }
}
