//! Waits for a lock, and keeps the lease of the claim alive meanwhile.

use std::time::Duration;

use common::ops::failure::{ErrorCode, Failure};
use common::ops::reply::Claimed;
use common::ops::request::{Call, Request};
use nix::sys::signal::Signal;

use crate::client::Client;
use crate::client::decode;
use crate::client::retry::{self, Patience};
use crate::cmd::hold::holder;
use crate::cmd::hold::tenure::{Tenure, not_renewed};
use crate::process::boottime::{Alarm, BootTime};
use crate::process::signals::Signals;
use crate::process::waiting;
use crate::term::output::Output;
use crate::term::problem::{Code, Problem};

/// How late a node's refusal may arrive.
const GRACE: Duration = Duration::from_secs(1);

/// A shorter wait is not worth a message.
const NOTE_AFTER: Duration = Duration::from_millis(300);

/// What came of a claim.
#[derive(Debug)]
pub(super) enum Outcome {
    /// It is ours, under this token.
    Held(u64),
    /// The lease has ended before: the place in the queue is lost.
    Lapsed,
    /// A signal came first.
    Interrupted(Signal),
}

/// A claim to a lock that was not granted yet.
pub(super) struct Claim<'a> {
    lock: Request,
    /// Whether to fail at once if the lock is taken.
    no_wait: bool,
    tenure: &'a mut Tenure,
    signals: &'a Signals,
    /// Separate from the lease's client, whose keep-alives must not be blocked.
    client: Client,
    is_asked: bool,
    /// The lease's count of reconnections when the claim was sent.
    detours: u64,
    ask_at: BootTime,
    give_up_at: Option<BootTime>,
}

impl<'a> Claim<'a> {
    pub(super) fn new(
        lock: Request,
        no_wait: bool,
        give_up_at: Option<BootTime>,
        tenure: &'a mut Tenure,
        signals: &'a Signals,
    ) -> Self {
        let client = tenure.another_client();
        let (is_asked, detours, ask_at) = (false, 0, BootTime::now());
        Self { lock, no_wait, tenure, signals, client, is_asked, detours, ask_at, give_up_at }
    }

    /// Waits until the lock is granted and enough of the lease is left to start a command.
    pub(super) fn wait(mut self, output: &Output) -> Result<Outcome, Problem> {
        let alarm = Alarm::new()?;
        let (mut token, mut renew_by) = (None, None);
        let is_watched = !self.no_wait && output.has_spectator();
        let mut note_at = is_watched.then(|| BootTime::now() + NOTE_AFTER);
        loop {
            if let Err(problem) = self.tenure.turn() {
                return lapsed(problem);
            }
            if let Some(signal) = self.signals.ending() {
                return Ok(Outcome::Interrupted(signal));
            }
            if token.is_none() {
                match self.turn() {
                    Ok(answer) => token = answer,
                    Err(problem) if problem.code == Code::Node(ErrorCode::LeaseLost) => {
                        return lapsed(problem);
                    }
                    Err(problem) => return Err(problem),
                }
            }
            if let Some(token) = token.filter(|_| self.tenure.is_fresh()) {
                return Ok(Outcome::Held(token));
            }
            // Keep-alives that commit too late to count would keep the lock for ever.
            if token.is_some()
                && renew_by.get_or_insert_with(|| self.tenure.patience()).remaining().is_zero()
            {
                return Err(not_renewed());
            }
            if token.is_none() && note_at.take_if(|at| BootTime::now() >= *at).is_some() {
                self.note_holder(output);
            }
            self.sleep(&alarm, token.is_some(), note_at);
        }
    }

    fn note_holder(&self, output: &Output) {
        let name = self.lock.key().expect("a lock has a name");
        let client = self.tenure.another_client();
        if let Some(holder) = holder::describe(client, name, self.tenure.lease) {
            output.note(&format!("{holder}; waiting"));
        }
    }

    /// Asks where that is due, and looks for the answer.
    fn turn(&mut self) -> Result<Option<u64>, Problem> {
        match self.step() {
            Err(problem) if retry::may_pass(&problem, Patience::Lasting, &self.client) => {
                let pause = retry::pause(&problem);
                self.client.leave();
                (self.is_asked, self.ask_at) = (false, BootTime::now() + pause);
                if self.give_up_at.is_some_and(|at| self.ask_at >= at) {
                    return Err(problem);
                }
                Ok(None)
            }
            outcome => outcome,
        }
    }

    fn step(&mut self) -> Result<Option<u64>, Problem> {
        let now = BootTime::now();
        if self.detours != self.tenure.detours() {
            // A node that the lease can't go by would not tell us either. To claim once more under
            // the same lease is to ask after the claim.
            (self.client, self.is_asked) = (self.tenure.another_client(), false);
            self.detours = self.tenure.detours();
        }
        if !self.is_asked && now >= self.ask_at {
            // A node that is told how long to wait gives the claim back after that time: even where
            // it was stopped meanwhile, and we have the lock by way of another node.
            let timeout = self.give_up_at.filter(|_| self.no_wait);
            let timeout = timeout.map(|at| (at - now).max(Duration::from_millis(1)));
            let call = Call { timeout, ..Call::new(self.lock.clone()) };
            self.client.send(&call, self.client.deadline())?;
            self.is_asked = true;
        }
        if let Some(line) = self.client.receive_ready()? {
            return Ok(Some(decode::result::<Claimed>(&line)?.token));
        }
        if self.give_up_at().is_none_or(|at| now < at) {
            return Ok(None);
        }
        let name = self.lock.key().expect("a lock has a name").as_str();
        Err(if self.is_asked && !self.no_wait {
            let message = format!("timed out waiting for {name}");
            Failure::new(ErrorCode::Busy, message).into()
        } else {
            let message = format!("timed out before learning whether {name} is free");
            Failure::new(ErrorCode::NotReady, message).into()
        })
    }

    /// When to stop waiting. With `no_wait` the node enforces the timeout, so it gets extra time.
    fn give_up_at(&self) -> Option<BootTime> {
        let grace = if self.no_wait { GRACE } else { Duration::ZERO };
        self.give_up_at.map(|at| at + grace)
    }

    fn sleep(&self, alarm: &Alarm, is_granted: bool, note_at: Option<BootTime>) {
        let give_up_at = self.give_up_at();
        let ask_at = (!self.is_asked).then_some(self.ask_at);
        let others = [ask_at, give_up_at, note_at].into_iter().flatten().filter(|_| !is_granted);
        let _ = alarm.set(others.fold(self.tenure.wake_at(), BootTime::min));
        let link = self.client.as_fd().filter(|_| !is_granted);
        let ours = [Some(alarm.as_fd()), Some(self.signals.as_fd())];
        let fds = ours.into_iter().chain([self.tenure.as_fd(), link]);
        waiting::until_readable(fds.flatten());
    }
}

/// An ended lease is an ordinary outcome; any other problem is an error.
fn lapsed(problem: Problem) -> Result<Outcome, Problem> {
    if problem.is_lease_over() { Ok(Outcome::Lapsed) } else { Err(problem) }
}
