//! Writes snapshots to the disk in the background, one at a time.

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use common::node::Snapshot;
use common::storage::snapshot::{Content, Kind};
use common::storage::{Owner, is_full};
use tokio::sync::mpsc;

use crate::disk;
use crate::disk::integrity::truncation::FileLength;

/// The bounds of the wait before a snapshot is retried on a full disk. The wait doubles with each
/// failure. After a slow attempt, it may exceed these bounds (see [`SPACE_PAUSE_FACTOR`]).
///
/// The node retries only once it learns of the failure, so the wait is made by reporting the
/// failure late.
const SPACE_PAUSE_MIN: Duration = Duration::from_millis(100);
const SPACE_PAUSE_MAX: Duration = Duration::from_secs(10);
/// The wait after a failed snapshot is at least the attempt's duration multiplied by this factor. A
/// large snapshot writes a lot before it runs out of space, so quick retries would keep the disk
/// busy.
const SPACE_PAUSE_FACTOR: u32 = 64;

/// The capacity of the channel for results. It can be small, because only one snapshot of each kind
/// is written at a time.
const OUTCOMES_MAX: usize = 4;

/// The result of writing a snapshot: its kind, and `Some((log position, file length))` on success.
/// `None` is a failure that can be retried: the disk was full, or the unfinished file was deleted
/// or truncated.
pub(crate) type SnapshotWriteResult = io::Result<(Kind, Option<(u64, FileLength)>)>;

/// The data directory, for tasks that read and write snapshots in the background.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotDir {
    pub(crate) path: Arc<Path>,
    /// Whether writes are synced; false with `--fsync never`.
    pub(crate) sync: bool,
}

impl SnapshotDir {
    /// The index of the newest Raft snapshot on the disk. Causal snapshot files are never sent to
    /// peers.
    pub(crate) fn newest_snapshot(&self) -> io::Result<Option<u64>> {
        let mut newest = None;
        for entry in fs::read_dir(&self.path)? {
            newest =
                newest.max(entry?.file_name().to_str().and_then(|file| Kind::Raft.mark_of(file)));
        }
        Ok(newest)
    }
}

/// The handle of the task that writes snapshots.
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    snapshots: mpsc::UnboundedSender<(Owner, Snapshot)>,
}

impl SnapshotWriter {
    /// Starts the task that writes snapshots. The returned channel delivers the result of each
    /// write.
    pub(crate) fn start(files: SnapshotDir) -> (Self, mpsc::Receiver<SnapshotWriteResult>) {
        let (snapshots, coming) = mpsc::unbounded_channel();
        let (outcomes, outcomes_receiver) = mpsc::channel(OUTCOMES_MAX);
        tokio::spawn(run(files, coming, outcomes));
        (Self { snapshots }, outcomes_receiver)
    }

    pub(crate) fn write(&self, owner: Owner, snapshot: Snapshot) {
        // Sending fails only while the process is exiting.
        let _ = self.snapshots.send((owner, snapshot));
    }
}

async fn run(
    files: SnapshotDir,
    mut coming: mpsc::UnboundedReceiver<(Owner, Snapshot)>,
    outcomes: mpsc::Sender<SnapshotWriteResult>,
) {
    let mut waiting = VecDeque::new();
    let mut pauses = [SPACE_PAUSE_MIN; 2];
    loop {
        while let Ok(next) = coming.try_recv() {
            enqueue(&mut waiting, next);
        }
        let Some((owner, snapshot)) = waiting.pop_front() else {
            let Some(next) = coming.recv().await else { return };
            enqueue(&mut waiting, next);
            continue;
        };
        let files = files.clone();
        let begun = Instant::now();
        let kind = snapshot.kind();
        let writing = tokio::task::spawn_blocking(move || match &snapshot {
            Snapshot::Raft(snapshot) => write(&files, owner, &**snapshot),
            Snapshot::Causal(snapshot) => write(&files, owner, &**snapshot),
        });
        let outcome = writing.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        let next = &mut pauses[kind as usize];
        let pause = if matches!(outcome, Ok((_, None))) {
            let pause = *next;
            *next = SPACE_PAUSE_MAX.min(pause * 2);
            pause.max(begun.elapsed() * SPACE_PAUSE_FACTOR)
        } else {
            *next = SPACE_PAUSE_MIN;
            Duration::ZERO
        };
        // `pause` delays the report of a failure, and so the retry. Sleep in another task, so that
        // this loop can go on writing. If a Raft snapshot did not fit on the disk, a causal
        // snapshot still might, and vice versa.
        let outcomes = outcomes.clone();
        tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            // Sending fails only while the process is exiting.
            let _ = outcomes.send(outcome).await;
        });
    }
}

/// Queues a snapshot, which replaces a waiting one of the same kind. The replaced one is dropped on
/// another thread, because freeing a million keys would block the event loop for too long.
fn enqueue(waiting: &mut VecDeque<(Owner, Snapshot)>, next: (Owner, Snapshot)) {
    let Some(held) = waiting.iter_mut().find(|(_, held)| held.kind() == next.1.kind()) else {
        waiting.push_back(next);
        return;
    };
    let older = std::mem::replace(held, next);
    tokio::task::spawn_blocking(move || drop(older));
}

/// Writes a snapshot and logs the outcome. This blocks, so it must not run on the event loop.
///
/// Two failures return `Ok` with `None`, because a retry may succeed: the disk is full, or someone
/// has deleted or truncated the unfinished file.
fn write<C: Content>(files: &SnapshotDir, owner: Owner, snapshot: &C) -> SnapshotWriteResult {
    let mark = snapshot.mark();
    match disk::snapshot_file::write(&files.path, owner, snapshot, files.sync) {
        Ok(length) => {
            tracing::info!(kind = ?C::KIND, mark, bytes = length.bytes, "wrote a snapshot");
            Ok((C::KIND, Some((mark, length))))
        }
        Err(error) if is_full(&error) => {
            tracing::warn!(%error, "no disk space for a snapshot; the log is kept until there is");
            Ok((C::KIND, None))
        }
        // The temporary file was deleted or truncated, which is not fatal. If other data files are
        // gone too, the event loop detects that separately.
        Err(error) if disk::is_missing(&error) => {
            tracing::warn!(%error, "an unfinished snapshot was lost; the log is kept");
            Ok((C::KIND, None))
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use common::consensus::configuration::Configuration;
    use common::modes::raft;
    use distdb_protocol::clock::VectorClock;
    use distdb_protocol::identity::{ClusterId, NodeId};
    use distdb_protocol::modes::Mode;
    use distdb_protocol::term::{EntryId, Index, Term};
    use distdb_store::causal::hybrid::Timestamp;
    use distdb_store::kv::state::State;

    use super::*;

    fn raft(index: u64) -> Snapshot {
        let last = EntryId { term: Term(1), index: Index(index) };
        let configuration =
            Configuration::alone(NodeId(2), "node2".parse().expect("a name"), Default::default());
        let state = State::new(Mode::Raft);
        Snapshot::Raft(Box::new(raft::snapshot::Snapshot { last, configuration, state }))
    }

    fn causal(position: u64) -> Snapshot {
        Snapshot::Causal(Box::new(distdb_store::causal::Snapshot {
            position,
            clock: VectorClock::default(),
            lamport: 0,
            time: Timestamp::default(),
            ready: true,
            log: Vec::new(),
            sessions: Default::default(),
            store: Default::default(),
        }))
    }

    #[tokio::test]
    async fn a_deleted_directory_is_no_failure_of_the_disk() {
        let path = Arc::from(tempfile::tempdir().expect("a directory").path());
        let (snapshotter, mut outcomes) = SnapshotWriter::start(SnapshotDir { path, sync: false });
        snapshotter.write(Owner { cluster: ClusterId(1), node: NodeId(2) }, raft(5));
        assert_eq!(outcomes.recv().await.expect("it runs").ok(), Some((Kind::Raft, None)));
    }

    /// No kind waits for more than one snapshot of the other, however fast new ones come.
    #[tokio::test]
    async fn the_newest_of_each_kind_is_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = SnapshotDir { path: Arc::from(dir.path()), sync: false };
        let (snapshotter, mut outcomes) = SnapshotWriter::start(files.clone());
        let owner = Owner { cluster: ClusterId(1), node: NodeId(2) };
        // There is only one thread, so nothing is taken before this waits.
        for snapshot in [raft(5), raft(7), causal(3), raft(9), causal(20)] {
            snapshotter.write(owner, snapshot);
        }
        for expected in [(Kind::Raft, 9), (Kind::Causal, 20)] {
            let outcome = outcomes.recv().await.expect("it runs").expect("free space");
            assert_eq!(outcome.1.map(|(mark, _)| (outcome.0, mark)), Some(expected));
        }
        let names = fs::read_dir(dir.path()).expect("a directory");
        let mut names: Vec<_> = names.map(|entry| entry.expect("an entry").file_name()).collect();
        names.sort();
        assert_eq!(names, ["causal-0000000000000014", "snapshot-0000000000000009"]);
        assert_eq!(files.newest_snapshot().expect("a directory"), Some(9), "for peers");
    }
}
