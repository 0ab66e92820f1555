//! The logic of `backup --follow`. This *follower* keeps the directory of a continuous backup up to
//! date, and survives crashes.
//!
//! A full backup is renamed into place. Changes are appended and synced, and a partly written
//! (*torn*) tail is removed before the next append. So the directory can be copied or restored at
//! any time.
//!
//! Changes are appended only if they begin with the state at which the chain ends. The revision
//! alone does not prove that: a node that was rolled back to an older copy reuses revisions.

use std::io::{self, Read};
use std::time::Duration;

use distdb_protocol::ops::backup::{Backup, BackupMore, BackupPiece};
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::{Time, millis};

use crate::backup::directory::{BackupChainProgress, Chain, Keep};
use crate::backup::format::{BackupError, Reader, Summary};
use crate::backup::restore::{may_succeed, restore};
use crate::backup::retention::{self, ClockReadings};
use crate::backup::timeline::{Damage, Scan, survey};
use crate::kv::history::SET_BACK_MS_MAX;

/// The temporary file names under which a full backup and a progress file are written, before they
/// are renamed into place.
const UNFINISHED: &str = "full.next.unfinished";
const UNFINISHED_NOTE: &str = "full.note.unfinished";

/// The most expired backup chains that `backup --follow` deletes for each new full backup. If both
/// its own clock and the leader's jump ahead, every chain looks expired; the limit prevents losing
/// all of them at once.
const PRUNED_MAX: usize = 3;

/// The file operations that `backup --follow` ([`Follower`]) needs on its backup directory. The
/// methods fail only on disk errors.
pub trait Folder {
    /// Lists all files, including those in subdirectories, in the form that [`Chain::among`] takes.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Opens a file to read it.
    fn open(&self, name: &str) -> io::Result<Box<dyn Read>>;

    /// Truncates a file to `offset`, which must not exceed its length, and appends `bytes`. If
    /// `offset` is 0, a missing file is created.
    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes the most recently written file durable, including its directory entry.
    fn sync(&mut self) -> io::Result<()>;

    /// Renames a file durably. The new name may be in a new subdirectory.
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&mut self, name: &str) -> io::Result<()>;
}

/// A node's answer to a request for a backup.
#[derive(Debug)]
pub enum Answer {
    Piece(BackupPiece),
    /// The node no longer has the requested changes: the error `compacted`.
    Compacted,
    /// The cluster's data is older than the requested revision, as after a rollback.
    ///
    /// Use this only if a linearizable read got the error `behind`, and never for a timeout. It
    /// makes `backup --follow` assume a rollback and start a new full backup.
    Behind,
}

/// An event or a warning that a [`Follower`] reports to the operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Notice {
    #[error("{0}; beginning with a full backup")]
    Damaged(Damage),
    #[error(
        "the cluster no longer has the changes after revision {0}; beginning with a full backup"
    )]
    Compacted(u64),
    #[error(
        "the cluster's history differs from the backup at revision {0}, so the cluster may have \
         been rolled back to an older copy; beginning with a full backup"
    )]
    Replaced(u64),
    #[error("the backups of revisions that the cluster has lost were moved to {0}")]
    Moved(String),
    /// The clock of the machine that runs `backup --follow` differs from the leader's by this many
    /// milliseconds.
    #[error(
        "warning: the clocks of this machine and of the leader differ by {}; backups are kept \
         longer, and the times for --at are the leader's",
        humantime::format_duration(Duration::from_secs(.0 / 1_000))
    )]
    Clocks(u64),
}

/// Why one update of a continuous backup ([`Follower::step`]) failed. The update may be retried on
/// a new connection.
#[derive(Debug)]
pub enum FollowError<E> {
    /// A request to the node has failed.
    Node(E),
    Disk(io::Error),
    /// The node has sent something that is not a backup.
    Unreadable(BackupError),
    /// The backup directory belongs to another cluster. The field is the last revision that is
    /// backed up there.
    Foreign(u64),
}

impl<E> From<io::Error> for FollowError<E> {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

/// A callback through which `backup --follow` sends a request to a node, and gets the answer.
pub type Ask<'a, E> = &'a mut dyn FnMut(Request) -> Result<Answer, E>;

/// Writes the directory of a continuous backup.
#[derive(Debug)]
pub struct Follower<F> {
    folder: F,
    options: Backup,
    keep: Keep,
    /// Where the next incremental backup is appended; `None` if a new full backup is needed first.
    end: Option<BackupChainEnd>,
    /// Whether the cluster was found to be rolled back to an older copy of its data. Its changes
    /// then can't be appended to the newest backup.
    is_replaced: bool,
    /// A reference point for estimating the cluster's current time: the local monotonic time at
    /// which the last stored backup was requested, and that backup's timestamp in Unix
    /// milliseconds.
    clock: Option<(Time, u64)>,
    /// The last reading of this machine's wall clock, in Unix milliseconds, and the monotonic time
    /// from which to count on.
    ///
    /// The reading is supplied without a monotonic time. So that part starts as `None`, and the
    /// next `step` sets it to its `now`.
    own_clock: (u64, Option<Time>),
    /// Whether expired backups have been deleted at least once since `backup --follow` started.
    has_pruned: bool,
    notices: Vec<Notice>,
}

#[derive(Debug)]
struct BackupChainEnd {
    chain: Chain,
    began_ms: u64,
    /// When the full backup was taken, by the clock of the machine that runs `backup --follow`.
    /// `None` if that clock agreed with the leader's.
    ///
    /// A backup expires only once it is too old by both clocks. So one wrong clock can't get it
    /// deleted early.
    own_ms: Option<u64>,
    last: Summary,
    /// The length of the chain's file of changes.
    bytes: u64,
}

impl<F: Folder> Follower<F> {
    /// Opens a backup directory, to continue its newest backup if that is intact. `unix_ms` is the
    /// current time by this machine's clock.
    ///
    /// Expired backups are not deleted yet: they are dated by the leader's clock, which only a
    /// node's reply reveals. They are deleted before that reply is stored, which frees space in
    /// case the disk is full.
    ///
    /// # Errors
    ///
    /// Fails if the directory can't be read.
    pub fn open(folder: F, options: Backup, keep: Keep, unix_ms: u64) -> io::Result<Self> {
        let mut follower = Self {
            folder,
            options,
            keep,
            end: None,
            is_replaced: false,
            clock: None,
            own_clock: (unix_ms, None),
            has_pruned: false,
            notices: Vec::new(),
        };
        match follower.scan_newest()? {
            Some(Scan { damage: Some(damage), .. }) => {
                follower.notices.push(Notice::Damaged(damage));
            }
            Some(Scan { chain, ends: Some((first, last)), bytes, note, .. }) => {
                let began_ms = first.head.unix_ms;
                let own_ms = note.own_ms;
                follower.end = Some(BackupChainEnd { chain, began_ms, own_ms, last, bytes });
            }
            Some(_) | None => {}
        }
        Ok(follower)
    }

    /// Updates this machine's wall-clock time, in case the system clock was corrected. `unix_ms` is
    /// taken to be the time at which [`Self::step`] is called next.
    pub fn set_clock(&mut self, unix_ms: u64) {
        self.own_clock = (unix_ms, None);
    }

    /// Removes and returns the notices that have accumulated for the operator.
    pub fn notices(&mut self) -> impl Iterator<Item = Notice> {
        self.notices.drain(..)
    }

    /// Brings the directory up to date: fetches the latest changes, and a full backup if one is
    /// due.
    ///
    /// # Errors
    ///
    /// Fails if a request or the disk fails, if the node's data is unreadable, or if the directory
    /// belongs to another cluster.
    pub fn step<E>(&mut self, now: Time, send: Ask<'_, E>) -> Result<(), FollowError<E>> {
        self.own_clock.1.get_or_insert(now);
        let is_gone = |end: &mut BackupChainEnd| self.folder.open(&end.chain.full()).is_err();
        self.end.take_if(is_gone);
        if let Some(notice) = self.add_changes(now, send)? {
            self.is_replaced = matches!(notice, Notice::Replaced(_));
            self.notices.push(notice);
            self.end = None;
        }
        let Some(end) = &self.end else {
            return self.add_full(Request::Backup(self.options.clone()), now, send);
        };
        let now_ms = self.clock.map_or(end.began_ms, |(at, ms)| ms + millis(now.since(at)));
        if end.bytes > 0 && now_ms.abs_diff(end.began_ms) >= millis(self.keep.step()) {
            // A new full backup is due. Have the node write it from the same snapshot as the
            // incremental backup that was just stored, so that no revision is missing between the
            // two.
            self.add_full(Request::BackupMore(BackupMore { full: true }), now, send)?;
        }
        Ok(())
    }

    /// Records on disk that the backup has all changes up to `until_ms`, by the leader's clock.
    /// Without this record, a restore can't tell an idle cluster from a backup that had stopped.
    ///
    /// Call this after a successful [`Self::step`], with a time no later than the start of that
    /// step.
    ///
    /// # Errors
    ///
    /// Fails if the progress file can't be written.
    pub fn confirm(&mut self, until_ms: u64) -> io::Result<()> {
        let Some(BackupChainEnd { chain, bytes, own_ms, .. }) = self.end else { return Ok(()) };
        self.write_note(chain, BackupChainProgress { bytes, until_ms, is_replaced: false, own_ms })
    }

    /// Fetches an incremental backup from the node, and appends it to the newest backup on disk.
    /// Returns `Some(reason)` if the node can't continue that backup. The caller must then take a
    /// new full backup.
    fn add_changes<E>(
        &mut self,
        now: Time,
        send: Ask<'_, E>,
    ) -> Result<Option<Notice>, FollowError<E>> {
        let Some(end) = &self.end else { return Ok(None) };
        let revision = end.last.head.revision;
        let cluster = Some(end.last.head.cluster);
        let options = Backup { since: Some(revision), cluster, ..self.options.clone() };
        let mut pieces = match send(Request::Backup(options)).map_err(FollowError::Node)? {
            Answer::Piece(piece) if piece.data_b64.as_bytes().is_empty() => return Ok(None),
            Answer::Piece(piece) => BackupSectionDownload::new(piece, send),
            Answer::Compacted => return Ok(Some(Notice::Compacted(revision))),
            Answer::Behind => return Ok(Some(Notice::Replaced(revision))),
        };
        let summary = pieces.summary()?;
        self.prune_once(now, summary.head.unix_ms)?;
        let Self { folder, end: Some(end), .. } = self else {
            unreachable!("the newest chain stays")
        };
        let is_continued = match summary.continues(&end.last) {
            Some(is_continued) => is_continued,
            None => pieces
                .read_all()
                .and_then(|()| Ok(can_restore_with(folder, end, &pieces.bytes)?))?,
        };
        if !is_continued {
            return pieces.drain(|_| Ok(())).map(|()| Some(Notice::Replaced(revision)));
        }
        let bytes = pieces.store(folder, &end.chain.changes(), end.bytes)?;
        self.clock = Some((now, summary.head.unix_ms));
        end.last = summary;
        end.bytes = bytes;
        Ok(None)
    }

    fn add_full<E>(
        &mut self,
        request: Request,
        now: Time,
        send: Ask<'_, E>,
    ) -> Result<(), FollowError<E>> {
        let mut pieces = BackupSectionDownload::new(piece(send, request)?, send);
        self.prune_once(now, pieces.summary()?.head.unix_ms)?;
        let stored = pieces.store(&mut self.folder, UNFINISHED, 0);
        // Remove the partial file after an error, so that it does not keep a full disk full.
        stored.inspect_err(|_| drop(self.folder.remove(UNFINISHED)))?;
        let last = Reader::new(self.folder.open(UNFINISHED)?).only();
        let last = last.map_err(FollowError::Unreadable)?;
        let revision = last.head.revision;
        let began_ms = last.head.unix_ms;
        // Backups are sorted by revision, then by the time in their file names. The new one must
        // sort last even if a clock was set back. So date it after any existing backup of the same
        // revision.
        let equal = self.chains()?.into_iter().rfind(|chain| chain.revision == revision);
        let chain =
            Chain { revision, unix_ms: began_ms.max(equal.map_or(0, |other| other.unix_ms + 1)) };
        let moved = self.move_newer_chains_aside(chain, &last);
        moved.inspect_err(|_| drop(self.folder.remove(UNFINISHED)))?;
        let own_ms = self.own_ms_unless_near(now, began_ms);
        if own_ms.is_some() {
            self.write_note(
                chain,
                BackupChainProgress { own_ms, ..BackupChainProgress::default() },
            )?;
        }
        self.folder.rename(UNFINISHED, &chain.full())?;
        self.end = Some(BackupChainEnd { chain, began_ms, own_ms, last, bytes: 0 });
        self.clock = Some((now, began_ms));
        self.is_replaced = false;
        self.notices.extend(own_ms.map(|own_ms| Notice::Clocks(own_ms.abs_diff(began_ms))));
        Ok(self.prune(now, began_ms)?)
    }

    fn own_ms(&self, now: Time) -> u64 {
        let (unix_ms, read_at) = self.own_clock;
        unix_ms + millis(now.since(read_at.unwrap_or(now)))
    }

    fn own_ms_unless_near(&self, now: Time, leader_ms: u64) -> Option<u64> {
        Some(self.own_ms(now)).filter(|own_ms| own_ms.abs_diff(leader_ms) > SET_BACK_MS_MAX)
    }

    /// Makes `new` the newest full backup in the directory, by moving those that sort after it to a
    /// subdirectory. Such backups exist after a rollback of the cluster, because backups sort by
    /// revision.
    ///
    /// It first checks that the directory belongs to this cluster, and removes any half-written
    /// incremental backup.
    fn move_newer_chains_aside<E>(
        &mut self,
        new: Chain,
        full: &Summary,
    ) -> Result<(), FollowError<E>> {
        let Some(newest) = self.scan_newest()? else { return Ok(()) };
        let head = newest.ends.as_ref().map(|(_, last)| &last.head);
        let revision = head.map_or(newest.chain.revision, |head| head.revision);
        let other = head.map(|head| head.cluster).filter(|cluster| *cluster != full.head.cluster);
        let is_back = revision > new.revision;
        let is_certain = self.options.is_linearizable();
        let is_foreign = match other {
            Some(other) => is_back || !may_succeed(full.head.cluster, new.revision, other),
            None => is_back && !(is_certain && head.is_some()),
        };
        if is_foreign {
            return Err(FollowError::Foreign(revision));
        }
        if newest.is_torn && newest.damage.is_none() {
            self.folder.write(&newest.chain.changes(), newest.bytes, &[])?;
            self.folder.sync()?;
        }
        self.is_replaced |= is_back;
        let names = self.folder.names()?;
        let aside = new.replaced();
        let later = self.chains()?.into_iter().filter(|chain| *chain > new).rev();
        let files: Vec<_> =
            later.flat_map(Chain::files).filter(|file| names.contains(file)).collect();
        for file in &files {
            self.folder.rename(file, &format!("{aside}/{file}"))?;
        }
        self.notices.extend(files.first().map(|_| Notice::Moved(aside)));
        let newest = if files.is_empty() { Some(newest) } else { self.scan_newest()? };
        Ok(newest.map_or(Ok(()), |newest| self.close(&newest, full))?)
    }

    /// Writes the final progress file of the backup chain `scan`, because the full backup `next`
    /// starts a new chain. It records the length of the incremental changes, so that a later
    /// truncation of their file is detected.
    fn close(&mut self, scan: &Scan, next: &Summary) -> io::Result<()> {
        let is_replaced = self.is_replaced || scan.note.is_replaced;
        let until_ms = if scan.note.bytes == scan.bytes { scan.note.until_ms } else { 0 };
        let until_ms = if scan.leads_to(next) { next.head.unix_ms } else { until_ms };
        self.write_note(
            scan.chain,
            BackupChainProgress { bytes: scan.bytes, until_ms, is_replaced, ..scan.note },
        )
    }

    fn write_note(&mut self, chain: Chain, note: BackupChainProgress) -> io::Result<()> {
        self.folder.write(UNFINISHED_NOTE, 0, &note.to_bytes())?;
        self.folder.sync()?;
        self.folder.rename(UNFINISHED_NOTE, &chain.note())
    }

    fn prune_once(&mut self, now: Time, leader_ms: u64) -> io::Result<()> {
        if self.has_pruned { Ok(()) } else { self.prune(now, leader_ms) }
    }

    fn prune(&mut self, now: Time, leader_ms: u64) -> io::Result<()> {
        self.has_pruned = true;
        let names = self.folder.names()?;
        let chains = Chain::traces_among(&names);
        // Remove progress files whose backups are gone: version 0.2.0 deletes expired backups, but
        // leaves these files behind.
        let noted = Chain::with_any(&["followed"], &names)
            .into_iter()
            .filter(|chain| !chains.contains(chain));
        for chain in noted {
            self.folder.remove(&chain.note())?;
        }
        let open = |name: &str| self.folder.open(name);
        let start = |chain: &Chain| {
            ClockReadings::new(chain.unix_ms, BackupChainProgress::of(*chain, &open).own_ms)
        };
        let starts: Vec<_> = chains.iter().map(start).collect();
        let now = ClockReadings::new(leader_ms, Some(self.own_ms(now)));
        let surplus = retention::surplus(&self.keep, &starts, now).into_iter().take(PRUNED_MAX);
        let mut files =
            surplus.flat_map(|at| chains[at].files()).filter(|file| names.contains(file));
        files.try_for_each(|file| self.folder.remove(&file))
    }

    fn chains(&self) -> io::Result<Vec<Chain>> {
        Ok(Chain::among(self.folder.names()?.into_iter()))
    }

    fn scan_newest(&self) -> io::Result<Option<Scan>> {
        let newest = self.chains()?.pop();
        Ok(survey(newest.as_slice(), |name| self.folder.open(name)).0.pop())
    }
}

/// Checks by a trial restore whether the incremental backup `section` can be appended to the backup
/// that ends at `end`.
///
/// This takes as much memory as a node, so it is used only if the headers lack the hashes to
/// compare. That happens if distdb 0.2.0 wrote one of the two backups, or just after a compaction.
fn can_restore_with(
    folder: &impl Folder,
    end: &BackupChainEnd,
    section: &[u8],
) -> io::Result<bool> {
    let changes = match end.bytes {
        0 => Box::new(io::empty()),
        _ => folder.open(&end.chain.changes())?,
    };
    match restore(folder.open(&end.chain.full())?, changes.take(end.bytes).chain(section), None) {
        Err(BackupError::Io(error)) => Err(error),
        outcome => Ok(outcome.is_ok()),
    }
}

fn piece<E>(send: Ask<'_, E>, request: Request) -> Result<BackupPiece, FollowError<E>> {
    match send(request).map_err(FollowError::Node)? {
        Answer::Piece(piece) => Ok(piece),
        Answer::Compacted | Answer::Behind => Err(FollowError::Unreadable(BackupError::Truncated)),
    }
}

/// A full or incremental backup that is being downloaded from a node, piece by piece.
struct BackupSectionDownload<'a, E> {
    /// The part of the backup that has been downloaded, but not yet written to disk.
    bytes: Vec<u8>,
    has_more: bool,
    send: Ask<'a, E>,
}

impl<'a, E> BackupSectionDownload<'a, E> {
    fn new(first: BackupPiece, send: Ask<'a, E>) -> Self {
        Self { bytes: first.data_b64.as_bytes().to_vec(), has_more: first.more, send }
    }

    fn fetch(&mut self) -> Result<(), FollowError<E>> {
        let piece = piece(self.send, Request::BackupMore(BackupMore::new()))?;
        self.bytes.extend(piece.data_b64.as_bytes());
        self.has_more = piece.more;
        Ok(())
    }

    fn summary(&mut self) -> Result<Summary, FollowError<E>> {
        loop {
            match Reader::new(&*self.bytes).summary().transpose() {
                Some(Err(BackupError::Truncated)) | None if self.has_more => self.fetch()?,
                read => {
                    let read = read.unwrap_or(Err(BackupError::Truncated));
                    return read.map_err(FollowError::Unreadable);
                }
            }
        }
    }

    fn read_all(&mut self) -> Result<(), FollowError<E>> {
        while self.has_more {
            self.fetch()?;
        }
        Ok(())
    }

    fn drain(
        &mut self,
        mut take: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), FollowError<E>> {
        take(&self.bytes)?;
        while self.has_more {
            self.bytes.clear();
            self.fetch()?;
            take(&self.bytes)?;
        }
        Ok(())
    }

    /// Downloads the rest of the backup, writes it to the file `name` at `offset`, and syncs the
    /// file. Returns the file's new length.
    fn store(
        &mut self,
        folder: &mut impl Folder,
        name: &str,
        mut offset: u64,
    ) -> Result<u64, FollowError<E>> {
        self.drain(|bytes| {
            folder.write(name, offset, bytes)?;
            offset += bytes.len() as u64;
            Ok(())
        })?;
        Ok(folder.sync().map(|()| offset)?)
    }
}
