//! Counts and times the requests of clients, and logs the slow ones.
//!
//! For the log, a request's time is split into waiting and working, according to what the event
//! loop did meanwhile. If the end of a sync releases the answer, that sync and the one before it
//! count as waiting for the disk. All other waiting is attributed to peers.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::metrics::Histogram;
use distdb_protocol::ops::request::{Kind, Request};
use distdb_protocol::time::millis;

/// The shortest interval between two log lines about slow requests.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// `distdbctl top` shows the busiest key prefixes. They are computed from the latest requests: at
/// most this many, and none older than [`RECENT_TIME`].
const RECENT_MAX: usize = 1_024;
const RECENT_TIME: Duration = Duration::from_secs(5);

/// The counts and durations of requests and syncs since the start of the process.
#[derive(Debug, Default)]
pub(crate) struct RequestMetrics {
    /// A request that takes at least this long is logged as slow.
    slow_after: Duration,
    pub(crate) reads: Histogram,
    pub(crate) writes: Histogram,
    pub(crate) syncs: Histogram,
    /// The durations of the last two fsyncs. A write may have to wait for the fsync in progress,
    /// and then for its own. So the sum estimates how long a slow request has waited for the disk.
    last_syncs: [Duration; 2],
    /// Whether an fsync has ended in the current iteration of the event loop. If so, a slow request
    /// that is answered now is logged as having waited for the disk.
    pub(crate) has_synced: bool,
    /// The total time that the event loop has waited for input.
    pub(crate) idle: Duration,
    pub(crate) failures: BTreeMap<ErrorCode, u64>,
    pub(crate) leader_changes: u64,
    leader: Option<NodeId>,
    recent: VecDeque<(Instant, Selection)>,
    pub(crate) slow: u64,
    /// When a slow request was last logged, and how many slow requests there had been by then.
    logged: Option<(Instant, u64)>,
}

/// The timing of a request in progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestStopwatch {
    op: &'static str,
    kind: Kind,
    read_at: Instant,
    queued: Duration,
    /// The value of [`RequestMetrics::idle`], the event loop's total idle time, when this request
    /// arrived. The idle time added since then estimates how long the request has waited for the
    /// disk and for peers.
    idle: Duration,
}

impl RequestMetrics {
    pub(crate) fn new(slow_after: Duration) -> Self {
        Self { slow_after, ..Self::default() }
    }

    /// Begins to time a request whose line was read at `read_at`.
    pub(crate) fn begin(
        &mut self,
        request: &Request,
        read_at: Instant,
        now: Instant,
    ) -> RequestStopwatch {
        let only_reads = request.kind() == Kind::Write && !request.is_write();
        let op = request.name();
        let kind = if only_reads { Kind::Read } else { request.kind() };
        let key = request.key().cloned().map(Selection::Key);
        if let Some(keys) = key.or_else(|| request.selections().into_iter().next()) {
            if self.recent.len() == RECENT_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back((read_at, keys));
        }
        RequestStopwatch { op, kind, read_at, queued: now - read_at, idle: self.idle }
    }

    /// Records the duration of a sync of the log.
    pub(crate) fn on_synced(&mut self, took: Duration) {
        self.syncs.add(took);
        self.last_syncs = [self.last_syncs[1], took];
        self.has_synced = true;
    }

    /// Records the duration and the outcome of an answered request, and logs it if it was slow.
    pub(crate) fn end(&mut self, begun: RequestStopwatch, failure: Option<ErrorCode>) {
        if let Some(code) = failure {
            *self.failures.entry(code).or_default() += 1;
        }
        // Don't count a denied request among the busiest prefixes. Otherwise an unauthorized client
        // could make any text appear in an administrator's `distdbctl top`.
        if failure == Some(ErrorCode::Denied) {
            let position = self.recent.iter().rposition(|(at, _)| *at == begun.read_at);
            position.and_then(|position| self.recent.remove(position));
        }
        let took = begun.read_at.elapsed();
        match begun.kind {
            Kind::Read => self.reads.add(took),
            Kind::Write => self.writes.add(took),
            Kind::Lead | Kind::Own => return,
        }
        if took >= self.slow_after {
            self.slow += 1;
            self.log_slow(begun, took, failure);
        }
    }

    fn log_slow(&mut self, begun: RequestStopwatch, took: Duration, failure: Option<ErrorCode>) {
        if self.logged.is_some_and(|(at, _)| at.elapsed() < LOG_INTERVAL) {
            return;
        }
        let logged = self.logged.replace((Instant::now(), self.slow));
        let syncs = if self.has_synced { self.last_syncs.iter().sum() } else { Duration::ZERO };
        let disk = syncs.min(took.saturating_sub(begun.queued));
        let peers = (self.idle - begun.idle).saturating_sub(disk);
        tracing::warn!(
            op = begun.op,
            outcome = failure.map_or("ok", ErrorCode::as_str),
            total_ms = millis(took),
            queue_ms = millis(begun.queued),
            disk_ms = millis(disk),
            peers_ms = millis(peers),
            work_ms = millis(took.saturating_sub(begun.queued + disk + peers)),
            not_logged = self.slow - 1 - logged.map_or(0, |(_, slow)| slow),
            "slow request"
        );
    }

    /// Records the current leader, and counts a leader change if it differs from the previous one.
    pub(crate) fn see_leader(&mut self, leader: NodeId) {
        self.leader_changes +=
            u64::from(self.leader.replace(leader).is_some_and(|previous| previous != leader));
    }

    /// Returns up to `limit` prefixes with their requests per second, busiest first.
    pub(crate) fn busiest(&self, now: Instant, limit: usize) -> Vec<(String, f64)> {
        let oldest = self.recent.front().filter(|_| self.recent.len() == RECENT_MAX);
        let span = oldest.map_or(RECENT_TIME, |(at, _)| RECENT_TIME.min(now - *at));
        let mut rates = BTreeMap::<&str, f64>::new();
        for (_, keys) in self.recent.iter().filter(|(at, _)| now - *at <= span) {
            *rates.entry(prefix_of(keys)).or_default() += 1.0 / span.as_secs_f64();
        }
        let mut rates: Vec<_> = rates.into_iter().collect();
        rates.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        rates.into_iter().take(limit).map(|(prefix, rate)| (prefix.to_owned(), rate)).collect()
    }
}

/// The prefix under which a request is counted: its key up to the second slash, or up to the only
/// one. A key without a slash is its own prefix.
fn prefix_of(keys: &Selection) -> &str {
    let text = match keys {
        Selection::Key(key) => distdb_protocol::key::text_prefix(key.as_bytes()),
        Selection::Prefix(prefix) => prefix,
    };
    text.match_indices('/').take(2).last().map_or(text, |(at, _)| &text[..=at])
}

#[cfg(test)]
mod tests {
    use distdb_protocol::key::Key;

    use super::*;

    #[test]
    fn the_busiest_prefixes_come_first_and_are_soon_forgotten() {
        let mut meter = RequestMetrics::default();
        let begun = Instant::now();
        for key in ["a/b/c/1", "a/b/2", "a/b/3", "d/1", "d/2", "e"].repeat(5) {
            meter.begin(&Request::get(Key::try_from(key).expect("a key"), None), begun, begun);
        }
        let busiest = meter.busiest(begun + Duration::from_secs(1), 2);
        let rounded: Vec<_> =
            busiest.iter().map(|(prefix, rate)| (&**prefix, rate.round())).collect();
        assert_eq!(rounded, [("a/b/", 3.0), ("d/", 2.0)]);
        assert_eq!(meter.busiest(begun + 2 * RECENT_TIME, 2), []);
    }
}
