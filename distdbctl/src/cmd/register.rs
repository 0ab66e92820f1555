//! `register`: runs a service, and keeps its entry while it is healthy.
//!
//! The service does not depend on its entry: it runs on while distdb is down. So one thread attends
//! to the service, one to the entry and one to the check, and none waits for another.

use std::ffi::{OsStr, OsString};
use std::os::fd::AsFd;
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;
use std::{io, thread};

use clap::Args as ClapArgs;
use common::client::Patience;
use common::identity::LeaseId;
use common::key::Key;
use common::ops::compare::Conditions;
use common::ops::failure::ErrorCode;
use common::ops::keys::{Put, Selection};
use common::ops::locks::{LeaseGrant, NamedLease};
use common::ops::reply::Lease;
use common::ops::request::Request;
use common::ops::status::Hello;
use common::time::millis;
use common::value::Value;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::client::{Client, Deadline};
use crate::cmd::hold::charge::Charge;
use crate::cmd::job_flags::{name, shell_line};
use crate::cmd::kv;
use crate::process::boottime::BootTime;
use crate::process::child;
use crate::process::signals::Signals;
use crate::process::stage::guard::{Deadlines, Settings};
use crate::term::arguments::{self, duration, ttl};
use crate::term::exit::Exit;
use crate::term::flags::Globals;
use crate::term::output::{Output, Voice};
use crate::term::problem::{Code, Problem};

#[derive(Debug, ClapArgs)]
pub(crate) struct Register {
    /// The name of the service
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// What others see, such as its address
    pub(crate) value: OsString,
    /// A shell command that succeeds while the service is healthy
    #[arg(long, value_name = "CMD", value_parser = shell_line)]
    pub(crate) check: Option<String>,
    /// The pause between two checks
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration, requires = "check")]
    pub(crate) check_every: Duration,
    /// The time limit for a check
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration, requires = "check")]
    pub(crate) check_timeout: Duration,
    /// The last part of the key; default: the node's name
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub(crate) instance: Option<String>,
    /// Delete the entry after this time if contact is lost
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = ttl)]
    pub(crate) ttl: Duration,
    /// The command of the service
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

/// The deadline of a service.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);

/// The pause before the entry is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(super) fn register(
    globals: &Globals,
    asked: &Register,
    output: &Output,
) -> Result<Exit, Problem> {
    child::close_inherited();
    child::check(&asked.command[0])?;
    let value = kv::checked(asked.value.as_encoded_bytes().to_vec())?;
    let mut client = Client::lasting(globals)?;
    let node = client.ask::<Hello>(&Request::Hello)?.node;
    // Of several nodes, the one that answers may be another machine's.
    let first = globals.node.first().filter(|_| globals.node.len() > 1);
    let instance = asked.instance.as_ref().or(first).map_or(node.as_str(), String::as_str);
    let key = arguments::key(OsStr::new(&format!("services/{}/{instance}", asked.name)))?;
    let signals = Signals::catch()?;
    let (is_healthy, voice) = (asked.check.is_none(), output.voice());
    let mut entry =
        Entry { client, key: key.clone(), value, ttl: asked.ttl, lease: None, was_put: false };
    entry.begin(is_healthy)?;
    let never = BootTime::now() + CENTURY;
    let (variables, deadlines) =
        ([("DISTDB_KEY", key.to_string())], Deadlines { term_at: never, kill_at: never });
    let charge = Charge::begin(&asked.command, &variables, None, deadlines, voice);
    let (tell, news) = mpsc::channel();
    let keeper = thread::spawn(move || entry.follow(is_healthy, &news, &Output::speaking(voice)));
    if let Some(line) = asked.check.clone() {
        let check = Check { line, pause: asked.check_every, timeout: asked.check_timeout, voice };
        let tell = tell.clone();
        thread::spawn(move || check.repeat(&tell));
    }
    let ending = charge.and_then(|charge| charge.attend(None, &signals));
    let _ = tell.send(News::Ended);
    keeper.join().expect("it does not panic");
    ending?.exit(&key)
}

/// What has become of the service.
enum News {
    Healthy(bool),
    Ended,
}

/// The key of the service.
struct Entry {
    client: Client,
    key: Key,
    value: Value,
    ttl: Duration,
    lease: Option<LeaseId>,
    /// The first put replaces what a killed predecessor has left. Later ones leave a successor's.
    was_put: bool,
}

impl Entry {
    /// Fails before the service starts if the entry could never be made, as for lack of rights.
    fn begin(&mut self, is_healthy: bool) -> Result<(), Problem> {
        let delete = Request::delete(Selection::Key(self.key.clone()));
        let outcome =
            if is_healthy { self.keep() } else { self.ask::<IgnoredAny>(&delete).map(drop) };
        match outcome {
            Err(problem)
                if !self.client.may_pass(&problem, Patience::Lasting)
                    && problem.code != Code::Node(ErrorCode::Quota) =>
            {
                let _ = self.remove();
                Err(problem)
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Makes the entry follow the news, until the service has ended.
    fn follow(mut self, mut is_healthy: bool, news: &Receiver<News>, output: &Output) {
        let (mut is_failing, mut pause) = (false, Duration::ZERO);
        'service: loop {
            // A request may have taken long; only the last outcome of the check counts.
            for told in news.recv_timeout(pause).into_iter().chain(news.try_iter()) {
                let News::Healthy(is) = told else { break 'service };
                is_healthy = is;
            }
            let outcome = if is_healthy { self.keep() } else { self.remove() };
            match (&outcome, is_failing) {
                (Err(problem), false) => {
                    output.note(&format!("can't update {}: {problem}; retrying", self.key));
                }
                (Ok(()), true) => output.note(&format!("{} is up to date again", self.key)),
                (Ok(()), false) | (Err(_), true) => {}
            }
            is_failing = outcome.is_err();
            pause = if is_failing { RETRY_PAUSE } else { self.ttl / 3 };
        }
        if let Err(problem) = self.remove() {
            output.note(&format!("can't remove {} ({problem}); it expires by itself", self.key));
        }
    }

    /// Renews the lease, and puts the key if it is missing.
    fn keep(&mut self) -> Result<(), Problem> {
        let renewed = self.on_lease(Request::LeaseKeepAlive)?;
        let Lease { lease, keys_count, .. } = match renewed {
            Some(lease) => lease,
            None => self.ask(&Request::LeaseGrant(LeaseGrant::new(millis(self.ttl))))?,
        };
        self.lease = Some(lease);
        if keys_count > 0 {
            return Ok(());
        }
        let conditions = Conditions { if_absent: self.was_put, ..Conditions::default() };
        let put =
            Put { conditions, lease: self.lease, ..Put::new(self.key.clone(), self.value.clone()) };
        self.ask::<IgnoredAny>(&Request::Put(put)).map_err(|problem| match problem.code {
            Code::Node(ErrorCode::ConditionFailed) => {
                Problem { message: "another process has registered it".to_owned(), ..problem }
            }
            Code::Node(_) | Code::Own(_) => problem,
        })?;
        self.was_put = true;
        Ok(())
    }

    fn remove(&mut self) -> Result<(), Problem> {
        self.on_lease::<IgnoredAny>(Request::LeaseRevoke)?;
        self.lease = None;
        Ok(())
    }

    /// `None` if there is no lease, or it has ended.
    fn on_lease<R: DeserializeOwned>(
        &mut self,
        request: fn(NamedLease) -> Request,
    ) -> Result<Option<R>, Problem> {
        match self.lease.map(|lease| self.ask(&request(NamedLease { lease }))).transpose() {
            Err(problem) if problem.is_lease_over() => Ok(None),
            outcome => outcome,
        }
    }

    /// Gives up in time to try another node.
    fn ask<R: DeserializeOwned>(&mut self, request: &Request) -> Result<R, Problem> {
        let deadline = Deadline::after(self.client.timeout().min(self.ttl / 3));
        Ok(self.client.ask_until(request, deadline)?.result.expect("it is good news"))
    }
}

/// The command that tells whether the service is healthy.
struct Check {
    line: String,
    pause: Duration,
    timeout: Duration,
    voice: Voice,
}

impl Check {
    /// Tells each change of its outcome.
    fn repeat(&self, tell: &Sender<News>) {
        let mut before = None;
        loop {
            let outcome = self.run();
            if before.replace(outcome.is_ok()) != Some(outcome.is_ok()) {
                let _ = tell.send(News::Healthy(outcome.is_ok()));
                let said = outcome.map_or_else(|why| format!("fails: {why}"), |()| "passes".into());
                Output::speaking(self.voice).note(&format!("the check {said}"));
            }
            thread::sleep(self.pause);
        }
    }

    /// A guard ends it in time, with all that it starts; and at once if we die and its stdin ends.
    fn run(&self) -> Result<(), String> {
        let (kill_at, (stdin, stdout)) =
            (BootTime::now() + self.timeout, (io::stdin(), io::stdout()));
        let deadlines = Deadlines { term_at: kill_at, kill_at };
        let settings = Settings::new((stdin.as_fd(), stdout.as_fd()), deadlines, false, self.voice);
        let mut command = settings.command(&child::shell(&self.line));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut guard = command.spawn().map_err(|error| error.to_string())?;
        let _orders = guard.stdin.take();
        match guard.wait().map(Exit::of_child).map_err(|error| error.to_string())? {
            Exit::DONE => Ok(()),
            _ if BootTime::now() >= kill_at => Err("it timed out".to_owned()),
            exit => Err(format!("exit code {}", exit.code())),
        }
    }
}
