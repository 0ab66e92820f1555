//! Judges a command by the results of its checks, and says when the next one is due.

use std::time::Duration;

use common::time::Time;

/// How long a check must pass outside a turn. Meanwhile, load balancers learn of the command.
const STEADY: Duration = Duration::from_secs(3);

/// The pause between checks while a verdict is awaited.
const AWAITED_PAUSE: Duration = Duration::from_millis(500);
const SICK_PAUSE: Duration = Duration::from_secs(2);
/// These checks only keep the report of the process true.
const HEALTHY_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(super) struct HealthLimits {
    pub(super) min_healthy: Duration,
    pub(super) check_timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HealthVerdict {
    /// The check fails, and the time for a start is over.
    Sick(String),
    /// The check has passed for [`STEADY`].
    Healthy,
    /// The check has passed for `--min-healthy`.
    Proven,
}

/// The checks of one run of the command.
#[derive(Debug)]
pub(super) struct CommandHealth {
    limits: HealthLimits,
    started_at: Time,
    /// When the check that is running began.
    checking_since: Option<Time>,
    /// When the last finished check began and ended.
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

    /// `None` while the command starts, and shortly after its check has begun to pass again.
    pub(super) fn verdict(&self) -> Option<&HealthVerdict> {
        self.verdict.as_ref()
    }

    pub(super) fn is_healthy(&self) -> bool {
        matches!(self.verdict, Some(HealthVerdict::Healthy | HealthVerdict::Proven))
    }

    /// Whether a turn may begin under a lock that was granted at this time. A command that seemed
    /// healthy is checked again, or the turn might be blamed for an earlier failure. A sick one is
    /// not: its turn can halt nothing, and its check may hang until the timeout.
    pub(super) fn is_known_for_turn(&self, granted_at: Time) -> bool {
        match self.verdict {
            Some(HealthVerdict::Sick(_)) => true,
            Some(HealthVerdict::Healthy | HealthVerdict::Proven) => {
                self.was_checked_since(granted_at)
            }
            None => false,
        }
    }

    /// Whether a check that began at or after this time has ended.
    pub(super) fn was_checked_since(&self, time: Time) -> bool {
        self.last_check.is_some_and(|(began, _)| began >= time)
    }

    /// When to begin the next check; `None` while one is running.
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
        let verdicts_at = self.passing_since.map(|it| [it + STEADY, it + self.limits.min_healthy]);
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
