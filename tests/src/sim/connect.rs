//! Simulates the part of the daemon that dials peers, performs the handshake and closes
//! connections.
//!
//! The node with the smaller id dials, and keeps the connection. The other node dials only to send
//! a hello, and is then dialled back. See `common::peer`.

use std::collections::BTreeSet;
use std::time::Duration;

use common::cluster::hello::{Hello, HelloError, Purpose};
use common::cluster::joining::Reception;
use common::step::Input;
use distdb_protocol::identity::NodeId;

use super::network::{Arrival, ConnectionId, End, Packet, Side};
use super::world::{ScheduledEvent, World};

/// A machine that dials another, and says who it is.
#[derive(Debug)]
pub(super) struct Dial {
    from: usize,
    life: u64,
    to: usize,
    hello: Hello,
}

impl World {
    /// Dials all members that are not connected. Without a cluster, and as long as one is missing,
    /// it also asks whom it was told to join by.
    pub(super) fn look_around(&mut self, index: usize) {
        let machine = &self.machines[index];
        let Some(node) = machine.host.node() else {
            return;
        };
        let mut targets = BTreeSet::new();
        let mut seeds = Vec::new();
        if !machine.is_paused && machine.has_begun() {
            let members = node.other_members();
            let missing: Vec<_> =
                members.filter(|member| !machine.connections.contains_key(&member.id)).collect();
            targets.extend(missing.iter().filter_map(|member| self.machine_at(&member.address)));
            if node.cluster().is_none() || !missing.is_empty() {
                seeds.clone_from(&machine.seeds);
            }
            // Somebody has told two clusters of each other.
            if machine.hello.as_ref().is_some_and(|hello| hello.cluster.is_some()) {
                let is_other =
                    |index: &usize| self.machines[*index].is_stranger != machine.is_stranger;
                seeds.extend((0..self.machines.len()).filter(is_other));
            }
        }
        self.provide_token(index, &seeds);
        for seed in seeds {
            self.ask_to_join(index, seed);
        }
        for target in targets {
            self.dial(index, target);
        }
        let heartbeat = self.profile.pace.heartbeat_interval;
        let pause = self.dice.between(heartbeat / 8, heartbeat / 4);
        self.event_queue.put(self.now + pause, ScheduledEvent::LookAround(index));
    }

    /// Sends the hello of a joining node; the answer comes as [`Task::Receive`].
    ///
    /// [`Task::Receive`]: common::step::Task::Receive
    fn ask_to_join(&mut self, from: usize, to: usize) {
        let Some(hello) = self.machines[from].hello.clone() else { return };
        let hello = Hello { purpose: Purpose::Join, ..hello };
        if self.can_talk(from, to) && self.machines[to].has_begun() {
            let delay = self.dice.between(self.profile.delay_max / 4, self.profile.delay_max);
            self.give_later(to, delay, Input::Newcomer(Box::new(hello), self.ticket(from, to)));
        }
    }

    /// A node that has asked is answered.
    pub(super) fn receive(&mut self, by: usize, node: NodeId, reception: Reception) {
        let asker = self.machines.iter().position(|machine| machine.host.id() == node);
        // To a member, the operator gives a token together with an introduction.
        let is_believed = |asker| {
            self.knows(asker, by) || self.ticket(asker, by).is_some_and(|ticket| ticket.is_proven)
        };
        if let Some(asker) = asker.filter(|asker| self.can_talk(by, *asker) && is_believed(*asker))
        {
            let delay = self.dice.between(self.profile.delay_max / 4, self.profile.delay_max);
            self.give_later(asker, delay, Input::Reception(reception));
        }
    }

    fn dial(&mut self, from: usize, to: usize) {
        let patience = self.dial_patience();
        let machine = &mut self.machines[from];
        let Some(hello) = machine.hello.clone() else {
            return;
        };
        let is_recent = |since| self.now.since(since) < patience;
        if machine.dialling.get(&to).copied().is_some_and(is_recent) || from == to {
            return;
        }
        machine.dialling.insert(to, self.now);
        let life = machine.life;
        let is_cut = self.network.is_blocked(from, to) || self.network.is_blocked(to, from);
        if !is_cut {
            let delay = self.dice.between(self.profile.delay_max / 4, self.profile.delay_max);
            let dial = Dial { from, life, to, hello };
            self.event_queue.put(self.now + delay, ScheduledEvent::Dialled(Box::new(dial)));
        }
    }

    /// For how long nobody dials again: a connection that is on its way would be replaced.
    fn dial_patience(&self) -> Duration {
        (self.profile.delay_max * 3).max(self.profile.pace.heartbeat_interval)
    }

    pub(super) fn on_dialled(&mut self, dial: Dial) {
        let Dial { from, life, to, hello: theirs } = dial;
        if self.machines[from].life != life || !self.machines[from].is_up() {
            return;
        }
        let shows_its_key = !self.machines[to].is_paused && self.knows(from, to);
        let Some(ours) = self.machines[to].hello.clone().filter(|_| shows_its_key) else {
            self.machines[from].dialling.remove(&to);
            return;
        };
        let relation = self.machines[to].relation(theirs.node);
        if let Err(error) = ours.check(&theirs, relation) {
            self.machines[from].dialling.remove(&to);
            if error == HelloError::Removed {
                self.give(from, Input::Removed);
            }
            let name = self.machines[to].host.name();
            self.recorder.note(self.now, format_args!("{name} refuses {}: {error}", theirs.name));
            return;
        }
        if ours.is_dialler_to(theirs.node) {
            self.on_knock(to, &theirs, from, life);
            return;
        }
        let dialler = End::new(from, life, theirs.node);
        let acceptor = End::new(to, self.machines[to].life, ours.node);
        let connection = self.network.open(dialler, acceptor);
        self.connect(to, theirs, connection);
        self.send_from(to, connection, Packet::Hello(Box::new(ours)));
    }

    /// Dials back, unless the process that knocks is connected already.
    fn on_knock(&mut self, index: usize, theirs: &Hello, from: usize, life: u64) {
        let connection = self.machines[index].connections.get(&theirs.node);
        let connection = connection.and_then(|id| self.network.get(*id));
        if connection.is_some_and(|c| c.end(Side::Acceptor).life == life) {
            self.give(index, Input::Knocked(theirs.node));
            return;
        }
        // It may have got another address since it dialled.
        let Some(target) = self.machine_at(&theirs.address) else { return };
        assert_eq!(target, from, "simulated nodes tell their own address");
        self.dial(index, target);
    }

    /// `index` has a connection on which it was greeted. It replaces the one before.
    fn connect(&mut self, index: usize, theirs: Hello, connection: ConnectionId) {
        self.hang_up(index, theirs.node);
        self.machines[index].connections.insert(theirs.node, connection);
        self.give(index, Input::PeerUp(Box::new(theirs)));
    }

    /// Ends the connection to `peer`, if there is one.
    pub(super) fn hang_up(&mut self, index: usize, peer: NodeId) {
        if let Some(connection) = self.machines[index].connections.get(&peer).copied() {
            self.send_from(index, connection, Packet::Close);
            self.lose(index, connection);
        }
    }

    /// `index` is no longer at its end of `connection`.
    pub(super) fn lose(&mut self, index: usize, connection: ConnectionId) {
        let Some(side) = self.side_of(index, connection) else {
            return;
        };
        let ends = self.network.get(connection).expect("it has a side");
        let peer = ends.end(side.other()).node;
        let life = ends.end(side).life;
        self.network.close(connection, side);
        let machine = &mut self.machines[index];
        if machine.life == life && machine.connections.get(&peer) == Some(&connection) {
            machine.connections.remove(&peer);
            if machine.is_up() {
                self.give(index, Input::PeerDown(peer));
            }
        }
    }

    /// The end of a connection that the machine `index` holds.
    fn side_of(&self, index: usize, connection: ConnectionId) -> Option<Side> {
        let connection = self.network.get(connection)?;
        let is_ours = |side: &Side| connection.end(*side).machine == index;
        [Side::Dialler, Side::Acceptor].into_iter().find(is_ours)
    }

    /// `index` sends on a connection of its own.
    pub(super) fn send_from(&mut self, index: usize, connection: ConnectionId, packet: Packet) {
        if let Some(side) = self.side_of(index, connection) {
            self.send(connection, side.other(), packet);
        }
    }

    /// Sends to one end of a connection.
    pub(super) fn send(&mut self, connection: ConnectionId, to: Side, packet: Packet) {
        let endpoint = (connection, to);
        let may_be_long = self.is_chaos && self.profile.long_messages > 0.0;
        if may_be_long
            && matches!(packet, Packet::Message(..))
            && self.dice.chance(self.profile.long_messages)
        {
            self.send_fragments(connection, to);
        }
        let dice = &mut self.dice;
        let statistics = &mut self.statistics;
        let network = &mut self.network;
        for at in network.send(self.now, endpoint, &packet, &self.profile, dice, statistics) {
            let packet = packet.clone();
            let arrival = Arrival { connection, to, packet };
            self.event_queue.put(at, ScheduledEvent::Arrived(arrival));
        }
    }

    /// Makes the next message a long one: its bytes keep arriving, and all later ones wait.
    fn send_fragments(&mut self, connection: ConnectionId, to: Side) {
        let pace = self.profile.pace;
        let latest = self.now + self.profile.delay_max;
        let time = self.dice.between(pace.heartbeat_interval, pace.election_timeout * 3);
        let Some(begun) = self.network.occupy((self.now, latest), (connection, to), time) else {
            return;
        };
        self.statistics.long_messages += 1;
        let times = (1..).map(|count| begun + pace.heartbeat_interval / 2 * count);
        for at in times.take_while(|at| *at < begun + time) {
            let arrival = Arrival { connection, to, packet: Packet::Fragment };
            self.event_queue.put(at, ScheduledEvent::Arrived(arrival));
        }
    }

    pub(super) fn on_arrived(&mut self, arrival: Arrival) {
        let Arrival { connection, to, packet } = arrival;
        let Some(ends) = self.network.get(connection) else {
            return;
        };
        let end = ends.end(to);
        let other = ends.end(to.other());
        let index = end.machine;
        let peer = other.node;
        let peer_machine = other.machine;
        let machine = &self.machines[index];
        if !machine.is_up() || machine.life != end.life {
            self.network.close(connection, to); // Its process is gone, perhaps before a hello.
            return;
        }
        if !end.is_open {
            return;
        }
        let is_current = machine.connections.get(&peer) == Some(&connection);
        match packet {
            Packet::Hello(theirs) => self.on_greeted(index, *theirs, connection, peer_machine),
            Packet::Message(message, clock) if is_current => {
                self.machines[index].host.hear(clock);
                self.give(index, Input::Message { from: peer, message });
            }
            Packet::Fragment if is_current => self.give(index, Input::Receiving(peer)),
            Packet::Message(..) | Packet::Fragment => {} // It has overtaken the hello.
            Packet::Close => self.lose(index, connection),
        }
    }

    /// The dialler hears who has accepted.
    fn on_greeted(&mut self, index: usize, theirs: Hello, connection: ConnectionId, by: usize) {
        self.machines[index].dialling.remove(&by);
        let Some(ours) = self.machines[index].hello.clone() else {
            return;
        };
        let relation = self.machines[index].relation(theirs.node);
        if ours.check(&theirs, relation).is_ok() && ours.is_dialler_to(theirs.node) {
            self.connect(index, theirs, connection);
        } else {
            self.send_from(index, connection, Packet::Close);
            self.lose(index, connection);
        }
    }
}
