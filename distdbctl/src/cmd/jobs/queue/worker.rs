//! `queue take`: runs a command for one item after the other.

use std::time::Duration;

use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::queue::{
    Job, JobOptions, LEAVE_MAX, QueueKeys, Take, TakeDriver, WorkLoop,
};
use distdb_protocol::client::retry::Awaits;

use crate::cmd::jobs::locking;
use crate::cmd::jobs::locking::held_lease::HeldLease;
use crate::cmd::jobs::queue::driver::CliTakeDriver;
use crate::cmd::jobs::queue::flags::QueueTakeArgs;
use crate::cmd::jobs::queue::job;
use crate::connect::client::CliNodeClient;
use crate::connect::outage::OutageReporter;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::process::child;
use crate::process::signals::{self, ProcessTermination, UnixSignalReader};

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
    let wait = args.nonblock.then_some(Duration::ZERO);
    let work_loop = WorkLoop::new(options, wait, args.max_pause);
    let mut worker = QueueWorker { take, work_loop, driver };
    let end = worker.serve();
    for call in worker.take.withdrawal() {
        worker.driver.client.withdraw_from_queue(call, LEAVE_MAX);
    }
    run_blocking(worker.driver.release());
    end.map(ProcessTermination::reach)
}

struct QueueWorker<'a> {
    take: Take,
    work_loop: WorkLoop,
    driver: CliTakeDriver<'a>,
}

impl QueueWorker<'_> {
    fn serve(&mut self) -> Result<ProcessTermination, CliError> {
        let CliTakeDriver { args, signals, output, .. } = self.driver;
        let mut when_empty = None;
        while let Some(mut job) =
            run_blocking(self.work_loop.next(&mut self.take, &mut self.driver))?
        {
            if !args.repeats {
                return self.work(&mut job).map(ProcessTermination::With);
            }
            let fail = |error| CliOutputStreams::with_style(output.style()).fail(&error);
            let exit = self.work(&mut job).unwrap_or_else(fail);
            if self.driver.held_lease.as_ref().is_some_and(HeldLease::is_left_to_expire) {
                // A process of this job has survived SIGKILL, so start no other job.
                return Ok(ProcessTermination::With(exit));
            }
            when_empty = when_empty.filter(|earlier| *earlier != CliExitCode::DONE).or(Some(exit));
            if exit == CliExitCode::DONE {
                self.work_loop.on_success();
            }
        }
        let when_empty = ProcessTermination::With(when_empty.unwrap_or(CliExitCode::NO));
        Ok(signals.ending().map_or(when_empty, ProcessTermination::By))
    }

    fn work(&mut self, job: &mut Job) -> Result<CliExitCode, CliError> {
        let CliTakeDriver { args, signals, output, .. } = self.driver;
        let held = self.driver.held_lease.as_mut().zip(self.driver.cluster);
        let (held_lease, cluster) = held.expect("an item is claimed under a lease");
        let outcome = job::work(job, args, held_lease, cluster, signals, output);
        if held_lease.is_left_to_expire() {
            return outcome;
        }
        if job.has_ended_lease() {
            self.driver.held_lease = None;
        }
        if outcome == Ok(CliExitCode::DONE) {
            return outcome;
        }
        if args.repeats && outcome.is_ok() {
            run_blocking(self.work_loop.hold_failed_item(&mut self.driver));
        } else if args.repeats {
            run_blocking(self.work_loop.hold_undelayed_item(&mut self.driver));
        }
        if outcome.is_ok() {
            run_blocking(self.driver.release());
        } else {
            self.driver.abandon();
        }
        outcome
    }
}
