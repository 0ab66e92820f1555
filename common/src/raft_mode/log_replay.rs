//! Applies the log while it is read at a restart, so that this needs no more memory than a running
//! node.

use crate::config::Config;
use crate::raft::record::Record;
use crate::raft::{self, Raft, RecoverError};
use crate::raft_mode::RaftMode;
use crate::raft_mode::replica::Replica;
use crate::raft_mode::snapshot::Snapshot;

/// A [`RaftMode`] that gets the records of its log one at a time. See [`RaftMode::recover`].
#[derive(Debug)]
pub(crate) struct RaftModeLogReplay {
    replica: Replica,
    log: raft::RaftLogReplay,
    bootstraps: bool,
    /// Whether applied entries stay in memory.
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
        Self { replica, log: raft::RaftLogReplay::default(), bootstraps, keeps_log }
    }

    /// Repeats the next record.
    pub(crate) fn add(&mut self, record: Record) {
        let Self { replica, log, .. } = self;
        log.add(replica.raft_mut(), record);
        log.pass_committed(replica.raft_mut());
        replica.apply_replayed();
        if !self.keeps_log {
            replica.raft_mut().drop_replayed();
        }
    }

    /// The result, after the last record.
    pub(crate) fn finish(mut self) -> Result<RaftMode, RecoverError> {
        self.log.finish(self.replica.raft_mut(), self.bootstraps)?;
        self.replica.apply_silently();
        Ok(RaftMode::over(self.replica))
    }
}
