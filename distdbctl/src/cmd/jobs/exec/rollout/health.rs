//! Judges a command's health from the results of `--check`, and schedules the next check.

use std::time::Duration;

use distdb_protocol::time::Time;

/// How long the `--check` command must keep passing before the service counts as healthy. This
/// gives load balancers time to discover the service. A shorter `--min-healthy` overrides it.
const STEADY: Duration = Duration::from_secs(3);

/// The pause between health checks while a result is urgently needed. That is the case after a
/// restart with new settings, and whenever the service's health is undecided.
const AWAITED_PAUSE: Duration = Duration::from_millis(500);
const SICK_PAUSE: Duration = Duration::from_secs(2);
/// The pause between health checks of a healthy command. It is long, because these checks only
/// update the health that the process reports to the cluster.
const HEALTHY_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(super) struct HealthLimits {
    pub(super) min_healthy: Duration,
    pub(super) check_timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HealthVerdict {
    /// The health check fails, although the command has had `--check-timeout` to start up.
    Sick(String),
    /// The health check has been passing for [`STEADY`], but not yet for `--min-healthy`.
    Healthy,
    /// The health check has been passing for at least the duration given by `--min-healthy`.
    Proven,
}

/// The health of one run of the command, derived from its checks.
#[derive(Debug)]
pub(super) struct CommandHealth {
    limits: HealthLimits,
    started_at: Time,
    /// When the running check began; `None` if no check is running.
    checking_since: Option<Time>,
    /// The start time and the end time of the last completed health check.
    last_check: Option<(Time, Time)>,
    passing_since: Option<Time>,
    verdict: Option<HealthVerdict>,
}

impl CommandHealth {
    pub(super) fn new(limits: HealthLimits, started_at: Time) -> Self {
        Self {
            limits,
            started_at,
            checking_since: None,
            last_check: None,
            passing_since: None,
            verdict: None,
        }
    }

    /// Returns the command's health, or `None` if it is undecided: while the command is starting,
    /// and for a short time after a failing health check has begun to pass again.
    pub(super) fn verdict(&self) -> Option<&HealthVerdict> {
        self.verdict.as_ref()
    }

    pub(super) fn is_healthy(&self) -> bool {
        matches!(self.verdict, Some(HealthVerdict::Healthy | HealthVerdict::Proven))
    }

    /// Whether the command's health is known well enough to restart it with new settings.
    /// `granted_at` is when this process acquired the rollout's lock for that restart.
    ///
    /// A healthy command must be checked again after `granted_at`. Otherwise, a failure that began
    /// before the restart might be blamed on the new settings. An unhealthy command needs no new
    /// check: its failures never stop the rollout, and its check may hang until the timeout.
    pub(super) fn is_known_for_turn(&self, granted_at: Time) -> bool {
        match self.verdict {
            Some(HealthVerdict::Sick(_)) => true,
            Some(HealthVerdict::Healthy | HealthVerdict::Proven) => {
                self.was_checked_since(granted_at)
            }
            None => false,
        }
    }

    /// Whether a check has both begun and ended since `time`.
    pub(super) fn was_checked_since(&self, time: Time) -> bool {
        self.last_check.is_some_and(|(began, _)| began >= time)
    }

    /// Returns when to run the next health check, or `None` while one is running. `is_awaited`
    /// means that the rollout is waiting for the result, so checks are more frequent.
    pub(super) fn check_at(&self, is_awaited: bool) -> Option<Time> {
        if self.checking_since.is_some() {
            return None;
        }
        let Some((_, ended)) = self.last_check else { return Some(self.started_at) };
        let pause = match &self.verdict {
            Some(HealthVerdict::Sick(_)) if !is_awaited => SICK_PAUSE,
            Some(_) if !is_awaited => HEALTHY_PAUSE,
            Some(_) | None => AWAITED_PAUSE,
        };
        let verdicts_at =
            self.passing_since.map(|since| [since + STEADY, since + self.limits.min_healthy]);
        let ahead = verdicts_at.into_iter().flatten().filter(|at| *at > ended);
        Some(ahead.fold(ended + pause, Time::min))
    }

    pub(super) fn on_check_begun(&mut self, now: Time) {
        assert!(self.checking_since.is_none(), "one check runs at a time");
        self.checking_since = Some(now);
    }

    pub(super) fn on_checked(&mut self, now: Time, outcome: Result<(), String>) {
        let began = self.checking_since.take().expect("only a check that has begun ends");
        self.last_check = Some((began, now));
        if let Err(why) = outcome {
            self.passing_since = None;
            let is_late = now.since(self.started_at) >= self.limits.check_timeout;
            self.verdict = is_late.then(|| HealthVerdict::Sick(format!("the check failed: {why}")));
            return;
        }
        let passed_for = now.since(*self.passing_since.get_or_insert(now));
        self.verdict = if passed_for >= self.limits.min_healthy {
            Some(HealthVerdict::Proven)
        } else {
            (passed_for >= STEADY).then_some(HealthVerdict::Healthy)
        };
    }
}
