//! The log writer: a thread that makes the changes to the data directory, so that the event loop
//! does not wait for the disk.

use std::io;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use common::step::Group;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::disk::{DataDir, is_missing};

/// One change to the data directory. If it fails, the log writer makes no further changes.
pub(super) type QueuedDiskOperation = Box<dyn FnOnce(&mut DataDir) -> io::Result<()> + Send>;

/// A batch of changes that the log writer makes in order.
pub(super) struct LogWriterJob {
    pub(super) changes: Vec<QueuedDiskOperation>,
    /// The group commit that this job writes, or `None` if the job is not one. The log writer
    /// reports this id to the event loop once the job's log records are durable.
    pub(super) group: Option<Group>,
    /// How long to sleep before the job, to simulate a slow disk. Zero unless that fault is
    /// injected.
    pub(super) delay: Duration,
}

/// A report from the log writer to the event loop.
#[derive(Debug)]
pub(crate) enum DiskSyncOutcome {
    /// The log records of this group commit are durable. Writing and syncing them took the given
    /// time.
    Group(Group, Duration),
    /// A disk operation has failed because the named file, or the data directory, was deleted or
    /// truncated. The node then refuses writes and disconnects from its peers.
    ///
    /// The log writer writes nothing more. It still reports each group commit as finished, so that
    /// the event loop is not left waiting for one. By then, the node no longer confirms any write
    /// to a client.
    Lost(&'static str),
    /// The disk has failed.
    Failed(io::Error),
}

impl DiskSyncOutcome {
    /// The outcome to assume if the log writer's thread has closed its channel without reporting a
    /// failure. That happens only if the thread has panicked.
    pub(crate) fn ended() -> Self {
        Self::Failed(io::Error::other("the log writer has panicked"))
    }
}

/// The capacity of the channel from the log writer to the event loop. It can be small: only one
/// group commit is in progress at a time, and a lost file or a disk failure is reported only once.
const SYNCED_MAX: usize = 4;

/// Starts the log writer's thread. It ends when the job sender is dropped and all jobs are done.
pub(super) fn start(
    disk: DataDir,
) -> io::Result<(mpsc::Sender<LogWriterJob>, Receiver<DiskSyncOutcome>)> {
    let (jobs, coming) = mpsc::channel();
    let (outcomes, synced) = channel(SYNCED_MAX);
    thread::Builder::new()
        .name("log writer".to_owned())
        .spawn(move || run(disk, &coming, &outcomes))?;
    Ok((jobs, synced))
}

fn run(mut disk: DataDir, jobs: &mpsc::Receiver<LogWriterJob>, outcomes: &Sender<DiskSyncOutcome>) {
    // Sending fails only if the event loop has ended, and the process with it.
    let report = |synced| drop(outcomes.blocking_send(synced));
    let mut is_lost = false;
    for LogWriterJob { changes, group, delay } in jobs {
        let begun = Instant::now();
        if !delay.is_zero() {
            thread::sleep(delay);
        }
        if !is_lost && let Err(error) = changes.into_iter().try_for_each(|change| change(&mut disk))
        {
            let any = is_missing(&error).then_some("*");
            let Some(file) = disk.lost_file(false).or(any) else {
                return report(DiskSyncOutcome::Failed(error));
            };
            is_lost = true;
            report(DiskSyncOutcome::Lost(file));
        }
        if let Some(group) = group {
            report(DiskSyncOutcome::Group(group, begun.elapsed()));
        }
    }
}
