//! Merges the restore points (stops) of a backup into time spans.

use crate::backup::timeline::{Cover, Point, RestorePoint, Span};

/// If time advances by more than this between two consecutive states in a backup, the clock may
/// have jumped ahead. The cluster may also just have been idle.
///
/// Suppose the times go from 10:00 to 15:00. Then the backup is interrupted, and resumes at 10:30.
/// So 15:00 was wrong, and the backup is reported to have a gap from 10:00 to 10:30.
const LEAP_MS: u64 = 2_000;

/// Whether two consecutive restore points are more than [`LEAP_MS`] apart, which may mean that the
/// clock jumped ahead.
pub(super) fn is_leap(from: Point, to: Point) -> bool {
    to.unix_ms.saturating_sub(from.unix_ms) > LEAP_MS
}

/// Builds the list of time periods that a backup can or can't restore. It is given the backup's
/// restore points in order, and merges neighbours with the same coverage.
#[derive(Default)]
pub(super) struct RestorableSpans {
    all: Vec<Span>,
    /// The last Raft log entry seen so far: its timestamp, and the index of the element of `all`
    /// that contains it.
    ///
    /// Only log entries have exact times. So when the next entry arrives, the times from this index
    /// on are capped at that entry's time.
    entry: (u64, usize),
    /// The places in the backup where time advances by more than [`LEAP_MS`] at once, so that the
    /// clock may have jumped. Each is `(state before the jump, time after the jump)`.
    leaps: Vec<(Point, u64)>,
    last: Option<Point>,
}

impl RestorableSpans {
    pub(super) fn into_all(self) -> Vec<Span> {
        self.all
    }

    pub(super) fn add(&mut self, RestorePoint { point, is_entry, cover, .. }: RestorePoint) {
        let leapt = |(from, to_ms): &&(Point, u64)| (from.unix_ms..*to_ms).contains(&point.unix_ms);
        let before =
            cover.is_missing().then(|| self.leaps.iter().rfind(leapt)).flatten().map(|leap| leap.0);
        if let Some(last) = self.last.replace(point).filter(|last| is_leap(*last, point)) {
            self.leaps.push((last, point.unix_ms));
        }
        if is_entry {
            // A Raft log entry has an exact time, whereas the times recorded since the previous
            // entry are estimates. They belong before this entry, so cap them at its time.
            let estimated = self.all[self.entry.1..].iter_mut();
            for time in estimated.flat_map(|span| [&mut span.from.unix_ms, &mut span.to.unix_ms]) {
                *time = point.unix_ms.max(self.entry.0).min(*time);
            }
        }
        self.extend(point, cover);
        if let Some(from) = before {
            self.all.insert(self.all.len() - 1, Span { cover, from, to: point });
        }
        if is_entry {
            self.entry = (point.unix_ms, self.all.len() - 1);
        }
    }

    fn extend(&mut self, point: Point, cover: Cover) {
        let alone = Span { cover: Cover::Point, from: point, to: point };
        let Some(open) = self.all.last_mut() else { return self.all.push(alone) };
        let last = open.to;
        let is_missing = cover.is_missing();
        if point == last && open.cover == Cover::Point {
            return;
        }
        if point.unix_ms < last.unix_ms {
            let from = Point { unix_ms: point.unix_ms, ..last };
            let to = Point { unix_ms: last.unix_ms, ..point };
            self.all.extend(is_missing.then_some(Span { cover, from, to: point }));
            self.all.extend([Span { cover: Cover::Ambiguous, from, to }, alone]);
        } else if is_missing {
            self.all.extend([Span { cover, from: last, to: point }, alone]);
        } else if open.cover == cover || open.cover == Cover::Point {
            open.cover = cover;
            open.to = point;
        } else {
            self.all.push(Span { cover, from: last, to: point });
        }
    }
}
