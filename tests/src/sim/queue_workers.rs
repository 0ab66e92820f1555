//! Clients that push items to a queue and work on them, with the logic of the client library.
//!
//! That logic is made of `async` functions, which send their requests through a [`Mailbox`]. The
//! simulator delivers each request with the library's retries, through any node. A worker never
//! renews its lease, so a slow or killed one loses its item. [`crate::check::raft::queues`] judges
//! what is committed, and what the workers get.

use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use common::step::{Answer, RequestId};
use distdb_protocol::client::Error;
use distdb_protocol::client::driver::Driver;
use distdb_protocol::client::queue::{self, JobOptions, QueueKeys, Take, TakeDriver};
use distdb_protocol::client::retry::{Attempts, RequestIds};
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use distdb_store::check::Violation;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::client_connection::{ClientConnection, RetriedCall};
use super::raft_clients::{TIMEOUT, policy};
use super::world::{ScheduledEvent, World};
use crate::check::raft::queues::{QUEUE, WorkerReport};

const WORKERS: usize = 3;

/// The first client id of the workers. The other clients have lower ones.
const FIRST_CLIENT: u64 = 100;

/// The TTL of an item's lease. Work takes up to a little more.
const TTL: Duration = Duration::from_millis(600);

const OPTIONS: JobOptions = JobOptions { ttl: TTL, tries: 3, retry_after: Some(queue::DELAY_MIN) };

/// All workers. Each is `None` while it acts, and after the faults have ended.
#[derive(Debug, Default)]
pub(super) struct QueueWorkers {
    all: [Option<QueueWorker>; WORKERS],
}

struct QueueWorker {
    seed: u64,
    ids: RequestIds,
    link: ClientConnection,
    mailbox: Mailbox,
    /// One push, or the work on one item.
    task: Option<Pin<Box<dyn Future<Output = ()>>>>,
    call: Option<RetriedCall>,
    /// Until when the worker is idle, or busy with its item.
    busy_until: Time,
    wake_at: Time,
}

/// Passes requests and their outcomes between a task and the simulator.
#[derive(Clone, Default)]
struct Mailbox(Rc<RefCell<Letters>>);

#[derive(Default)]
struct Letters {
    request: Option<Call>,
    outcome: Option<Result<Vec<u8>, Error>>,
    report: Option<WorkerReport>,
}

impl World {
    pub(super) fn plan_workers(&mut self) {
        for index in 0..WORKERS {
            let seed = FIRST_CLIENT + index as u64;
            self.workers.all[index] = Some(QueueWorker {
                seed,
                ids: RequestIds::new(seed.into()),
                link: ClientConnection::default(),
                mailbox: Mailbox::default(),
                task: None,
                call: None,
                busy_until: self.now,
                wake_at: self.now,
            });
            self.event_queue.put(self.now, ScheduledEvent::UseQueue(index));
        }
    }

    pub(super) fn wake_worker(&mut self, index: usize) -> Result<(), Violation> {
        let is_due = |worker: &mut QueueWorker| worker.wake_at == self.now;
        let Some(mut worker) = self.workers.all[index].take_if(is_due) else { return Ok(()) };
        if !self.is_chaos {
            worker.link.close(self);
            return Ok(());
        }
        while self.now >= worker.busy_until && worker.has_outcome(self) {
            worker.go_on(self)?;
        }
        let due = worker.call.as_ref().map_or(worker.busy_until, RetriedCall::due);
        worker.wake_at = worker.link.arrives_at().map_or(due, |at| at.min(due)).max(self.now);
        self.event_queue.put(worker.wake_at, ScheduledEvent::UseQueue(index));
        self.workers.all[index] = Some(worker);
        Ok(())
    }

    /// Returns whether the answer is for a worker.
    pub(super) fn answer_worker(&mut self, id: RequestId, answer: &Answer) -> bool {
        for (index, worker) in self.workers.all.iter_mut().enumerate() {
            let Some(worker) = worker.as_mut().filter(|worker| worker.link.awaits(id)) else {
                continue;
            };
            // An answer that comes too late makes the worker repeat its request.
            let longest = if self.dice.chance(0.1) { TIMEOUT / 2 } else { TTL / 100 };
            let at = self.now + self.dice.between(Duration::ZERO, longest);
            worker.link.on_answer(answer, at);
            if at < worker.wake_at {
                worker.wake_at = at;
                self.event_queue.put(at, ScheduledEvent::UseQueue(index));
            }
            return true;
        }
        false
    }
}

impl QueueWorker {
    /// Drives the open request, if there is one. Returns whether the task can go on.
    fn has_outcome(&mut self, world: &mut World) -> bool {
        let Some(call) = &mut self.call else { return true };
        let now = world.now;
        let outcome = call.turn::<IgnoredAny>(&mut self.link, &mut self.ids, now, world);
        let Some(outcome) = outcome else { return false };
        self.call = None;
        self.mailbox.0.borrow_mut().outcome = Some(outcome.map(|(_, line)| line));
        true
    }

    /// Runs the task until it waits or ends. Without a task, begins one.
    fn go_on(&mut self, world: &mut World) -> Result<(), Violation> {
        let mut task = self.task.take().unwrap_or_else(|| self.draw_task(world));
        let is_over = task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        let Letters { request, report, .. } = self.mailbox.0.take();
        if let Some(report) = &report {
            world.judge.of_raft().expect("only raft mode has queues").judge_worker(report)?;
            world.statistics.items_taken += u64::from(matches!(report, WorkerReport::Taken { .. }));
        }
        let is_killed = request.is_none() && world.dice.chance(0.1);
        if !is_over && !is_killed {
            self.task = Some(task);
        }
        let now = world.now;
        if let Some(call) = request {
            let attempts =
                Attempts::new(now, call, now + TIMEOUT, policy(self.seed), &mut self.ids);
            self.call = Some(RetriedCall::new(attempts, now));
        } else {
            let longest = if is_over { TTL / 4 } else { TTL + TTL / 4 };
            self.busy_until = now + world.dice.between(Duration::from_millis(1), longest);
        }
        Ok(())
    }

    fn draw_task(&self, world: &mut World) -> Pin<Box<dyn Future<Output = ()>>> {
        let mailbox = self.mailbox.clone();
        if world.dice.chance(0.5) {
            let value = format!("item {:x}", world.dice.draw()).into_bytes();
            return Box::pin(push(mailbox, Value::try_from(value).expect("a short text")));
        }
        let mut take =
            Take::new(queue_keys(), OPTIONS, Value::default(), self.seed, policy(self.seed));
        if world.dice.chance(0.2) {
            take.prefer_least_tried();
        }
        Box::pin(work(mailbox, take, world.dice.below(5)))
    }
}

async fn push(mut mailbox: Mailbox, value: Value) {
    if let Ok(id) = queue::push(&mut mailbox, &queue_keys(), value.clone(), None).await {
        mailbox.0.borrow_mut().report = Some(WorkerReport::Pushed { id, value });
    }
}

/// Takes an item, and ends it in the way that `choice` selects.
async fn work(mut mailbox: Mailbox, mut take: Take, choice: usize) {
    let Ok(Some(mut job)) = take.next(&mut mailbox, Some(Duration::ZERO)).await else { return };
    let report = WorkerReport::Taken { id: job.id.clone(), value: job.value.clone() };
    mailbox.0.borrow_mut().report = Some(report);
    next_turn().await;
    let _ = match choice {
        0 => job.fail(&mut mailbox).await,
        1 => job.release(&mut mailbox).await,
        _ => job.complete(&mut mailbox).await,
    };
}

/// Suspends the task until the simulator polls it again.
async fn next_turn() {
    let mut has_waited = false;
    let wait = |_: &mut Context<'_>| {
        if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }
    };
    std::future::poll_fn(wait).await;
}

fn queue_keys() -> QueueKeys {
    QueueKeys::named(QUEUE).expect("a short name")
}

impl Driver for Mailbox {
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error> {
        self.0.borrow_mut().request = Some(call);
        next_turn().await;
        self.0.borrow_mut().outcome.take().expect("a task goes on once its request has ended")
    }

    async fn status(&mut self) -> Result<Status, Error> {
        self.conclude(Request::Status, Duration::ZERO).await
    }

    async fn conclude<R: DeserializeOwned>(
        &mut self,
        request: Request,
        _: Duration,
    ) -> Result<R, Error> {
        let line = self.send(Call::new(request)).await?;
        let reply: ReplyLine<R> = serde_json::from_slice(&line).expect("a node's answer");
        Ok(reply.result.expect("a success has a result"))
    }
}

/// The driver of a worker that never waits, in a cluster that has the operations on queues.
impl TakeDriver for Mailbox {
    type Requests = Self;

    fn requests(&mut self) -> &mut Self {
        self
    }

    fn now(&self) -> Time {
        Time::default()
    }

    fn lease_clock(&self) -> Time {
        Time::default()
    }

    fn lease(&self) -> Option<LeaseId> {
        None
    }

    async fn fresh_lease(&mut self, _: Duration) -> Result<LeaseId, Error> {
        unreachable!("only a cluster at version 6 needs a ticket")
    }

    async fn adopt_lease(&mut self, _: LeaseId, _: Duration, _: Time) -> Result<(), Error> {
        Ok(())
    }

    async fn release(&mut self) {}

    fn abandon(&mut self) {}

    async fn next_event(
        &mut self,
        _: &mut Watches,
        _: Option<Time>,
    ) -> Result<Option<Event>, Error> {
        unreachable!("this worker does not wait for an item")
    }

    fn close_watches(&mut self) {}
}

impl fmt::Debug for QueueWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueueWorker").field("call", &self.call).finish_non_exhaustive()
    }
}
