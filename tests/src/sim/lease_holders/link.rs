//! A lease holder's connection to a node. It drives a [`Machine`], a state machine of the client
//! library, inside the simulator.

use common::step::{Answer, Input, RequestId};
use distdb_protocol::client::{Error, Machine, Output};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::request::Call;
use distdb_protocol::time::Time;

use crate::sim::raft_clients::{line_of, lost};
use crate::sim::world::World;

/// A holder's connection, which has at most one open request.
#[derive(Debug, Default)]
pub(super) struct HolderConnection {
    /// The machine, and the life of its process.
    node: Option<(usize, u64)>,
    /// The request that the node has not answered, and its id in the line.
    open: Option<(RequestId, Option<Id>)>,
    /// The answer that is on its way, and when it arrives.
    answer: Option<(Time, Vec<u8>)>,
}

impl HolderConnection {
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
