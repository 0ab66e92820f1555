//! The log writer: a thread that changes the data directory, so that the loop never waits for it.

use std::io;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use common::protocol::Group;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::disk::{DataDir, is_missing};

/// One change of the directory. After an error, no further one is made.
pub(super) type QueuedDiskOperation = Box<dyn FnOnce(&mut DataDir) -> io::Result<()> + Send>;

/// Changes that are made in their order.
pub(super) struct LogWriterJob {
    pub(super) changes: Vec<QueuedDiskOperation>,
    /// The records among them, whose sync is reported to the loop.
    pub(super) group: Option<Group>,
    /// A fault that slows the disk.
    pub(super) delay: Duration,
}

/// What the writer reports to the loop.
#[derive(Debug)]
pub(crate) enum DiskSyncOutcome {
    /// The group is durable, and took so long.
    Group(Group, Duration),
    /// A change has failed because this file, or the directory, was deleted or truncated. Later
    /// groups are reported without being written.
    Lost(&'static str),
    /// The disk has failed.
    Failed(io::Error),
}

impl DiskSyncOutcome {
    /// The writer has ended without a report.
    pub(crate) fn ended() -> Self {
        Self::Failed(io::Error::other("the log writer has panicked"))
    }
}

/// One group is synced at a time, and a loss or a failure is reported once.
const SYNCED_MAX: usize = 4;

/// Starts the thread. It ends when the sender is dropped and all jobs are done.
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
    // The loop ends only when the process does.
    let report = |synced| drop(outcomes.blocking_send(synced));
    let mut is_lost = false;
    for LogWriterJob { changes, group, delay } in jobs {
        let begun = Instant::now();
        if !delay.is_zero() {
            thread::sleep(delay);
        }
        if !is_lost && let Err(error) = changes.into_iter().try_for_each(|it| it(&mut disk)) {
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
