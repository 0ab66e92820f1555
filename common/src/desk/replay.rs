//! A restart that applies the log while it is read, and holds no more than a running node.

use crate::config::Config;
use crate::desk::Desk;
use crate::desk::snapshot::Snapshot;
use crate::raft::record::Record;
use crate::raft::{self, Raft, RecoverError};

/// A desk that gets the records of its log one at a time. See [`Desk::recover`].
#[derive(Debug)]
pub(crate) struct Replay {
    desk: Desk,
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
        let desk = Desk::over(config, raft, state);
        Self { desk, log: raft::Replay::default(), founds, keeps_log }
    }

    /// Repeats the next record.
    pub(crate) fn add(&mut self, record: Record) {
        let Self { desk, log, .. } = self;
        log.add(&mut desk.raft, record);
        log.pass_committed(&mut desk.raft);
        desk.apply_silently();
        desk.state.history.sweep(usize::MAX);
        if !self.keeps_log {
            desk.raft.drop_replayed();
        }
    }

    /// The desk, after the last record.
    pub(crate) fn finish(mut self) -> Result<Desk, RecoverError> {
        self.log.finish(&mut self.desk.raft, self.founds)?;
        self.desk.apply_silently();
        Ok(self.desk)
    }
}
