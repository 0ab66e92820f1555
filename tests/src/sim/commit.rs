//! Simulates a daemon's event loop and its log writer. The node keeps running while a group of
//! records is synced, which may take any time. A crash may lose all or part of that group, and
//! loses all later changes.

use std::time::Duration;

use common::cluster::hello::Hello;
use common::node::{Node, Submitted};
use common::observe::Observed;
use common::step::{Group, Input, Outbox};
use distdb_store::check::Violation;

use super::gateways;
use super::lab::Lab;
use super::network::Packet;
use super::world::{ScheduledEvent, World};

impl World {
    /// Some of the inbox, and a tick if it is due, go into one commit.
    pub(super) fn wake(&mut self, index: usize) -> Result<(), Violation> {
        let machine = &mut self.machines[index];
        if machine.wake_at != Some(self.now) || machine.awake().is_none() {
            return Ok(()); // It was planned anew, or the process is not there to be woken.
        }
        machine.wake_at = None;
        let taken = machine.inbox.len().min(1 + self.dice.below(self.profile.batch_max));
        let mut inputs: Vec<_> = machine.inbox.drain(..taken).collect();
        if machine.deadline().is_some_and(|deadline| deadline <= self.now) {
            let position = if self.dice.chance(0.5) { 0 } else { inputs.len() };
            inputs.insert(position.max(usize::from(is_start(&inputs))), Input::Tick);
        }
        if inputs.is_empty() {
            self.plan_wake(index);
            return Ok(());
        }
        if self.lab == Lab::Raft && self.is_chaos && !self.recorder.is_tracing() {
            inputs.extend(self.gateways.draw_inputs(index, &mut machine.host));
        } else {
            machine.host.set_stalled_client(None);
        }
        if self.is_chaos && !self.recorder.is_tracing() {
            inputs.extend(machine.host.node().and_then(|node| self.reports.draw_input(node)));
        }
        self.step(index, inputs)
    }

    fn plan_wake(&mut self, index: usize) {
        let machine = &self.machines[index];
        let next = if machine.inbox.is_empty() { machine.deadline() } else { Some(self.now) };
        if let Some(next) = next {
            self.wake_by(index, next.max(self.now));
        }
    }

    fn step(&mut self, index: usize, inputs: Vec<common::node::Input>) -> Result<(), Violation> {
        let machine = &mut self.machines[index];
        let clock = machine.clock.read(self.now);
        let Ok((submitted, records)) = machine.host.submit(clock, inputs.iter().cloned()) else {
            self.crash(index, false);
            return Ok(());
        };
        let Submitted { mut outbox, group, .. } = submitted;
        if let Some(group) = group
            && !self.begin_sync(index, group, &mut outbox)
        {
            // Like the daemon, it has traced these before the disk got the group.
            self.trace(index, &outbox.events);
            self.crash(index, false);
            return Ok(());
        }
        self.record_inputs(index, &inputs);
        self.record_outbox(index, &outbox);
        self.trace(index, &outbox.events);
        self.record_state(index);
        self.count_causal(self.machines[index].host.id(), &outbox);
        let machine = &mut self.machines[index];
        if self.has_jobs {
            let pace = self.profile.pace;
            let longest = if self.is_chaos { pace.election_timeout * 2 } else { Duration::ZERO };
            machine.host.take_jobs(clock, longest);
        }
        let node = machine.host.node().expect("it has just run");
        if node.is_identity_durable() {
            machine.hello = Some(Hello { clock: node.clock(), ..node.hello() });
        }
        machine.relations = node.relations();
        if !machine.is_stranger {
            self.trust.judge(node, &outbox)?;
            let verdict = self.judge.on_round(machine.host.id(), &inputs, &records, &outbox, node);
            self.recorder.defer(verdict)?;
        }
        self.deliver(index, outbox)?;
        if self.machines[index].is_up() {
            self.plan_wake(index);
        }
        Ok(())
    }

    /// Plans the end of a sync. One that takes no time ends within this round. Returns whether the
    /// disk works.
    fn begin_sync(&mut self, index: usize, group: Group, outbox: &mut Outbox<Node>) -> bool {
        let machine = &mut self.machines[index];
        let pace = self.profile.pace;
        if self.profile.sync_max.is_zero() {
            let clock = machine.clock.read(self.now);
            let synced = machine.host.disk_mut().work(usize::MAX);
            let rest = synced.and_then(|()| machine.host.submit(clock, [Input::Durable(group)]));
            let Ok((Submitted { outbox: rest, group, .. }, _)) = rest else { return false };
            outbox.append(rest);
            return group.is_none_or(|group| self.begin_sync(index, group, outbox));
        }
        let took = if self.dice.chance(self.profile.disk_stalls) {
            self.dice.between(pace.election_timeout, pace.election_timeout * 5)
        } else if self.profile.slow_disk == Some(index) {
            self.dice.between(pace.heartbeat_interval * 2, pace.heartbeat_interval * 7)
        } else {
            self.dice.between(Duration::ZERO, self.profile.sync_max)
        };
        self.event_queue
            .put(self.now + took, ScheduledEvent::Synced { index, life: machine.life, group });
        true
    }

    /// The disk has a group. The node hears of that when it next looks at its inbox.
    pub(super) fn finish(
        &mut self,
        index: usize,
        life: u64,
        group: Group,
    ) -> Result<(), Violation> {
        let machine = &mut self.machines[index];
        if machine.life != life || !machine.is_up() {
            return Ok(());
        }
        if machine.is_disk_hung {
            let later = self.now + self.profile.pace.election_timeout;
            self.event_queue.put(later, ScheduledEvent::Synced { index, life, group });
            return Ok(());
        }
        if machine.host.disk_mut().work(usize::MAX).is_err() {
            self.crash(index, false);
            return Ok(());
        }
        if !machine.is_stranger {
            self.judge.on_synced(machine.host.id())?;
        }
        // Like the daemon, it takes this before the inputs that were waiting.
        machine.inbox.push_front(Input::Durable(group));
        let think = self.dice.between(Duration::ZERO, self.profile.think_max);
        self.wake_by(index, self.now + think);
        Ok(())
    }

    fn record_inputs(&mut self, index: usize, inputs: &[common::node::Input]) {
        if !self.recorder.is_on() {
            return;
        }
        let machine = &self.machines[index];
        let name = machine.host.name();
        for input in inputs {
            self.recorder.note(self.now, format_args!("{name} < {}", self.names.input(input)));
        }
    }

    fn record_outbox(&mut self, index: usize, outbox: &Outbox<Node>) {
        if !self.recorder.is_on() {
            return;
        }
        let host = &self.machines[index].host;
        let names = &self.names;
        let name = host.name();
        for event in outbox.events() {
            self.recorder.note(self.now, format_args!("{name}   {}", names.event(event)));
        }
        for envelope in &outbox.messages {
            let to: Vec<_> = envelope.to.as_slice().iter().map(|peer| names.of(*peer)).collect();
            let to = to.join(" ");
            let message = names.message(&envelope.message);
            self.recorder.note(self.now, format_args!("{name} > {to}: {message}"));
        }
        for (id, answer) in &outbox.answers {
            let client = id.connection;
            let answer = names.answer(answer);
            self.recorder.note(self.now, format_args!("{name} = {client}: {answer}"));
        }
    }

    fn trace(&mut self, index: usize, events: &[Observed]) {
        let host = &self.machines[index].host;
        self.recorder.trace(self.now, (host.name(), host.id()), events);
    }

    fn record_state(&mut self, index: usize) {
        if !self.recorder.is_on() {
            return;
        }
        let host = &self.machines[index].host;
        let hash = host.node().map_or(0, |node| {
            node.store().hash()
                ^ node.raft_mode().map_or(0, common::modes::raft::RaftMode::state_hash)
                ^ node.causal().map_or(0, |causal| causal.store().hash())
        });
        let name = host.name();
        self.recorder.note(self.now, format_args!("{name}   state {hash:016x}"));
    }

    fn deliver(&mut self, index: usize, outbox: Outbox<Node>) -> Result<(), Violation> {
        let clock = self.machines[index].host.node().map_or(0, Node::clock);
        for envelope in outbox.messages {
            self.judge_message(&envelope.message)?;
            if let Some(traffic) = &mut self.traffic {
                traffic.count(self.machines[index].host.id(), &envelope);
            }
            for peer in envelope.to.as_slice() {
                if let Some(connection) = self.machines[index].connections.get(peer).copied() {
                    let packet = Packet::Message(envelope.message.clone(), clock);
                    self.send_from(index, connection, packet);
                }
            }
        }
        for peer in outbox.disconnects {
            self.hang_up(index, peer);
        }
        for (id, answer) in outbox.answers {
            self.judge_answer(&answer)?;
            gateways::count(&mut self.statistics, id, &answer);
            if !self.trust.hear(id, &answer) {
                self.on_answer(index, id, answer)?;
            }
        }
        for task in outbox.tasks {
            if self.machines[index].is_up() {
                self.begin(index, task);
            }
        }
        Ok(())
    }
}

/// Nothing comes before a start.
fn is_start(inputs: &[common::node::Input]) -> bool {
    matches!(inputs.first(), Some(Input::Start))
}
