//! Who belongs to the cluster, and how nodes join it ([`crate::cluster::joining`]).
//!
//! A node that is not a member may only ask to join. Links to it do not count, its messages are
//! ignored, and it is told nothing.

use std::collections::BTreeMap;

use crate::broadcast::Broadcast;
use crate::causal::Causal;
use crate::cluster::hello::{Hello, HelloError, Relation};
use crate::cluster::joining::{Reception, Welcome};
use crate::desk::Desk;
use crate::identity::NodeId;
use crate::node::Node;
use crate::observe::Event;
use crate::protocol::{Effects, Input, Task};
use crate::raft::message::Newcomer;
use crate::time::Time;

impl Node {
    /// What another node is to this one. Members tell each other of new ones before the log does.
    pub fn relation(&self, node: NodeId) -> Relation {
        if self.is_in_log(node) {
            Relation::Member
        } else if self.has_removed(node) {
            Relation::Removed
        } else if self.broadcast.has_member(node) {
            Relation::Member
        } else {
            Relation::Stranger
        }
    }

    fn has_removed(&self, node: NodeId) -> bool {
        let has_removed = |desk: &Desk| desk.raft().has_removed(node);
        self.desk.as_ref().map_or_else(|| self.broadcast.has_removed(node), has_removed)
    }

    fn is_in_log(&self, node: NodeId) -> bool {
        self.desk.as_ref().is_some_and(|desk| desk.raft().configuration().get(node).is_some())
    }

    /// All members and removed ones.
    pub fn relations(&self) -> BTreeMap<NodeId, Relation> {
        let told = self.broadcast.other_members().map(|member| (member.id, Relation::Member));
        let mut relations: BTreeMap<_, _> = told.collect();
        let Some(desk) = &self.desk else {
            relations.extend(self.broadcast.removed().map(|id| (id, Relation::Removed)));
            return relations;
        };
        relations.extend(desk.raft().removed().iter().map(|id| (*id, Relation::Removed)));
        let members = desk.raft().configuration().members();
        relations.extend(members.map(|(id, _)| (id, Relation::Member)));
        relations
    }

    /// Whether this node accepts a peer with the hello `theirs`.
    ///
    /// # Errors
    ///
    /// The reason for refusing it.
    pub fn check(&self, theirs: &Hello) -> Result<(), HelloError> {
        self.hello().check(theirs, self.relation(theirs.node))
    }

    /// A node wants to join, or is a member that has lost contact to all others.
    pub(super) fn on_newcomer(&mut self, hello: Hello, effects: &mut Effects<Self>) {
        let node = hello.node;
        let reception = match self.receive(hello, effects) {
            Ok(reception) => reception,
            Err(reason) => Reception::Refused { reason },
        };
        effects.task(Task::Receive(node, reception));
    }

    fn receive(&mut self, hello: Hello, effects: &mut Effects<Self>) -> Result<Reception, String> {
        self.check(&hello).map_err(|error| error.to_string())?;
        let Hello { node, name, address, .. } = hello.clone();
        if self.relation(node) == Relation::Removed {
            return Ok(Reception::Removed);
        }
        if self.is_connected(node) {
            return Err("it is already connected".to_owned());
        }
        if !self.desk.as_ref().is_none_or(|desk| desk.raft().has_taken_in(node)) {
            let newcomer = Newcomer { node, name, address };
            let outcome = self.with_desk(effects, |desk, inner| desk.receive(newcomer, inner));
            return outcome.unwrap_or(Ok(())).map(|()| Reception::Wait);
        }
        if self.broadcast.is_name_in_use(&hello) {
            return Err(format!("a running member is already named {name}"));
        }
        if self.desk.is_none() {
            let look = |broadcast: &mut Broadcast, inner: &mut _| broadcast.look_at(&hello, inner);
            if self.with_broadcast(effects, look)? {
                return Ok(Reception::Wait);
            }
        }
        self.with_broadcast(effects, |broadcast, inner| broadcast.admit(hello, inner));
        let (cluster, mode) = (self.cluster(), self.config.mode);
        let welcome = cluster.zip(self.broadcast.own_record().cloned());
        let (cluster, host) = welcome.ok_or("it has not joined a cluster itself")?;
        Ok(Reception::Welcome(Box::new(Welcome { cluster, mode, host })))
    }

    /// A member has answered this node's request to join. The node stays with the first cluster
    /// that accepts it.
    pub(super) fn on_reception(
        &mut self,
        now: Time,
        reception: Reception,
        effects: &mut Effects<Self>,
    ) {
        let welcome = match reception {
            Reception::Welcome(welcome) => *welcome,
            Reception::Wait => return,
            // Its id can't be used any more: the operator has to start it with an empty directory.
            Reception::Removed => {
                if self.cluster().is_none() {
                    effects.observe(Event::Removed);
                    effects.task(Task::Retire);
                }
                return;
            }
            Reception::Refused { reason } => {
                if self.cluster().is_none() && self.broadcast.set_refusal(&reason) {
                    effects.observe(Event::JoinRefused { reason });
                }
                return;
            }
        };
        let (is_new, mode) = (self.cluster().is_none(), welcome.mode);
        let is_ours = self.cluster().is_none_or(|ours| ours == welcome.cluster);
        if !welcome.host.is_plausible() || !is_ours {
            return;
        }
        if is_new {
            self.config.mode = mode;
        }
        self.with_broadcast(effects, |broadcast, inner| broadcast.join(now, welcome, inner));
        if is_new && mode.has_log() {
            self.begin_log(now, effects);
        }
    }

    fn begin_log(&mut self, now: Time, effects: &mut Effects<Self>) {
        let desk = Desk::recover(self.config.clone(), false, None, Vec::new());
        self.desk = Some(desk.expect("nothing was found that could contradict itself"));
        let causal = Causal::recover(self.config.clone(), false, None, Vec::new());
        self.causal = Some(causal.expect("nothing was found that could contradict itself"));
        self.step_desk(now, Input::Start, effects);
        if let Some((at, unix_ms)) = self.wall {
            self.step_desk(at, Input::Wall(unix_ms), effects);
            self.step_causal(at, Input::Wall(unix_ms), effects);
        }
        self.step_causal(now, Input::Start, effects);
    }

    /// The node at a dialled address says that this node was removed. A node that does not know any
    /// members yet believes this from anybody: it has nothing to lose.
    pub(super) fn on_removed(&mut self, now: Time, by: NodeId, effects: &mut Effects<Self>) {
        let knows_members =
            self.desk.as_ref().is_none_or(|it| !it.raft().configuration().is_empty());
        if knows_members && self.relation(by) != Relation::Member {
            return;
        }
        if self.desk.is_some() {
            self.step_desk(now, Input::Removed { by }, effects);
        } else {
            self.step_broadcast(now, Input::Removed { by }, effects);
        }
    }
}
