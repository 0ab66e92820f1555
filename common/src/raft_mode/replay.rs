//! A restart that applies the log while it is read, and holds no more than a running node.

use crate::config::Config;
use crate::raft::record::Record;
use crate::raft::{self, Raft, RecoverError};
use crate::raft_mode::RaftMode;
use crate::raft_mode::snapshot::Snapshot;

/// A [`RaftMode`] that gets the records of its log one at a time. See [`RaftMode::recover`].
#[derive(Debug)]
pub(crate) struct Replay {
    raft_mode: RaftMode,
    log: raft::Replay,
    founds: bool,
    /// Whether applied entries stay in memory.
    keeps_log: bool,
}

impl Replay {
    pub(crate) fn new(
        config: Config,
        founds: bool,
        snapshot: Option<Snapshot>,
        keeps_log: bool,
    ) -> Self {
        let founds = founds && snapshot.is_none();
        let (covered, state) = Snapshot::split(snapshot, config.mode);
        let raft = Raft::blank(config.clone(), covered);
        let raft_mode = RaftMode::over(config, raft, state);
        Self { raft_mode, log: raft::Replay::default(), founds, keeps_log }
    }

    /// Repeats the next record.
    pub(crate) fn add(&mut self, record: Record) {
        let Self { raft_mode, log, .. } = self;
        log.add(&mut raft_mode.raft, record);
        log.pass_committed(&mut raft_mode.raft);
        raft_mode.apply_silently();
        raft_mode.state.history.sweep(usize::MAX);
        if !self.keeps_log {
            raft_mode.raft.drop_replayed();
        }
    }

    /// The result, after the last record.
    pub(crate) fn finish(mut self) -> Result<RaftMode, RecoverError> {
        self.log.finish(&mut self.raft_mode.raft, self.founds)?;
        self.raft_mode.apply_silently();
        Ok(self.raft_mode)
    }
}
