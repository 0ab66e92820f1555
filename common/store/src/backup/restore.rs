//! Restores the contents of a node from sections, and turns them into a new cluster.

use std::io::{self, Read};

use distdb_protocol::identity::ClusterId;
use distdb_protocol::ops::keys::Moment;

use crate::backup::Contents;
use crate::backup::assembly::RestoreAssembler;
use crate::backup::directory::{BackupChainProgress, Chain};
use crate::backup::format::{BackupError, Reader};
use crate::backup::section::IncrementalBackupSection;
use crate::backup::seek::{Doubt, RestorePointSearch};
use crate::backup::timeline::{ABSENT, Cover, Damage, RestorePointWalk, Scan, is_absent};

/// How far a restored cluster advances its revision, if it can't derive a new one from the clock.
/// Revisions serve as fencing tokens. The old cluster may have issued more of them after the
/// backup, and those must not be issued again.
pub const REVISION_GAP: u64 = 1 << 32;

/// The bits of the cluster id that a broadcast-mode cluster keeps when it is restored from a
/// backup.
///
/// `backup --follow` must tell a restored cluster from an unrelated one. A restore normally shows
/// in a huge revision, but broadcast mode has no cluster-wide revision. So these bits serve
/// instead.
const INHERITED_ID_BITS: u64 = 0xffff_ffff;

/// The result of restoring a backup.
#[derive(Debug)]
pub struct Restored {
    pub contents: Contents,
    /// The highest revision that the backed-up cluster is known to have reached. It may be later
    /// than the restored revision.
    pub reached: u64,
    /// Set if the backup ends before the time to restore, or has a gap there. `contents` is then the
    /// last state before that, and may lack later changes.
    pub uncovered: Option<Doubt>,
}

impl Restored {
    /// Returns a warning that a restore by time may have picked the wrong state, because the
    /// restored history shows that a clock was set back. Returns `None` if no clock was, or if
    /// `until` is not a time.
    pub fn clock_doubt(&self, until: Option<Moment>) -> Option<Doubt> {
        let set_back = self.contents.state.history.set_back();
        set_back.filter(|_| matches!(until, Some(Moment::UnixMs(_)))).map(Doubt::Clock)
    }
}

/// Restores the `full` backup and the incremental backups in `changes`, up to the moment `until`,
/// or else to their end. An incomplete last incremental backup is ignored, because it was still
/// being written.
///
/// # Errors
///
/// Fails if the backup is unreadable or damaged, or does not have the requested moment.
pub fn restore(
    full: impl Read,
    mut changes: impl Read,
    until: Option<Moment>,
) -> Result<Restored, BackupError> {
    let parts = RestoreAssembler::read(Reader::new(full))?;
    let Some(until) = until else { return Ok(replay(parts, changes, None)?.0) };
    let mut bytes = Vec::new();
    changes.read_to_end(&mut bytes)?;
    let mut seek = RestorePointSearch::new(until);
    let mut last = parts.summary().clone();
    let mut scan = Scan::new(Chain { revision: last.head.revision, unix_ms: last.head.unix_ms });
    let mut walk = RestorePointWalk::new(|stop| seek.add(stop));
    walk.start(&last, Cover::Gap);
    let walked = walk.changes(&*bytes, &mut last, &mut scan);
    if let (Err(error), Some(_)) = (walked, seek.open_end()) {
        return Err(good_up_to(last.head.revision, error));
    }
    let (stop, doubts) = seek.finish()?;
    let (restored, _) = replay(parts, &*bytes, Some((stop.count, until)))?;
    let reached = restored.reached.max(last.head.revision);
    Ok(Restored { reached, uncovered: uncovered(&doubts), ..restored })
}

fn uncovered(doubts: &[Doubt]) -> Option<Doubt> {
    doubts.iter().find(|doubt| matches!(doubt, Doubt::Gap(_) | Doubt::End(_))).cloned()
}

/// Why a directory can't be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Damage(#[from] Damage),
    #[error(transparent)]
    Other(#[from] BackupError),
}

/// Restores the cluster's data from a backup directory, as of the revision or time `until`. With
/// `None`, it restores the newest data. Also returns warnings if the result may not be exact.
///
/// `chains` lists the directory's backups, and `open` opens one of its files by name.
///
/// # Errors
///
/// Fails if a needed file is damaged or can't be opened. Also fails if the backups lack the
/// requested revision, or begin after the requested time. A time that occurred twice, because a
/// clock was set back, may be refused too.
pub fn restore_moment<R: Read>(
    chains: &[Chain],
    until: Option<Moment>,
    open: impl Fn(&str) -> io::Result<R>,
) -> Result<(Restored, Vec<Doubt>), RestoreError> {
    let newest = *chains.last().ok_or(BackupError::Missing("it contains no backup".to_owned()))?;
    let first_try = match until {
        Some(until) => seek_and_replay(chains, until, false, &open),
        None => replay_chain(newest, None, &open).map_err(Into::into),
    };
    match first_try {
        // A backup file is damaged. Search the whole directory again, this time verifying every
        // file. Another full backup and its changes may still cover the requested point, or, if
        // none was requested, give the newest intact state.
        Err(RestoreError::Damage(damage)) if !matches!(damage.error, BackupError::After(..)) => {
            let later = Moment::Revision(u64::MAX);
            match seek_and_replay(chains, until.unwrap_or(later), true, &open) {
                Err(RestoreError::Other(_)) if until.is_none() => Err(damage.into()),
                outcome => outcome,
            }
        }
        outcome => outcome,
    }
}

fn seek_and_replay<R: Read>(
    chains: &[Chain],
    until: Moment,
    is_thorough: bool,
    open: &impl Fn(&str) -> io::Result<R>,
) -> Result<(Restored, Vec<Doubt>), RestoreError> {
    let mut seek = RestorePointSearch::new(until);
    let mut scans = RestorePointWalk::new(|stop| seek.add(stop)).all(chains, is_thorough, open);
    let reused = seek.choose_history();
    let found = seek.finish();
    if let Some(end) = seek.open_end()
        && let Some(Damage { file, error }) = take_damage(&mut scans, end.chain)
    {
        return Err(Damage { file, error: good_up_to(end.point.revision, error) }.into());
    }
    if let [Scan { ends: None, damage, .. }, ..] = &mut *scans
        && found.is_err()
        && seek.open_end().is_none()
    {
        damage.take().map_or(Ok(()), Err)?;
    }
    let (stop, mut warnings) = found?;
    let chain = scans[stop.chain].chain;
    // `Doubt::Tables` is a sign that distdb 0.2.0 may have written this incremental backup. That
    // release could append changes that don't fit the backup before them, as after a rollback. Only
    // the hash at the end of those changes reveals this, and the restore may stop earlier. So first
    // verify the backups to their end.
    if warnings.iter().any(|warning| matches!(warning, Doubt::Tables(_)))
        && let Err(damage) = verify_chain(chain, open)
        && matches!(damage.error, BackupError::After(good, _) if good < stop.point.revision)
    {
        return Err(damage.into());
    }
    let (mut restored, more) = replay_chain(chain, Some((stop.count, until)), open)?;
    warnings.extend(more.into_iter().chain(reused));
    if !warnings.iter().any(|warning| matches!(warning, Doubt::Clock(_))) {
        warnings.extend(restored.clock_doubt(Some(until)));
    }
    if matches!(until, Moment::Revision(_)) && scans[stop.chain..].iter().any(is_replaced) {
        warnings.push(Doubt::Replaced);
    }
    let ends = scans.iter().filter_map(|scan| Some(scan.ends.as_ref()?.1.head.revision));
    restored.reached = ends.chain(chains.iter().map(|chain| chain.revision)).fold(0, u64::max);
    restored.uncovered = uncovered(&warnings);
    Ok((restored, warnings))
}

fn is_replaced(scan: &Scan) -> bool {
    scan.note.is_replaced
}

/// Finds out whether a damaged file explains why the backup `scans[chain]` ends where it does. If
/// so, removes and returns that file's error.
///
/// It checks this backup's `.changes` file first, and then the next full backup.
fn take_damage(scans: &mut [Scan], chain: usize) -> Option<Damage> {
    let own = scans[chain].damage.take();
    own.or_else(|| scans.get_mut(chain + 1).filter(|next| next.ends.is_none())?.damage.take())
}

/// Restores a chain to its end, and verifies the hash of the contents after each section.
///
/// # Errors
///
/// Fails if a file of the chain is damaged, or can't be opened.
pub fn verify_chain<R: Read>(
    chain: Chain,
    open: impl Fn(&str) -> io::Result<R>,
) -> Result<Contents, Damage> {
    Ok(replay_chain(chain, None, &open)?.0.contents)
}

fn replay_chain<R: Read>(
    chain: Chain,
    stop: Option<(usize, Moment)>,
    open: &impl Fn(&str) -> io::Result<R>,
) -> Result<(Restored, Vec<Doubt>), Damage> {
    let full =
        open(&chain.full()).map_err(|error| if is_absent(&error) { ABSENT } else { error.into() });
    let parts = full.and_then(|full| RestoreAssembler::read(Reader::new(full)));
    let parts = parts.map_err(|error| Damage { file: chain.full(), error })?;
    let written = BackupChainProgress::of(chain, open).bytes;
    let mut length = 0;
    let replayed = match open(&chain.changes()) {
        Ok(changes) => {
            let mut counted = changes.take(u64::MAX);
            replay(parts, &mut counted, stop).inspect(|_| length = u64::MAX - counted.limit())
        }
        Err(error) if is_absent(&error) => replay(parts, io::empty(), stop),
        Err(error) => Err(error.into()),
    };
    let (restored, mut warnings) =
        replayed.map_err(|error| Damage { file: chain.changes(), error })?;
    warnings.extend((stop.is_none() && length < written).then(|| Doubt::Short(chain.changes())));
    Ok((restored, warnings))
}

/// Applies the incremental backups in `changes` to the full backup that is loaded in `parts`.
///
/// With `stop` as `None`, it applies them all. With `Some((count, until))`, it stops after `count`
/// steps. Each change is one step, and so is the end of each incremental backup.
///
/// `until` is the revision or time that the user requested. It only serves to label and check the
/// result.
fn replay(
    mut parts: RestoreAssembler,
    changes: impl Read,
    stop: Option<(usize, Moment)>,
) -> Result<(Restored, Vec<Doubt>), BackupError> {
    let mut changes = Reader::new(changes);
    let mut left = stop.map_or(usize::MAX, |stop| stop.0);
    while left > 0 {
        let good = parts.summary().head.revision;
        let section = IncrementalBackupSection::read(&mut changes, parts.summary());
        let Some(section) = section.map_err(|error| good_up_to(good, error))? else {
            // End of file. That is an error if `stop` is set: an earlier pass found the point to
            // stop at in this file, so the file must have been truncated or deleted since.
            stop.map_or(Ok(()), |_| Err(BackupError::Truncated))?;
            break;
        };
        let count = left.min(section.steps.len() + 1);
        left -= count;
        parts.add_section(section, count).map_err(|error| good_up_to(good, error))?;
    }
    let has_leaders_time = parts.summary().detail.is_some();
    let (mut contents, warning) = parts.assemble()?;
    let state = &mut contents.state;
    match stop {
        // Report the requested revision. The last restored change may have a lower one, because not
        // every revision changes a key.
        Some((_, Moment::Revision(revision))) => state.revision = revision,
        // distdb 0.2.0 dated a full backup by the node's clock, which may have been behind the
        // leader's. So the backup may hold changes from after its own date. Refuse it if it has a
        // change after the requested time.
        Some((_, Moment::UnixMs(unix_ms))) if !has_leaders_time => {
            if let Some(later) = state.history.first_behind(unix_ms) {
                let why =
                    format!("its first backup has revision {later}, which is after that time");
                return Err(BackupError::Missing(why));
            }
        }
        Some(_) | None => {}
    }
    let reached = state.revision;
    Ok((Restored { contents, reached, uncovered: None }, warning.into_iter().collect()))
}

fn good_up_to(revision: u64, error: BackupError) -> BackupError {
    let is_damage = !matches!(error, BackupError::Io(_) | BackupError::Missing(_));
    if is_damage { BackupError::After(revision, Box::new(error)) } else { error }
}

/// Returns the id for a cluster that is restored from `contents`, made from the random number
/// `draw`. A cluster without a Raft log keeps the low 32 bits of its old id, so that
/// `backup --follow` can recognize it.
pub fn successor(contents: &Contents, draw: u64) -> ClusterId {
    let kept = if contents.mode.has_log() { 0 } else { INHERITED_ID_BITS };
    ClusterId(contents.cluster.0 & kept | draw & !kept)
}

/// Whether `cluster` may be the successor of `other`, that is, restored from a backup of it.
/// `revision` is the current revision of `cluster`.
///
/// A restore raises the revision to at least `REVISION_GAP`. In broadcast mode, it keeps the low
/// bits of the cluster id instead.
pub(super) fn may_succeed(cluster: ClusterId, revision: u64, other: ClusterId) -> bool {
    revision >= REVISION_GAP || (cluster.0 ^ other.0) & INHERITED_ID_BITS == 0
}
