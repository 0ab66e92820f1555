//! Schedules the event loop's periodic maintenance. No task has a timer: each runs in a round that
//! happens anyway, and rarely while the node is idle.

use std::time::Duration;

use tokio::time::Instant;

use crate::disk::member_limits;
use crate::driver::Driver;

/// How often a busy node lists its data directory, to notice lost files and a full disk.
const LISTING_AGE: Duration = Duration::from_millis(50);

/// How often a busy node reads the wall clock, and publishes its current state. That state goes to
/// the tasks that connect to peers, to agents, and to systemd.
const BUSY_AGE: Duration = Duration::from_millis(100);

/// How often an idle node does its periodic work: listing its data directory to notice lost files,
/// and publishing its current state to peer connection tasks, agents and systemd.
const IDLE_AGE: Duration = Duration::from_secs(1);

/// The longest sleep of the event loop. It wakes up this often to check for deleted files and a
/// full disk, even if the heartbeat interval is longer.
pub(super) const SLEEP_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct HousekeepingSchedule {
    /// When the node last wrote to its disk, or received a request. Periodic checks run more often
    /// shortly after this time.
    busy: Instant,
    reported: Instant,
    wall_read: Instant,
    /// Whether the warning "this node is stalled" was logged, so that it is not repeated. Reset
    /// when the node has caught up with the Raft log.
    pub(super) is_stall_logged: bool,
    /// The number that `Node::limits_to_save` gave when the limits were last saved.
    saved_limits: u64,
    /// The cluster's quota and its source when the limits were last saved.
    quota: Option<String>,
}

impl Driver {
    pub(super) fn save_member_limits(&mut self) {
        let (changes, limits) = self.node.limits_to_save();
        if std::mem::replace(&mut self.housekeeping.saved_limits, changes) != changes {
            let (directory, limits) = (self.storage.disk().path().to_owned(), limits.clone());
            self.storage.disk_mut().queue(move |_| {
                member_limits::save(&directory, &limits);
                Ok(())
            });
            self.log_quota_change();
        }
    }

    fn log_quota_change(&mut self) {
        let Some(quota) = self.node.quota_text() else { return };
        if self.housekeeping.quota.as_ref().is_some_and(|former| *former != quota) {
            tracing::info!("the cluster's quota is now {quota}");
        }
        self.housekeeping.quota = Some(quota);
    }
}

impl HousekeepingSchedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            busy: now,
            reported: now,
            wall_read: now,
            is_stall_logged: false,
            saved_limits: 0,
            quota: None,
        }
    }

    pub(super) fn on_work(&mut self, now: Instant) {
        self.busy = now;
    }

    pub(super) fn listing_age(&self, now: Instant) -> Duration {
        if now - self.busy < IDLE_AGE { LISTING_AGE } else { IDLE_AGE }
    }

    pub(super) fn is_report_due(&self, now: Instant) -> bool {
        now - self.reported >= if self.busy >= self.reported { BUSY_AGE } else { IDLE_AGE }
    }

    pub(super) fn on_reported(&mut self, now: Instant) {
        self.reported = now;
    }

    pub(super) fn is_wall_due(&self, now: Instant) -> bool {
        now - self.wall_read >= BUSY_AGE
    }

    pub(super) fn on_wall_read(&mut self, now: Instant) {
        self.wall_read = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_makes_housekeeping_frequent_until_the_node_is_idle_again() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let mut housekeeping = HousekeepingSchedule::new(at(0));
        housekeeping.on_reported(at(5_000));
        assert!(!housekeeping.is_report_due(at(5_900)) && housekeeping.is_report_due(at(6_000)));
        assert_eq!(housekeeping.listing_age(at(5_000)), IDLE_AGE);
        housekeeping.on_work(at(5_050));
        assert!(!housekeeping.is_report_due(at(5_050)) && housekeeping.is_report_due(at(5_100)));
        assert_eq!(housekeeping.listing_age(at(5_050)), LISTING_AGE);
    }
}
