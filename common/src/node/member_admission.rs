//! Decides which nodes are members, and handles requests to join ([`crate::cluster::joining`]).
//!
//! A node that is not a member may only ask to join. It does not count as connected, its messages
//! are ignored, and it is sent no data.

use std::collections::BTreeMap;

use distdb_protocol::identity::{Keys, NodeId, NodeName};
use distdb_protocol::invitation::{Denial, Ticket};
use distdb_protocol::time::Time;

use crate::cluster::capacity;
use crate::cluster::hello::{Hello, HelloError, Relation};
use crate::cluster::joining::{Reception, Refusal, Welcome};
use crate::modes::causal::Causal;
use crate::modes::raft::RaftMode;
use crate::modes::raft::message::Newcomer;
use crate::node::Node;
use crate::observe::Event;
use crate::step::held_effects::DurabilityRequirement;
use crate::step::{Effects, Input, Task};

impl Node {
    /// Returns whether `node` is a member, a removed member or a stranger. A new member counts as
    /// soon as gossip announces it, which may be before it appears in this node's log.
    pub fn relation(&self, node: NodeId) -> Relation {
        let gossiped = self.membership.member(node).map(|member| member.keys);
        match self.raft().and_then(|raft| raft.configuration().get(node)) {
            Some(joined) => Relation::Member(gossiped.unwrap_or(Keys::of(joined.key))),
            None if self.has_removed(node) => Relation::Removed,
            None => gossiped.map_or(Relation::Stranger, Relation::Member),
        }
    }

    /// Returns whether `node` is a member, according to the log or to gossip.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.raft().is_some_and(|raft| raft.configuration().get(node).is_some())
            || matches!(self.relation(node), Relation::Member(_))
    }

    /// Closes the links to removed members, without waiting for them to send a message.
    pub(super) fn disconnect_removed(&mut self, now: Time, effects: &mut Effects<Self>) {
        let removed = self.membership.peers().iter().filter(|peer| !self.is_member(**peer));
        for peer in removed.copied().collect::<Vec<_>>() {
            effects.disconnect(peer);
            self.step_broadcast(now, Input::PeerDown(peer), effects);
        }
    }

    /// On the leader, expels a node that gossip lists as a member, but that is not in the Raft
    /// configuration. A real member is added through Raft before it appears in gossip, so such an
    /// entry must be forged.
    pub(super) fn expel_unknown(&mut self, now: Time, effects: &mut Effects<Self>) {
        let Some(raft) = self.raft().filter(|raft| raft.leads()) else { return };
        let is_unknown = |id: &NodeId| raft.configuration().get(*id).is_none();
        let unknown = self.other_members().map(|member| member.id).find(is_unknown);
        if let Some(node) = unknown {
            self.with_raft_mode(effects, |raft_mode, inner| raft_mode.expel(now, node, inner));
        }
    }

    fn has_removed(&self, node: NodeId) -> bool {
        let has_removed = |raft_mode: &RaftMode| raft_mode.raft().has_removed(node);
        self.raft_mode.as_ref().map_or_else(|| self.membership.has_removed(node), has_removed)
    }

    /// Returns the [relation](Self::relation) of every current and removed member.
    pub fn relations(&self) -> BTreeMap<NodeId, Relation> {
        let removed = self.raft().map(|raft| raft.removed().to_vec());
        let removed = removed.unwrap_or_else(|| self.membership.removed().collect());
        let logged = self.raft().into_iter().flat_map(|raft| raft.configuration().members());
        let members = logged.map(|(id, _)| id).chain(self.other_members().map(|member| member.id));
        let removed = removed.into_iter().map(|id| (id, Relation::Removed));
        removed.chain(members.map(|id| (id, self.relation(id)))).collect()
    }

    /// Checks whether this node accepts a peer whose handshake message is `theirs`.
    ///
    /// # Errors
    ///
    /// Returns the reason for refusing the peer.
    pub fn check(&self, theirs: &Hello) -> Result<(), HelloError> {
        self.hello().check(theirs, self.relation(theirs.node))
    }

    /// Answers a request to join. It comes from a new node, or from a member that has lost contact
    /// with all others.
    pub(super) fn on_newcomer(
        &mut self,
        now: Time,
        hello: Hello,
        ticket: Option<Ticket>,
        effects: &mut Effects<Self>,
    ) {
        let node = hello.node;
        let reception = self.decide_admission(now, hello, ticket, effects);
        let task = Task::Receive(node, reception.unwrap_or_else(Reception::Refused));
        effects.needing(DurabilityRequirement::Identity, |effects| effects.task(task));
    }

    fn decide_admission(
        &mut self,
        now: Time,
        hello: Hello,
        ticket: Option<Ticket>,
        effects: &mut Effects<Self>,
    ) -> Result<Reception, Refusal> {
        let Hello { node, name, address, keys, is_observer, .. } = hello.clone();
        if self.relation(node) == Relation::Removed {
            return Ok(Reception::Removed);
        }
        let version = self.cluster_version();
        let known = hello.newest();
        if known < version {
            let reason = format!(
                "the cluster is at version {version}, but the distdbd of {name} supports only \
                 version {known}; install the newer distdbd there"
            );
            return Err(Refusal { reason, is_final: true });
        }
        ticket.map_or(Ok(()), |ticket| self.check_name_takeover(now, (node, &name), ticket))?;
        self.check(&hello).map_err(Refusal::for_now)?;
        if self.is_connected(node) {
            return Err(Refusal::for_now("it is already connected"));
        }
        if ticket.is_some_and(|ticket| ticket.is_proven) && !self.is_member(node) {
            self.check_size_of(&hello)?;
        }
        if let Some(joined) = self.name_of(node) {
            if *joined != name {
                return Err(Denial::OtherName(joined.clone()).into());
            }
        } else if self.raft_mode.is_some() {
            let ticket = ticket.ok_or(Denial::Unknown)?;
            let newcomer = Newcomer { node, name, key: keys.current, address, ticket, is_observer };
            let outcome = self.with_raft_mode(effects, |raft_mode, inner| {
                raft_mode.receive(now, newcomer, inner)
            });
            return outcome.unwrap_or(Ok(())).map(|()| Reception::Wait);
        } else if !self.is_invited(now, &hello, ticket.ok_or(Denial::Unknown)?)? {
            return Ok(Reception::Wait);
        } else if self.other_members().all(|member| member.name != name) {
            capacity::check(self.other_members().count() + 1)?;
        }
        self.welcome(hello, effects)
    }

    /// Returns the name of `node` if its membership is committed in the log, or known from gossip.
    fn name_of(&self, node: NodeId) -> Option<&NodeName> {
        let raft = self.raft().filter(|raft| raft.has_taken_in(node));
        let logged = raft.and_then(|raft| raft.configuration().get(node));
        logged
            .map(|member| &member.name)
            .or(self.membership.member(node).map(|member| &member.name))
    }

    fn welcome(&mut self, hello: Hello, effects: &mut Effects<Self>) -> Result<Reception, Refusal> {
        if self.membership.is_name_in_use(&hello) {
            let name = hello.name;
            return Err(Refusal::for_now(format!("a running member is already named {name}")));
        }
        if self.raft_mode.is_none()
            && self
                .with_membership(effects, |membership| membership.look_at(&hello))
                .map_err(Refusal::for_now)?
        {
            return Ok(Reception::Wait);
        }
        self.with_membership(effects, |membership| membership.admit(hello));
        let cluster = self.cluster();
        let mode = self.config.mode;
        let welcome = cluster.zip(self.membership.own_record().cloned());
        let (cluster, host) =
            welcome.ok_or_else(|| Refusal::for_now("the contacted node was removed"))?;
        Ok(Reception::Welcome(Box::new(Welcome { cluster, mode, host })))
    }

    /// Handles a member's answer to this node's request to join.
    pub(super) fn on_reception(
        &mut self,
        now: Time,
        reception: Reception,
        effects: &mut Effects<Self>,
    ) {
        let welcome = match reception {
            Reception::Welcome(welcome) => *welcome,
            Reception::Wait => return,
            Reception::Removed => return self.on_removed(now, effects),
            Reception::Refused(Refusal { reason, .. }) => {
                if self.cluster().is_none()
                    && self.with_membership(effects, |membership| membership.set_refusal(&reason))
                {
                    effects.observe(Event::JoinRefused { reason });
                }
                return;
            }
        };
        let is_new = self.cluster().is_none();
        let mode = welcome.mode;
        let is_ours = self.cluster().is_none_or(|ours| ours == welcome.cluster);
        if !welcome.host.is_plausible() || !is_ours {
            return;
        }
        if is_new {
            self.config.mode = mode;
        }
        self.with_membership(effects, |membership| membership.join(now, welcome));
        if is_new && mode.has_log() {
            self.begin_log(now, effects);
        }
    }

    /// Starts raft mode and causal mode with empty state, after this node has created or joined a
    /// cluster.
    pub(super) fn begin_log(&mut self, now: Time, effects: &mut Effects<Self>) {
        let raft_mode = RaftMode::recover(self.config.clone(), self.founder, None, Vec::new());
        self.raft_mode = Some(raft_mode.expect("nothing was found that could contradict itself"));
        let causal = Causal::recover(self.config.clone(), self.founder, None, Vec::new());
        self.causal = Some(causal.expect("nothing was found that could contradict itself"));
        self.step_raft_mode(now, Input::Start, effects);
        if let Some((at, unix_ms)) = self.wall_clock {
            self.step_raft_mode(at, Input::Wall(unix_ms), effects);
            self.step_causal(at, Input::Wall(unix_ms), effects);
        }
        self.step_causal(now, Input::Start, effects);
    }

    /// Handles a member's notice that this node was removed. The node can rejoin only with an empty
    /// data directory.
    pub(super) fn on_removed(&mut self, now: Time, effects: &mut Effects<Self>) {
        if self.cluster().is_none() {
            effects.observe(Event::Removed);
            effects.task(Task::Retire);
        } else if self.raft_mode.is_some() {
            self.step_raft_mode(now, Input::Removed, effects);
        } else {
            self.step_broadcast(now, Input::Removed, effects);
        }
    }
}
