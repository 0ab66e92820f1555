//! `queue take`: claims an item under a lease, and works on it as under a lock.

use std::time::{Duration, Instant};

use common::key::Key;
use common::ops::compare::{Compare, Relation, Target};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{Incr, Put, Range, Selection};
use common::ops::reply::{Get, Item, List, OpDone, TxnDone};
use common::ops::request::Request;
use common::ops::txn::Txn;

use crate::client::Client;
use crate::cmd::changes::{Changes, Woke};
use crate::cmd::hold::charge::Charge;
use crate::cmd::hold::tenure::Tenure;
use crate::cmd::queue::Queue;
use crate::cmd::queue::flags::Take;
use crate::cmd::{hold, kv};
use crate::process::signals::{self, Signals};
use crate::process::{child, waiting};
use crate::term::answer;
use crate::term::exit::Exit;
use crate::term::flags::Globals;
use crate::term::output::Output;
use crate::term::problem::Problem;

/// How many free items are tried before the queue is read again: others may be faster.
const CANDIDATES: usize = 8;

/// How long a loop keeps an item that has failed, so that a short trouble does not use up its tries.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) fn take(globals: &Globals, take: &Take, output: &Output) -> Result<Exit, Problem> {
    child::close_inherited();
    child::check(&take.command[0])?;
    let queue = Queue::named(&take.name);
    let mut changes = Changes::new(globals, vec![Selection::Prefix(queue.prefix.clone())])?;
    let signals = Signals::catch()?;
    let mut worker = Worker { client: changes.client.another(), queue, take, signals, output };
    let mut when_empty = None;
    loop {
        match worker.claim() {
            Ok(Some(job)) => {
                // Nobody would read the watch meanwhile.
                changes.rest(Duration::ZERO);
                changes.outage.end();
                let outcome = worker.work(job);
                if !take.repeats {
                    return outcome;
                }
                let exit = outcome
                    .unwrap_or_else(|problem| Output::speaking(output.voice()).fail(&problem));
                when_empty = when_empty.filter(|it| *it != Exit::DONE).or(Some(exit));
                continue;
            }
            Ok(None) if take.nonblock && worker.signals.ending().is_none() => {
                return Ok(when_empty.unwrap_or(Exit::NO));
            }
            Ok(None) => drop(changes.outage.end()),
            Err(problem) if take.nonblock => return Err(problem),
            Err(problem) => changes.bear(problem, output)?,
        }
        if let Woke::Interrupted(signal) = changes.wait(None, &worker.signals, output)? {
            return Ok(signals::die_of(signal));
        }
    }
}

struct Worker<'a> {
    client: Client,
    queue: Queue,
    take: &'a Take,
    signals: Signals,
    output: &'a Output,
}

/// An item that is ours.
struct Job {
    tenure: Tenure,
    id: String,
    value: Vec<u8>,
    /// Which try this is.
    count: i64,
    /// The revision of the claim.
    revision: u64,
}

impl Worker<'_> {
    /// The oldest free item, ready to be worked on; none after a terminating signal.
    fn claim(&mut self) -> Result<Option<Job>, Problem> {
        while self.signals.ending().is_none() {
            let taken = self.queue.values(&mut self.client, "taken/")?;
            let limit = Some((taken.len() + CANDIDATES) as u64);
            let (range, mut free) =
                (Range { limit, keys_only: true, ..self.queue.range("items/") }, Vec::new());
            self.client.pages(Request::List(range), |_, page: List| {
                free.extend(
                    page.items.into_iter().filter(|it| !taken.contains_key(self.queue.id(it))),
                );
                Ok(())
            })?;
            if free.is_empty() {
                break;
            }
            let tenure = Tenure::begin(self.client.another(), self.take.ttl)?;
            let mut job =
                Job { tenure, id: String::new(), value: Vec::new(), count: 0, revision: 0 };
            let outcome = self.claim_any(&free, &mut job);
            if outcome == Ok(true) {
                return Ok(Some(job));
            }
            job.tenure.abandon();
            outcome.or_else(|it| if it.is_lease_over() { Ok(false) } else { Err(it) })?;
        }
        Ok(None)
    }

    /// Whether one of the items has become the job's.
    fn claim_any(&mut self, free: &[Item], job: &mut Job) -> Result<bool, Problem> {
        let mut outcome = Ok(false);
        for item in free {
            // Not in the txn, whose answer the cluster would have to remember.
            let read: Get = self.client.ask(&Request::get(item.key.clone(), None))?;
            let Some(item) = &read.item else { continue };
            let id = self.queue.id(item);
            let (taken, lease) = (self.queue.key("taken/", id), Some(job.tenure.lease));
            let compares = vec![
                is(item.key.clone(), Target::Mod(item.mod_revision)),
                is(taken.clone(), Target::Create(0)),
            ];
            let then = vec![
                Request::Incr(Incr::new(self.queue.key("tries/", id))),
                Request::Put(Put { lease, ..Put::new(taken, hold::whereabouts()) }),
            ];
            let done: TxnDone =
                self.client.ask(&Request::Txn(Txn { compares, then, ..Txn::new() }))?;
            let Some(OpDone::Incr(count)) = done.results.first() else { continue };
            (job.id, job.value) = (id.to_owned(), answer::of(item)?);
            (job.count, job.revision) = (count.value, done.revision);
            if job.count <= self.take.tries.into() {
                return job.tenure.freshen().map(|()| true);
            }
            // The worker of its last try has died. If it can't be moved, it must not block the next.
            outcome = self.give_up(job).and(outcome);
        }
        outcome
    }

    fn work(&mut self, mut job: Job) -> Result<Exit, Problem> {
        let outcome = self.run(&mut job).and_then(|exit| {
            self.conclude(&job, exit).map(|()| exit).map_err(|problem| hold::unrecorded(&problem))
        });
        if self.take.repeats && outcome != Ok(Exit::DONE) && self.signals.ending().is_none() {
            waiting::until_readable_by([self.signals.as_fd()], Some(Instant::now() + PAUSE));
        }
        match outcome {
            Ok(_) => hold::give_back(job.tenure, None, self.output),
            Err(_) => job.tenure.abandon(),
        }
        outcome
    }

    fn run(&self, job: &mut Job) -> Result<Exit, Problem> {
        if let Some(signal) = self.signals.ending() {
            return Ok(Exit::of_signal(signal as i32));
        }
        let variables = [("DISTDB_ITEM", job.id.clone()), ("DISTDB_TRY", job.count.to_string())];
        let (deadlines, voice) = (job.tenure.deadlines(), self.output.voice());
        let charge =
            Charge::begin(&self.take.command, &variables, Some(&job.value), deadlines, voice)?;
        charge
            .attend(Some(&mut job.tenure), &self.signals)?
            .exit(&self.queue.key("items/", &job.id))
    }

    fn conclude(&mut self, job: &Job, exit: Exit) -> Result<(), Problem> {
        if exit == Exit::DONE {
            return self.if_still_ours(job, self.removal(job));
        }
        if self.signals.ending().is_some() {
            // That the worker is stopped is not the item's fault.
            let uncount = Incr { delta: -1, ..Incr::new(self.queue.key("tries/", &job.id)) };
            return self.if_still_ours(job, vec![Request::Incr(uncount)]);
        }
        let (id, count, tries, code) = (&job.id, job.count, self.take.tries, exit.code());
        self.output
            .note(&format!("item {id} failed with exit code {code}, in try {count} of {tries}"));
        if count >= tries.into() { self.give_up(job) } else { Ok(()) }
    }

    /// Moves the item to the queue of failed ones.
    fn give_up(&mut self, job: &Job) -> Result<(), Problem> {
        let name = format!("{}.failed", self.take.name);
        let failed = Queue::named(&name);
        let key = failed.key("items/", &failed.next_id(&mut self.client)?);
        let put = Request::put(key, kv::checked(job.value.clone())?);
        self.if_still_ours(job, self.removal(job).into_iter().chain([put]).collect())?;
        self.output.note(&format!("item {} was moved to the queue {name}", job.id));
        Ok(())
    }

    fn removal(&self, job: &Job) -> Vec<Request> {
        let delete = |part| Request::delete(Selection::Key(self.queue.key(part, &job.id)));
        ["items/", "taken/", "tries/"].map(delete).into()
    }

    /// Does that unless somebody has taken the item after us.
    fn if_still_ours(&self, job: &Job, then: Vec<Request>) -> Result<(), Problem> {
        let compares = vec![is(self.queue.key("tries/", &job.id), Target::Mod(job.revision))];
        let done: TxnDone =
            job.tenure.conclude(&Request::Txn(Txn { compares, then, ..Txn::new() }))?;
        let lost = Failure::new(ErrorCode::LeaseLost, "the item is no longer this worker's");
        if done.succeeded { Ok(()) } else { Err(lost.into()) }
    }
}

fn is(key: Key, target: Target) -> Compare {
    Compare { key, relation: Relation::Equal, target }
}
