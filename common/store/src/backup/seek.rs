//! Finds a revision or a time among the restore points (stops) of a backup, and reports how
//! reliable the result is.
//!
//! A revision selects the last moment before the next revision. A time selects the state after the
//! last log entry at or before that time, as it does for `get --at`.

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Moment;
use distdb_protocol::ops::status::ClockSetBack;
use distdb_protocol::time::show_unix_ms;

use crate::backup::format::BackupError;
use crate::backup::time_spans::is_leap;
use crate::backup::timeline::{Cover, Point, RestorePoint};
use crate::kv::history::set_back_between;

/// A warning that the restored contents may differ from those at the requested moment. Times are in
/// milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Doubt {
    #[error("the backup has a gap at that time; what was written after {} is missing", show_unix_ms(*.0))]
    Gap(u64),
    #[error("the backup ends before that time; what was written after {} may be missing", show_unix_ms(*.0))]
    End(u64),
    #[error(
        "the backup was interrupted at that moment: keys in causal and broadcast mode are as of {}",
        show_unix_ms(*.0)
    )]
    OtherModes(u64),
    #[error(
        "only keys in raft mode are exact at that moment: leases, locks, rules, etcd's users and \
         roles, and keys in other modes are as of {}",
        show_unix_ms(*.0)
    )]
    Tables(u64),
    /// Some restored keys have a lease that is not in the backup, so their TTL is unknown. Holds
    /// the number of such keys, and one of them as an example.
    #[error(
        "the backup lacks the TTL of {0} of the keys, such as {key:?}; they expire in an hour \
         unless you put them again",
        key = .1
    )]
    Leases(usize, Key),
    /// The requested time occurred twice. The field is the revision of the earlier occurrence.
    #[error(
        "a clock was set back, so that time occurred twice; using the later occurrence (the \
         earlier one was at revision {0})"
    )]
    Twice(u64),
    #[error(
        "the cluster was later rolled back to an older copy, and may have reused that revision; \
         using its earlier occurrence"
    )]
    Replaced,
    #[error(
        "the cluster was rolled back to an older copy, and used that revision twice; using the \
         later occurrence (give a time to select the earlier one)"
    )]
    Reused,
    #[error("the backup was made with --read stale; what was written after {} may be missing", show_unix_ms(*.0))]
    Stale(u64),
    /// The backup file with this name is shorter than the length that `backup --follow` recorded
    /// for it.
    #[error(
        "{0} is shorter than when backup --follow last wrote it; the newest changes are missing"
    )]
    Short(String),
    #[error("{0}")]
    Clock(ClockSetBack),
}

/// Finds the point in a backup that matches a requested revision or time. The caller passes each
/// point to which the backup can be restored (a *stop*) to `add`, in order.
#[derive(Debug, Clone)]
pub(super) struct RestorePointSearch {
    until: Moment,
    first: Option<Point>,
    /// The last restore point seen so far that is at or before the requested revision or time.
    /// `next` is the restore point after it.
    found: Option<RestorePoint>,
    next: Option<RestorePoint>,
    /// An earlier state that also matches the requested time, because a clock was set back.
    ///
    /// `rival` is set if the timestamps of Raft log entries show that the time occurred twice.
    /// `recent_rival` is set if only a node's estimate of the time shows it. The next log entry at
    /// or before the requested time clears `recent_rival`.
    rival: Option<RestorePoint>,
    recent_rival: Option<RestorePoint>,
    has_passed_entry: bool,
    /// The time as of which a restore would get the keys in causal and broadcast mode, for use in
    /// warnings. These keys are only backed up at intervals, so they can be older than the
    /// requested time.
    copied_ms: u64,
    entry_ms: u64,
    /// The time of the previous restore point, used to detect that a clock was set back. `set_back`
    /// is the last such jump that was detected.
    last_ms: u64,
    set_back: Option<ClockSetBack>,
    /// The state of this search just before it came across a rollback of the cluster. Saved only if
    /// the requested revision had been found by then.
    ///
    /// A rolled-back cluster reuses revision numbers, so the search continues past a match. If the
    /// revision doesn't occur again, the search falls back to this saved state.
    abandoned: Option<Box<Self>>,
}

impl RestorePointSearch {
    pub(super) fn new(until: Moment) -> Self {
        Self {
            until,
            first: None,
            found: None,
            next: None,
            rival: None,
            recent_rival: None,
            has_passed_entry: false,
            copied_ms: 0,
            entry_ms: 0,
            last_ms: 0,
            set_back: None,
            abandoned: None,
        }
    }

    pub(super) fn add(&mut self, stop: RestorePoint) {
        self.first.get_or_insert(stop.point);
        let Point { revision, unix_ms } = stop.point;
        self.set_back = set_back_between(self.last_ms, unix_ms, revision).or(self.set_back);
        self.last_ms = unix_ms;
        let is_reached = match self.until {
            Moment::Revision(last) => stop.point.revision <= last,
            Moment::UnixMs(last) => stop.point.unix_ms <= last,
        };
        if !is_reached {
            return self.on_later_stop(stop);
        }
        let is_earlier = |previous: RestorePoint| stop.point.revision < previous.point.revision;
        if matches!(self.until, Moment::Revision(_))
            && self.next.or(self.found).is_some_and(is_earlier)
            && self.found.is_some()
            && self.open_end().is_none()
        {
            self.abandoned = Some(Box::new(Self { abandoned: None, ..self.clone() }));
        }
        let rival = self.found.or(self.next).filter(|_| matches!(self.until, Moment::UnixMs(_)));
        if stop.is_entry {
            self.rival = rival.filter(|_| self.has_passed_entry).or(self.rival);
            self.recent_rival = None;
        } else if self.next.is_some() {
            self.recent_rival = rival;
        }
        if !stop.is_entry || stop.count == 0 {
            self.copied_ms = stop.point.unix_ms;
        }
        if stop.is_entry || stop.cover.is_missing() {
            self.entry_ms = stop.point.unix_ms;
        }
        self.found = Some(stop);
        self.next = None;
        self.has_passed_entry = false;
    }

    /// Handles a restore point that lies after the requested revision or time. It can't be the
    /// search's result, but it shows whether the backup covers the requested point or has a gap
    /// there.
    fn on_later_stop(&mut self, stop: RestorePoint) {
        let next = self.next.get_or_insert(stop);
        let has_jumped = matches!(self.until, Moment::UnixMs(_))
            && self.found.is_some_and(|found| is_leap(found.point, next.point))
            && stop.point.unix_ms < next.point.unix_ms;
        if has_jumped && stop.cover.is_missing() {
            *next = stop;
        }
        self.has_passed_entry |= stop.is_entry;
    }

    /// Chooses between the histories before and after a rollback of the cluster, which may use the
    /// same revision numbers. Prefers the later history if it has the requested revision, and
    /// returns a warning if both have it. Call this after all restore points were added.
    pub(super) fn choose_history(&mut self) -> Option<Doubt> {
        let abandoned = self.abandoned.take()?;
        if self.open_end().is_none() {
            return Some(Doubt::Reused);
        }
        *self = *abandoned;
        None
    }

    /// Checks whether the backup stops short of the requested revision or time, because it ends or
    /// has a gap. If so, returns the last state that it has before that. Otherwise returns `None`.
    pub(super) fn open_end(&self) -> Option<RestorePoint> {
        let is_covered = |next: RestorePoint| !next.cover.is_missing();
        self.found.filter(|found| !self.next.is_some_and(is_covered) && !self.is_at(found.point))
    }

    fn is_at(&self, point: Point) -> bool {
        [Moment::Revision(point.revision), Moment::UnixMs(point.unix_ms)].contains(&self.until)
    }

    /// Returns the restore point that the search has found, with warnings if it may not match the
    /// requested revision or time exactly.
    pub(super) fn finish(&self) -> Result<(RestorePoint, Vec<Doubt>), BackupError> {
        let missing = |why| Err(BackupError::Missing(why));
        let Some(found) = self.found else {
            let Some(first) = self.first else {
                return missing("it contains no backup".to_owned());
            };
            let revision = first.revision;
            let time = show_unix_ms(first.unix_ms);
            return missing(format!("it begins at revision {revision}, {time}"));
        };
        let Point { revision: last, unix_ms } = found.point;
        let mut warnings = Vec::new();
        let rival = self.recent_rival.or(self.rival);
        if let Some(RestorePoint { chain, point: Point { revision: first, .. }, .. }) = rival {
            // A clock was set back, so the requested time occurred twice. Within one backup chain,
            // refuse to guess. Across chains, only warn: otherwise a single log entry dated in the
            // future would make all later backups unusable.
            if chain == found.chain && first != last {
                return missing(format!(
                    "a clock was set back, so that time may mean revision {first} or {last}; give \
                     a revision instead"
                ));
            }
            warnings.push(Doubt::Twice(first));
        }
        warnings.extend(match (self.open_end(), self.until, self.next.map(|next| next.cover)) {
            (Some(_), Moment::Revision(revision), _) => {
                return missing(format!(
                    "it has no revision {revision}; the last one before it is {last}"
                ));
            }
            (Some(_), Moment::UnixMs(_), Some(_)) => Some(Doubt::Gap(unix_ms)),
            (Some(_), Moment::UnixMs(_), None) => Some(Doubt::End(unix_ms)),
            (None, _, Some(Cover::Raft)) => Some(Doubt::OtherModes(self.copied_ms)),
            (None, _, Some(Cover::RaftKeys)) => Some(Doubt::Tables(self.copied_ms)),
            (None, _, _) => None,
        });
        // A backup from a lagging node may lack writes from before the time that the user wants to
        // restore. No warning is needed if the backup has a log entry from after that time
        // (`has_passed_entry`). The node then had all earlier entries too.
        let is_stale = self.next.unwrap_or(found).is_stale && !self.has_passed_entry;
        if is_stale && matches!(self.until, Moment::UnixMs(_)) {
            warnings.push(Doubt::Stale(self.entry_ms));
        }
        // If the backup shows that a clock was set back, warn about every restore by time. It is
        // unknown for how long that clock was wrong, so any time may be affected.
        if matches!(self.until, Moment::UnixMs(_)) {
            warnings.extend(self.set_back.map(Doubt::Clock));
        }
        Ok((found, warnings))
    }
}
