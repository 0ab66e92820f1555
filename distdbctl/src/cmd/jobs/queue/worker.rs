//! `queue take`: runs a command for one item after the other, and slows down if it keeps failing.

use std::time::{Duration, Instant};

use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::queue::{Job, JobOptions, QueueKeys, Take, TakeDriver};
use distdb_protocol::client::retry::Awaits;
use serde::de::IgnoredAny;

use crate::cmd::jobs::locking;
use crate::cmd::jobs::locking::held_lease::HeldLease;
use crate::cmd::jobs::queue::driver::CliTakeDriver;
use crate::cmd::jobs::queue::flags::QueueTakeArgs;
use crate::cmd::jobs::queue::job;
use crate::connect::client::{CliNodeClient, Deadline};
use crate::connect::outage::OutageReporter;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::process::signals::{self, ProcessTermination, UnixSignalReader};
use crate::process::{child, waiting};

/// How long an exiting queue worker tries to delete the key that lists it as waiting for an item. A
/// leftover key only delays one item by a second or two, so a longer wait isn't worth it.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// How long `--loop` without `--retry-after` keeps a failed item before releasing it, so that a
/// short outage does not use up the item's tries.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// After this many consecutive failures of its command, a queue worker starts to pause between
/// items. It equals the default of `--tries`, so further failures are probably not caused by one
/// bad item.
const FAILURES_AT_FULL_SPEED: u32 = 5;

/// The longest pause that a worker takes after repeated failures, unless `--max-pause` is given.
/// With `--nonblock`, the default is zero instead, because a script is waiting for the worker to
/// exit.
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) fn take(
    globals: &GlobalFlags,
    args: &QueueTakeArgs,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    inherited::keep_for_command();
    if args.repeats {
        signals::become_standby();
    }
    child::check(&args.command[0])?;
    // If no daemon is running, fail at once, because the node's name is probably wrong. Later
    // outages are waited out.
    let mut client = CliNodeClient::lasting(globals)?;
    client.connect(Awaits::Known, client.deadline())?;
    let queue = QueueKeys::named(&args.name)?;
    let options = JobOptions { ttl: args.ttl, tries: args.tries, retry_after: args.retry_after };
    let take = Take::new(queue, options, locking::host_and_pid(), rand::random(), client.policy());
    let driver = CliTakeDriver {
        watch_client: client.another(),
        client,
        held_lease: None,
        cluster: None,
        outage: OutageReporter::default(),
        args,
        signals: UnixSignalReader::catch()?,
        output,
    };
    let mut worker = QueueWorker { take, driver };
    let end = worker.serve();
    for request in worker.take.withdrawal() {
        let _ = worker.driver.client.call_until::<IgnoredAny>(&request, Deadline::after(LEAVE_MAX));
    }
    run_blocking(worker.driver.release());
    end.map(ProcessTermination::reach)
}

struct QueueWorker<'a> {
    take: Take,
    driver: CliTakeDriver<'a>,
}

impl QueueWorker<'_> {
    fn serve(&mut self) -> Result<ProcessTermination, CliError> {
        let CliTakeDriver { args, signals, output, .. } = self.driver;
        let wait = args.nonblock.then_some(Duration::ZERO);
        let mut when_empty = None;
        // The current run of failed jobs: how many there were, and the id of the first failed item.
        let mut streak: Option<(u32, String)> = None;
        while let Some(job) = run_blocking(self.take.next(&mut self.driver, wait))? {
            if !args.repeats {
                return self.work(&job).map(ProcessTermination::With);
            }
            let fail = |error| CliOutputStreams::with_style(output.style()).fail(&error);
            let exit = self.work(&job).unwrap_or_else(fail);
            if self.driver.held_lease.as_ref().is_some_and(HeldLease::is_left_to_expire) {
                // A process of this job has survived SIGKILL, so start no other job.
                return Ok(ProcessTermination::With(exit));
            }
            when_empty = when_empty.filter(|earlier| *earlier != CliExitCode::DONE).or(Some(exit));
            let (failures, first) = streak.get_or_insert_with(|| (0, job.id.clone()));
            *failures = failures.saturating_add(1);
            if exit == CliExitCode::DONE {
                streak = None;
            } else if *first != job.id {
                // Pause only if different items have failed, which suggests an outage. One item
                // that fails repeatedly is probably just a bad item.
                self.slow_down(*failures);
            }
        }
        let when_empty = ProcessTermination::With(when_empty.unwrap_or(CliExitCode::NO));
        Ok(signals.ending().map_or(when_empty, ProcessTermination::By))
    }

    fn work(&mut self, job: &Job) -> Result<CliExitCode, CliError> {
        let CliTakeDriver { args, signals, output, .. } = self.driver;
        let held = self.driver.held_lease.as_mut().zip(self.driver.cluster);
        let (held_lease, cluster) = held.expect("an item is claimed under a lease");
        let outcome = job::work(job, args, held_lease, cluster, signals, output);
        if outcome == Ok(CliExitCode::DONE) || held_lease.is_left_to_expire() {
            return outcome;
        }
        let is_delayed = outcome.is_ok() && args.retry_after.is_some();
        if args.repeats && !is_delayed {
            self.pause(FAILURE_PAUSE);
        }
        if outcome.is_ok() {
            run_blocking(self.driver.release());
        } else {
            self.driver.abandon();
        }
        outcome
    }

    /// Pauses after too many consecutive failures, twice as long for each further one. Other
    /// workers can take the items meanwhile.
    fn slow_down(&mut self, failures: u32) {
        let CliTakeDriver { args, output, .. } = self.driver;
        let excess = failures.saturating_sub(FAILURES_AT_FULL_SPEED);
        let default = if args.nonblock { Duration::ZERO } else { PAUSE_MAX };
        let longest = args.max_pause.unwrap_or(default);
        let pause = FAILURE_PAUSE.saturating_mul(2_u32.saturating_pow(excess)).min(longest);
        if excess > 0 && !pause.is_zero() && !self.driver.is_interrupted() {
            let text = humantime::format_duration(pause);
            output.note(&format!("{failures} failures in a row; pausing for {text}"));
            self.pause(pause);
            self.take.prefer_least_tried();
        }
    }

    fn pause(&self, duration: Duration) {
        let until = Instant::now() + duration;
        while !self.driver.is_interrupted() && Instant::now() < until {
            waiting::until_readable_by([self.driver.signals.as_fd()], Some(until));
        }
    }
}
