//! The connection of a lease's holder or a queue's worker to a node. It drives the state machines
//! and the retries of the client library inside the simulator.

use common::step::{Answer, Input, RequestId};
use distdb_protocol::client::retry::{Attempts, RequestIds, Step};
use distdb_protocol::client::{Error, Machine, Output};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::request::Call;
use distdb_protocol::time::Time;
use serde::de::DeserializeOwned;

use crate::sim::raft_clients::{line_of, lost};
use crate::sim::world::World;

/// A client's connection, which has at most one open request.
#[derive(Debug, Default)]
pub(super) struct ClientConnection {
    /// The machine, and the life of its process.
    node: Option<(usize, u64)>,
    /// The request that the node has not answered, and its id in the line.
    open: Option<(RequestId, Option<Id>)>,
    /// The answer that is on its way, and when it arrives.
    answer: Option<(Time, Vec<u8>)>,
}

impl ClientConnection {
    /// Leaves its node for that of `other`.
    pub(super) fn follow(&mut self, other: &Self, world: &mut World) {
        self.close(world);
        self.node = other.node;
    }

    pub(super) fn close(&mut self, world: &mut World) {
        let is_there = !self.is_broken(world);
        if let Self { node: Some((machine, _)), open: Some((id, _)), .. } = std::mem::take(self)
            && is_there
        {
            world.give(machine, Input::Abandoned(id));
        }
    }

    fn is_broken(&self, world: &World) -> bool {
        self.node.is_some_and(|(index, life)| {
            let machine = &world.machines[index];
            !machine.is_up() || !machine.has_begun() || machine.life != life
        })
    }

    /// Connects to any node first, if necessary.
    pub(super) fn send(&mut self, call: Call, world: &mut World) -> Result<(), Error> {
        let (machine, _) = *self.node.get_or_insert_with(|| {
            let machine = world.draw_machine();
            (machine, world.machines[machine].life)
        });
        if self.is_broken(world) {
            return Err(lost(Applied::No));
        }
        let id = world.callers.connect();
        self.open = Some((id, call.id.clone()));
        world.give(machine, Input::Request { id, call: call.into() });
        Ok(())
    }

    pub(super) fn awaits(&self, id: RequestId) -> bool {
        self.open.as_ref().is_some_and(|(open, _)| *open == id)
    }

    pub(super) fn on_answer(&mut self, answer: &Answer, arrives_at: Time) {
        self.answer = self.open.take().map(|(_, id)| (arrives_at, line_of(id, answer)));
    }

    pub(super) fn arrives_at(&self) -> Option<Time> {
        self.answer.as_ref().map(|(at, _)| *at)
    }

    /// The line that has arrived, if any.
    pub(super) fn receive(&mut self, world: &World) -> Result<Option<Vec<u8>>, Error> {
        if self.open.is_some() && self.is_broken(world) {
            return Err(lost(Applied::Unknown));
        }
        Ok(self.answer.take_if(|(at, _)| *at <= world.now).map(|(_, line)| line))
    }

    /// Drives `machine` as its documentation says, until it has an event or waits. `now` is by the
    /// holder's clock.
    pub(super) fn turn<M: Machine>(
        &mut self,
        machine: &mut M,
        now: Time,
        world: &mut World,
    ) -> Result<Option<M::Event>, Error> {
        let mut is_idle = false;
        loop {
            let outcome = match machine.output() {
                Some(Output::Event(event)) => return Ok(Some(event)),
                Some(Output::Send(call, _)) => self.send(*call, world),
                Some(Output::Disconnect) => {
                    self.close(world);
                    Ok(())
                }
                None if is_idle => return Ok(None),
                None => match self.receive(world) {
                    Ok(Some(line)) => Ok(machine.on_line(now, &line)?),
                    Ok(None) => {
                        machine.on_idle(now)?;
                        is_idle = true;
                        continue;
                    }
                    Err(error) => Err(error),
                },
            };
            is_idle = false;
            if let Err(error) = outcome {
                machine.on_error(now, error)?;
            }
        }
    }
}

/// A request with its retries. Times are by the client's clock.
#[derive(Debug)]
pub(super) struct RetriedCall {
    attempts: Attempts,
    /// When the next attempt is due, or the open one has timed out.
    due: Time,
    is_open: bool,
}

impl RetriedCall {
    pub(super) fn new(attempts: Attempts, now: Time) -> Self {
        Self { attempts, due: now, is_open: false }
    }

    pub(super) fn due(&self) -> Time {
        self.due
    }

    /// Returns the request's result and the line of its answer, once it has ended.
    pub(super) fn turn<R: DeserializeOwned>(
        &mut self,
        link: &mut ClientConnection,
        ids: &mut RequestIds,
        now: Time,
        world: &mut World,
    ) -> Option<Result<(R, Vec<u8>), Error>> {
        let mut sent = Ok(());
        if !self.is_open && now >= self.due {
            let (call, due) = self.attempts.next_call(now, None);
            sent = link.send(call.clone(), world);
            self.due = due;
            self.is_open = true;
        }
        let received = sent.and_then(|()| link.receive(world));
        let step = match &received {
            Ok(Some(line)) => self.attempts.on_line::<R>(now, line, ids),
            Ok(None) if now < self.due => return None,
            Ok(None) => self.attempts.on_error(now, lost(Applied::Unknown), ids),
            Err(error) => self.attempts.on_error(now, error.clone(), ids),
        };
        match step {
            Step::Done(reply) => return reply.result.zip(received.ok()?).map(Ok),
            Step::Continue => self.due = now,
            Step::Retry(pause) => {
                link.close(world);
                self.due = now + pause;
            }
            Step::Failed(error) => {
                link.close(world);
                return Some(Err(error));
            }
        }
        self.is_open = false;
        None
    }
}
