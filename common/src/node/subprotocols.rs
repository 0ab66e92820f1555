//! Passes inputs to the protocols of the three modes inside a node, and forwards each protocol's
//! changes to the others and to watching clients.

use std::convert::Infallible;

use distdb_protocol::identity::NodeId;
use distdb_protocol::modes::Mode;
use distdb_protocol::term::Term;
use distdb_protocol::time::Time;

use crate::cluster::membership::Membership;
use crate::consensus;
use crate::modes::broadcast::{self, Broadcast, ReplicaWithMembership};
use crate::modes::causal::{self, Causal};
use crate::modes::raft::{self, RaftMode};
use crate::node::{Identity, Message, Node, Record, Snapshot, probing};
use crate::step::held_effects::DurabilityRequirement;
use crate::step::{Change, Effects, Input, Protocol};
use crate::watch::newest::Holder;

impl Node {
    pub(super) fn on_message(
        &mut self,
        now: Time,
        from: NodeId,
        message: Message,
        effects: &mut Effects<Self>,
    ) {
        if !self.is_connected(from) {
            return; // The message was sent before the link was closed.
        }
        if !self.is_member(from) {
            effects.disconnect(from);
            self.step_broadcast(now, Input::PeerDown(from), effects);
            return;
        }
        self.membership.touch(now, from);
        self.record_traffic(now, from, probing::traffic_of(&message));
        if matches!(message, Message::Broadcast(_) | Message::Probe(_))
            && self.causal.as_ref().is_some_and(|causal| causal.is_beat_overdue(now, from))
        {
            self.with_causal(effects, |causal, inner| causal.hear_from(now, from, inner));
        }
        if let Some(causal) = self.causal.as_mut().filter(|_| is_notice_of_removal(&message)) {
            causal.on_removed_by(from);
        }
        match message {
            Message::Broadcast(message) => {
                self.step_broadcast(now, Input::Message { from, message }, effects);
            }
            Message::Raft(
                raft::message::Message::Join(ref newcomer)
                | raft::message::Message::JoinAsObserver(ref newcomer),
            ) if !self.may_take_name(now, from, newcomer, effects) => {}
            Message::Notice(notice) => self.on_notice(from, notice),
            Message::Raft(message)
                if message.is_plausible() && message.is_believable(self.raft_term()) =>
            {
                self.step_raft_mode(now, Input::Message { from, message }, effects);
            }
            Message::Causal(message) if message.is_plausible() => {
                self.step_causal(now, Input::Message { from, message }, effects);
            }
            Message::Probe(probe) if probe.is_plausible() => self.on_probe(now, from, &probe),
            Message::Raft(_) | Message::Causal(_) | Message::Probe(_) => {
                effects.disconnect(from);
                self.step_broadcast(now, Input::PeerDown(from), effects);
            }
        }
    }

    fn raft_term(&self) -> Term {
        self.raft().map_or(Term(0), |raft| Term(raft.term()))
    }

    pub(super) fn step_broadcast(
        &mut self,
        now: Time,
        input: Input<broadcast::message::Message, Infallible>,
        effects: &mut Effects<Self>,
    ) {
        let ended = self.membership.links_ended();
        self.with_broadcast(effects, |pair, inner| pair.step(now, input, inner));
        if self.membership.links_ended() != ended {
            self.notify_unlinked(now, effects);
        }
    }

    /// Notifies raft mode, causal mode and the link prober of the peer connections that have ended.
    pub(super) fn notify_unlinked(&mut self, now: Time, effects: &mut Effects<Self>) {
        self.forget_ended_links(now);
        let gone = self.raft_mode.as_ref().map_or(Vec::new(), |raft_mode| {
            raft_mode.raft().peers().filter(|peer| !self.membership.is_connected(*peer)).collect()
        });
        for peer in gone {
            self.step_raft_mode(now, Input::PeerDown(peer), effects);
            self.step_causal(now, Input::PeerDown(peer), effects);
        }
    }

    pub(super) fn with_membership<T>(
        &mut self,
        effects: &mut Effects<Self>,
        act: impl FnOnce(&mut Membership) -> T,
    ) -> T {
        self.with_broadcast(effects, |pair, inner| pair.act(inner, act))
    }

    pub(super) fn with_broadcast<T>(
        &mut self,
        effects: &mut Effects<Self>,
        step: impl FnOnce(&mut ReplicaWithMembership<'_>, &mut Effects<Broadcast>) -> T,
    ) -> T {
        let mode = self.config.mode;
        let founder = self.founder;
        let record = |broadcast| Record::Identity(Box::new(Identity { broadcast, mode, founder }));
        let mut pair = ReplicaWithMembership {
            membership: &mut self.membership,
            replica: &mut self.broadcast,
        };
        let (result, changes) = effects.nested(
            Message::Broadcast,
            record,
            |none| match none {},
            |inner| inner.needing(DurabilityRequirement::Identity, |inner| step(&mut pair, inner)),
        );
        effects.needing(DurabilityRequirement::Identity, |effects| {
            self.publish(Mode::Broadcast, &changes, effects);
        });
        result
    }

    pub(super) fn step_raft_mode(
        &mut self,
        now: Time,
        input: Input<raft::message::Message, Box<raft::snapshot::Snapshot>>,
        effects: &mut Effects<Self>,
    ) {
        self.with_raft_mode(effects, |raft_mode, inner| raft_mode.step(now, input, inner));
    }

    /// Calls `step` with this node's `RaftMode`, and passes the resulting changes on to causal
    /// mode, the watches and the waiting clients. Returns `None` if this node does not run Raft.
    pub(super) fn with_raft_mode<T>(
        &mut self,
        effects: &mut Effects<Self>,
        step: impl FnOnce(&mut RaftMode, &mut Effects<RaftMode>) -> T,
    ) -> Option<T> {
        let raft_mode = self.raft_mode.as_mut()?;
        let step = |inner: &mut Effects<RaftMode>| {
            inner.needing(DurabilityRequirement::Raft, |inner| step(raft_mode, inner))
        };
        let (result, _) = effects.nested(Message::Raft, Record::Raft, Snapshot::Raft, step);
        let removed = raft_mode.take_removed();
        let partial_replies = raft_mode.take_partial_replies();
        if let Some(causal) = &mut self.causal
            && raft_mode.knows_modes()
        {
            causal.set_modes(&raft_mode.state().modes, raft_mode.state().revision);
        }
        self.review_etcd_watches(effects);
        let state = self.raft_mode.as_ref().expect("it has just taken a step").state();
        let sent_up_to = self.watches.position();
        self.waits.on_advance(sent_up_to, state);
        // These changes are committed on a majority, so watches need not wait for this node's disk.
        effects.needing(DurabilityRequirement::Nothing, |effects| {
            let send = |to, answer| effects.answer(to, answer);
            self.watches.advance(state.revision, &state.history, send);
        });
        self.update_watch_modes(sent_up_to, effects);
        for partial in partial_replies {
            self.on_partial_reply(partial, effects);
        }
        if let Some(removed) = removed {
            self.membership.retire(&removed);
        }
        Some(result)
    }

    pub(super) fn step_causal(
        &mut self,
        now: Time,
        input: Input<causal::message::Message, Box<distdb_store::causal::Snapshot>>,
        effects: &mut Effects<Self>,
    ) {
        self.with_causal(effects, |causal, inner| causal.step(now, input, inner));
    }

    pub(super) fn with_causal(
        &mut self,
        effects: &mut Effects<Self>,
        step: impl FnOnce(&mut Causal, &mut Effects<Causal>),
    ) {
        let Some(causal) = &mut self.causal else { return };
        causal.set_watched(!self.watches.is_empty() || self.waits.has_keys());
        let step = |inner: &mut Effects<Causal>| {
            inner.needing(DurabilityRequirement::Causal, |inner| step(causal, inner));
        };
        let ((), changes) = effects.nested(Message::Causal, Record::Causal, Snapshot::Causal, step);
        let taken_over = causal.take_jump();
        self.publish(Mode::Causal, &changes, effects);
        if !taken_over.is_empty() {
            self.waits.on_jump();
            let causal = self.causal.as_ref().expect("it has just taken a step");
            let changes = taken_over.iter().map(|key| causal.newest(key));
            self.watches.publish(Mode::Causal, changes, |to, answer| effects.answer(to, answer));
        }
    }

    /// Passes the members of Raft's configuration to causal mode, if that configuration has
    /// changed.
    pub(super) fn propagate_members(&mut self) {
        let (Some(raft_mode), Some(causal)) = (&self.raft_mode, &mut self.causal) else { return };
        let source = Some(raft_mode.raft().configuration_id());
        if std::mem::replace(&mut self.applied_configuration, source) == source {
            return;
        }
        let members = raft_mode.raft().configuration().members();
        causal.set_members(members.map(|(id, member)| (id, &member.name)));
    }

    fn publish(&mut self, mode: Mode, changes: &[Change], effects: &mut Effects<Self>) {
        for change in changes {
            self.waits.on_change(&change.key);
        }
        self.watches.publish(mode, changes, |to, answer| effects.answer(to, answer));
    }
}

fn is_notice_of_removal(message: &Message) -> bool {
    matches!(
        message,
        Message::Raft(raft::message::Message::Raft(consensus::message::Message::Removed))
    )
}
