//! Estimates, in logarithmic time, how much work a request causes beyond what its size shows.
//!
//! The unit of cost is one *look* at a key, about 50 ns. The estimates decide only whether work
//! runs in the background, and never affect a result.

use distdb_protocol::ops::keys::Compact;
use distdb_protocol::ops::needs::Need;
use distdb_protocol::ops::queue::QueueTake;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Scan, Sort};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::view::{Action, KeyAccess, Keys};
use distdb_protocol::sizes::RAFT_VALUE_BYTES_MAX;
use distdb_protocol::term::Stamp;

use crate::key_map::KeyMapSubtreeSummary;
use crate::kv::command::Command;
use crate::kv::lease::Lease;
use crate::kv::state::State;
use crate::kv::state::range::bounds_of;
use crate::kv::state::scan::page_len;

/// The estimated time to change or remove a key, as a multiple of the time to examine one key.
pub const WRITE_COST: u64 = 20;

/// The estimated time to find a key's value at a past revision, as a multiple of the time to
/// examine one key.
const PAST_READ_COST: u64 = 60;

/// The estimated sorting time for each key of a scan, as a multiple of the time to examine one key.
const SORT_COST: u64 = 8;

/// The number of bytes that can be copied, compared or hashed in the time that it takes to examine
/// one key (about 50 ns).
const BYTES_PER_LOOK: u64 = 256;

impl State {
    /// Estimates the time to apply a log entry, in units of the time to examine one key. This
    /// includes removing the leases that have expired by the entry's timestamp. Once the estimate
    /// exceeds `enough`, it may be left incomplete.
    pub fn cost_of_entry(&self, stamp: Stamp, command: Option<&Command>, enough: u64) -> u64 {
        let mut cost = WRITE_COST;
        for lease in self.leases.due(self.log_ms.max(stamp.log_ms)) {
            cost += self.cost_of_ending_lease(lease);
            if cost > enough {
                break;
            }
        }
        if let Some(Command::Expire(leases)) = command {
            let ending = leases.iter().filter_map(|(id, _)| self.leases.get(*id));
            cost += ending.map(|lease| self.cost_of_ending_lease(lease)).sum::<u64>();
        } else if let Some(Command::LogLeases) = command {
            cost += 2 * WRITE_COST * self.leases.len() as u64;
        }
        let Some(request) = command.and_then(Command::request) else { return cost };
        cost + if let Request::LeaseRevoke(revoke) = request {
            self.leases.get(revoke.lease).map_or(0, |lease| self.cost_of_ending_lease(lease))
        } else if let Request::Compact(compact) = request {
            self.cost_of_compaction(*compact)
        } else if request.need() == Need::Queue {
            self.cost_in_queue(request)
        } else {
            self.cost_of_accesses(request)
        }
    }

    /// Estimates the cost of a request's reads and writes of keys, counting both branches of a
    /// transaction.
    pub fn cost_of_accesses(&self, request: &Request) -> u64 {
        let mut cost = 0;
        request.view().each(|access| cost += self.cost_of_access(access));
        cost
    }

    /// Estimates the cost of reading one page of `scan`.
    pub fn cost_of_scan(&self, scan: &Scan) -> u64 {
        let Ok(mut bounds) = bounds_of(&scan.span) else {
            return scan.revision.map_or(0, |_| PAST_READ_COST);
        };
        // A `count_only` scan also visits the binary (non-text) keys, to report how many it
        // omitted. So include those keys in its cost.
        bounds.is_text_only &= !scan.count_only;
        let KeyMapSubtreeSummary { len, bytes, .. } = self.store.items().summary(bounds);
        let changed = scan.revision.map_or(0, |revision| {
            self.history.len_after(revision).min(len + self.history.deletions().summary(bounds).len)
        });
        let filters = [
            scan.min_create_revision,
            scan.max_create_revision,
            scan.min_mod_revision,
            scan.max_mod_revision,
        ];
        let is_filtered = filters != [0; 4] || scan.visible.first().is_some();
        let looks = match scan.sort {
            Sort::Key if is_filtered => 2 * len as u64,
            Sort::Key => len.min(page_len(scan)) as u64,
            Sort::Version | Sort::Create | Sort::Mod => SORT_COST * len as u64,
            Sort::Value => SORT_COST * (len as u64 + bytes / BYTES_PER_LOOK),
        };
        looks + PAST_READ_COST * changed as u64
    }

    fn cost_of_access(&self, access: KeyAccess<'_>) -> u64 {
        if let Some(scan) = access.scan {
            return self.cost_of_scan(scan);
        }
        let span = match access.keys {
            _ if access.copies() => return RAFT_VALUE_BYTES_MAX as u64 / BYTES_PER_LOOK,
            _ if access.keys.key().is_some() && !access.is_numeric => {
                return if access.writes() { WRITE_COST } else { 0 };
            }
            Keys::Span(span) => span,
            Keys::One(_) | Keys::Prefix(_) => &Span::from(access.keys.cover()),
        };
        let span = if access.writes() { &span.with_binary() } else { span };
        let (keys, bytes) = match bounds_of(span).map(|bounds| self.store.items().summary(bounds)) {
            Ok(KeyMapSubtreeSummary { len, bytes, .. }) => (len as u64, bytes),
            Err(key) => (1, self.store.get(key).map_or(0, |item| item.bytes().len() as u64)),
        };
        match access.action {
            Action::Store | Action::Remove => WRITE_COST * keys + bytes / BYTES_PER_LOOK,
            Action::Read | Action::Compare => keys + bytes / BYTES_PER_LOOK,
            Action::Await | Action::Name => 0,
        }
    }

    /// Estimates the cost of an operation on a queue, which changes only a few of the queue's keys.
    fn cost_in_queue(&self, request: &Request) -> u64 {
        let more = if let Request::QueueFinish(finish) = request {
            self.leases.get(finish.lease).map_or(0, |lease| self.cost_of_ending_lease(lease))
        } else if let Request::QueueTake(QueueTake { queue, least_tried: true, .. }) = request {
            WRITE_COST * self.count(&Span::prefix(&queue.range("tries/").prefix), None)
        } else {
            0
        };
        3 * WRITE_COST + more
    }

    fn cost_of_ending_lease(&self, lease: &Lease) -> u64 {
        let mean_bytes = self.store.bytes() / self.store.keys().max(1);
        2 * WRITE_COST + lease.keys.len() as u64 * (WRITE_COST + mean_bytes / BYTES_PER_LOOK)
    }

    /// Estimates the cost of a compaction. A compaction examines every change at its target
    /// revision, so the cost is the number of those changes.
    fn cost_of_compaction(&self, compact: Compact) -> u64 {
        let floor = match compact {
            Compact::To(floor) => floor,
            Compact::Older(ms) => self.first_within(self.log_ms, ms),
        };
        (self.history.len_after(floor.saturating_sub(1)) - self.history.len_after(floor)) as u64
    }
}
