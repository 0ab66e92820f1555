//! The loop of a worker that takes one item after the other, and slows down if they keep failing.
//!
//! The caller does the work between two calls of [`WorkLoop::next`], because the work may be a
//! child process, a future, or Python code on another thread.

use std::time::Duration;

use crate::client::Error;
use crate::client::queue::job::{Job, JobOptions};
use crate::client::queue::take::{Take, TakeDriver};

/// How long a worker keeps a failed item that gets no delay, so that a short outage does not use up
/// the item's tries.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// After this many consecutive failures, a worker starts to pause between items. It equals the
/// default number of tries, so further failures are probably not caused by one bad item.
const FAILURES_AT_FULL_SPEED: u32 = 5;

/// The default of the longest pause after consecutive failures.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// What [`WorkLoop`] needs besides taking items.
#[expect(async_fn_in_trait, reason = "a driver's future is `Send` if its own type is")]
pub trait WorkDriver: TakeDriver {
    /// Sleeps for `duration`, or until the worker is interrupted.
    async fn pause(&mut self, duration: Duration);

    /// Informs the user that the worker is about to pause, after `failures` in a row.
    fn report_slowdown(&mut self, _failures: u32, _pause: Duration) {}
}

/// The state of a worker's loop.
#[derive(Debug)]
pub struct WorkLoop {
    wait: Option<Duration>,
    pause_max: Duration,
    delays_failed_items: bool,
    /// The id of the item that [`Self::next`] returned last, until its success is reported.
    unfinished_id: Option<String>,
    streak: Option<FailureStreak>,
}

/// The failures since a worker's last success.
#[derive(Debug)]
struct FailureStreak {
    failures: u32,
    first_id: String,
}

impl WorkLoop {
    /// Creates a loop that ends once no item has become free within `wait`.
    ///
    /// `pause_max` limits the pauses after consecutive failures. Its default is a minute, or zero
    /// if `wait` is zero, because somebody is then waiting for the worker to end.
    pub fn new(options: JobOptions, wait: Option<Duration>, pause_max: Option<Duration>) -> Self {
        let default = if wait == Some(Duration::ZERO) { Duration::ZERO } else { PAUSE_MAX };
        Self {
            wait,
            pause_max: pause_max.unwrap_or(default),
            delays_failed_items: options.retry_after.is_some(),
            unfinished_id: None,
            streak: None,
        }
    }

    /// Claims the next item, or returns `None` if the loop has ended. The previous item counts as a
    /// failure unless [`Self::on_success`] was called, so the worker may pause first.
    pub async fn next(
        &mut self,
        take: &mut Take,
        driver: &mut impl WorkDriver,
    ) -> Result<Option<Job>, Error> {
        let slowdown = self.unfinished_id.take().and_then(|id| self.count_failure(&id));
        if let Some((failures, pause)) = slowdown
            && !driver.is_interrupted()
        {
            driver.report_slowdown(failures, pause);
            driver.pause(pause).await;
            take.prefer_least_tried();
        }
        let job = take.next(driver, self.wait).await?;
        self.unfinished_id = job.as_ref().map(|job| job.id.clone());
        Ok(job)
    }

    /// Records that the current item is done.
    pub fn on_success(&mut self) {
        self.unfinished_id = None;
        self.streak = None;
    }

    /// Pauses before a failed item is freed, unless failed items get a delay of their own.
    pub async fn hold_failed_item(&self, driver: &mut impl WorkDriver) {
        if !self.delays_failed_items {
            self.hold_undelayed_item(driver).await;
        }
    }

    /// Pauses before an item is freed that gets no delay, such as one whose outcome was not stored.
    pub async fn hold_undelayed_item(&self, driver: &mut impl WorkDriver) {
        driver.pause(FAILURE_PAUSE).await;
    }

    /// Counts a failure of the item `id`. If the worker must pause, returns the number of
    /// consecutive failures and the pause, which doubles with each further failure.
    fn count_failure(&mut self, id: &str) -> Option<(u32, Duration)> {
        let streak = self
            .streak
            .get_or_insert_with(|| FailureStreak { failures: 0, first_id: id.to_owned() });
        streak.failures = streak.failures.saturating_add(1);
        let excess = streak.failures.saturating_sub(FAILURES_AT_FULL_SPEED);
        let pause = FAILURE_PAUSE.saturating_mul(2_u32.saturating_pow(excess)).min(self.pause_max);
        // Failures of different items suggest an outage. One item that fails repeatedly is probably
        // just a bad item.
        let is_outage = excess > 0 && streak.first_id != id;
        (is_outage && !pause.is_zero()).then_some((streak.failures, pause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_begin_at_the_sixth_failure_and_double_up_to_a_minute() {
        let pauses = pauses(&mut work_loop(None), "abcdefghijkl");
        assert_eq!(pauses, [0, 0, 0, 0, 0, 2, 4, 8, 16, 32, 60, 60]);
    }

    #[test]
    fn a_success_ends_the_pauses() {
        let mut work_loop = work_loop(None);
        pauses(&mut work_loop, "abcdefg");
        work_loop.on_success();
        assert_eq!(pauses(&mut work_loop, "h"), [0]);
    }

    #[test]
    fn neither_one_bad_item_nor_a_worker_that_must_not_wait_causes_a_pause() {
        assert_eq!(pauses(&mut work_loop(None), "aaaaaaa"), [0; 7]);
        assert_eq!(pauses(&mut work_loop(Some(Duration::ZERO)), "abcdefg"), [0; 7]);
    }

    fn work_loop(wait: Option<Duration>) -> WorkLoop {
        WorkLoop::new(JobOptions { ttl: PAUSE_MAX, tries: 5, retry_after: None }, wait, None)
    }

    /// Fails one item for each letter of `ids`, and returns the seconds of the pause after each.
    fn pauses(work_loop: &mut WorkLoop, ids: &str) -> Vec<u64> {
        let slowdowns = ids.chars().map(|id| work_loop.count_failure(&id.to_string()));
        slowdowns.map(|slowdown| slowdown.map_or(0, |(_, pause)| pause.as_secs())).collect()
    }
}
