//! Decides which period a call of `once` belongs to, and whether the job must run.
//!
//! A period begins with the first call that finds the job due, whether or not its run succeeds.
//! Takeovers and retries belong to that period, so however late they succeed, the next period
//! begins on time. All times come from the callers' wall clocks, which their timers also use. The
//! lease clock is unsuitable, because it stands still while the cluster is down.

use std::time::{Duration, SystemTime};

/// The run history of a job that runs once per period. It is stored in the cluster.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LastRunPeriods {
    /// The start of the last period in which the job succeeded.
    pub(super) done: Option<SystemTime>,
    /// The start of the last period in which the job was started, successfully or not.
    pub(super) tried: Option<SystemTime>,
}

impl LastRunPeriods {
    /// Decides whether `once` must run the job. Returns `None` if it has already succeeded in the
    /// current period of length `per`. Otherwise returns the period's start, to record with the
    /// run.
    ///
    /// `called` is when `once` was called, and `now` is when it got the lock.
    pub(super) fn due(
        &self,
        per: Duration,
        called: SystemTime,
        now: SystemTime,
    ) -> Option<SystemTime> {
        // A successful run suppresses further runs for only 90% of the period, because the timer
        // (such as cron) that calls `once` for the next period may fire a little early.
        //
        // Ignore a stored period start that lies far in the future. It comes from a wrong clock,
        // and would block the job until then.
        let covered_span = per.mul_f64(0.9);
        let covers =
            |start: &SystemTime| called < *start + covered_span && *start < now + covered_span;
        if self.done.as_ref().is_some_and(covers) {
            return None;
        }
        // A retry of a failed job normally counts toward the period in which the job failed. But if
        // 70% of that period is over, start a new period now. Otherwise the retry could succeed
        // just before the period ends, and the job would run again right afterwards.
        let is_retry = |start: &SystemTime| covers(start) && called < *start + per.mul_f64(0.7);
        let start = self.tried.filter(is_retry).unwrap_or(called);
        // The wait for the lock may have lasted several periods. Return the start of the period
        // that contains `now`, so that the job runs once rather than once for each missed period.
        let waited = now.duration_since(start).unwrap_or_default();
        let into_period = u64::try_from(waited.as_nanos() % per.as_nanos());
        let into_period = Duration::from_nanos(into_period.expect("a period is at most a year"));
        Some(start + (waited - into_period))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY: u64 = 24 * 60;

    #[test]
    fn a_late_takeover_skips_no_night() {
        let mut record = LastRunPeriods::default();
        assert!(call(&mut record, 0, 0, false));
        assert!(call(&mut record, 1, 300, true));
        assert!(call(&mut record, DAY, DAY, true));
    }

    #[test]
    fn a_late_retry_skips_no_night() {
        let mut record = LastRunPeriods::default();
        assert!(call(&mut record, 0, 0, false));
        assert!(call(&mut record, 600, 600, true));
        assert!(!call(&mut record, 700, 700, true));
        assert!(call(&mut record, DAY, DAY, true));
    }

    #[test]
    fn a_failure_of_the_morning_does_not_split_the_next_night() {
        let mut record = LastRunPeriods::default();
        assert!(call(&mut record, 345, 345, false));
        assert!(call(&mut record, DAY + 190, DAY + 190, true));
        assert!(!call(&mut record, DAY + 210, DAY + 210, true));
    }

    #[test]
    fn calls_that_piled_up_behind_a_hung_run_give_one_run() {
        let mut record = LastRunPeriods::default();
        assert!(call(&mut record, 0, 0, false));
        let runs = (0..=5).filter(|day| call(&mut record, day * DAY, 5 * DAY + 600, true));
        assert_eq!(runs.count(), 1);
        assert!(call(&mut record, 6 * DAY, 6 * DAY, true));
    }

    #[test]
    fn a_record_of_a_wrong_clock_is_ignored() {
        let record = LastRunPeriods { done: Some(at(9 * DAY)), tried: Some(at(9 * DAY)) };
        assert_eq!(record.due(per(), at(5), at(6)), Some(at(5)));
    }

    proptest! {
        /// Each night the first timer fires within an hour. Up to four more machines call in the
        /// next 16 hours. Each run takes up to four hours, and all but one of them may fail.
        #[test]
        fn the_job_succeeds_once_in_each_of_100_periods(
            nights in prop::collection::vec(
                (0..60_u64, prop::collection::vec((0..240_u64, 0..240_u64, any::<bool>()), 1..=5)),
                100,
            ),
        ) {
            let mut record = LastRunPeriods::default();
            for (day, (timer, machines)) in (0..).zip(nights) {
                let (mut called, mut free_at, mut successes) = (day * DAY + timer, 0, 0);
                for (index, (gap, length, succeeds)) in machines.iter().enumerate() {
                    let succeeds = *succeeds || index + 1 == machines.len();
                    let now = called.max(free_at);
                    if call(&mut record, called, now, succeeds) {
                        free_at = now + length;
                        successes += u32::from(succeeds);
                    }
                    called += gap;
                }
                prop_assert_eq!(successes, 1, "on day {}", day);
            }
        }
    }

    /// A call that gets the lock at the minute `now`. Returns whether it runs the command.
    fn call(record: &mut LastRunPeriods, called: u64, now: u64, succeeds: bool) -> bool {
        let Some(period) = record.due(per(), at(called), at(now)) else { return false };
        record.tried = Some(period);
        if succeeds {
            record.done = Some(period);
        }
        true
    }

    fn per() -> Duration {
        Duration::from_secs(DAY * 60)
    }

    fn at(minute: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(minute * 60)
    }
}
