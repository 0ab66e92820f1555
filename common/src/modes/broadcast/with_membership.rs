//! Steps the membership and the broadcast replica together, because they share their messages:
//! the peer protocol has one enum and one heartbeat for both.

use std::convert::Infallible;
use std::sync::Arc;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::served::MembershipOp;
use distdb_protocol::time::Time;

use crate::cluster::membership::{Membership, MembershipAction, MembershipGossip};
use crate::modes::broadcast::message::{ComparisonReport, Heartbeat, Message};
use crate::modes::broadcast::{BroadcastReplica, Effects};
use crate::step::held_effects::FlushSaveMode;
use crate::step::{Answer, Input, Recipients, RequestId, Task};
use crate::storage::FreeSpace;

/// A no-op message that keeps connections alive while other messages wait for a disk write. It
/// refuses a sync session that never exists, so peers ignore it.
///
/// A heartbeat can't serve this purpose. It would announce writes whose messages have not been sent
/// yet, and peers would consider them lost.
const STILL_SAVING: Message = Message::SyncRefused { session: u64::MAX };

/// Borrows a node's member list and its broadcast-mode keys together, to handle an input that may
/// affect both.
pub(crate) struct ReplicaWithMembership<'a> {
    pub(crate) membership: &'a mut Membership,
    pub(crate) replica: &'a mut BroadcastReplica,
}

impl ReplicaWithMembership<'_> {
    pub(crate) fn step(
        &mut self,
        now: Time,
        input: Input<Message, Infallible>,
        effects: &mut Effects,
    ) {
        let observed = effects.observed();
        self.apply_membership_actions(effects);
        match input {
            Input::Start => {
                self.act(effects, |membership| membership.on_start(now));
                self.replica.on_start(now, effects);
            }
            Input::Tick => {
                self.act(effects, |membership| membership.on_tick(now));
                self.replica.on_tick(now, effects);
            }
            Input::PeerUp(hello) => {
                if self.act(effects, |membership| membership.on_peer_up(now, &hello)) {
                    self.replica.on_peer_up(now, &hello, effects);
                }
            }
            Input::PeerDown(peer) => self.membership.on_peer_down(now, peer, "connection lost"),
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Receiving(from) => {
                self.membership.touch(now, from);
                self.replica.await_chunk_from(now, from);
            }
            Input::Request { id, call } => self.on_request(now, id, call.request, effects),
            // A client has given up on its request. The enclosing `Node` cleans up after that.
            Input::Abandoned(_) => {}
            Input::Durable(_) => self.membership.on_durable(),
            Input::Disk(free_space) => self.replica.disk_full = free_space != FreeSpace::Free,
            Input::KeyMade(key) => self.membership.on_key_made(key),
            Input::Wall(unix_ms) => self.replica.restart.set_wall(now, unix_ms),
            Input::Removed => self.membership.on_removed(),
            Input::Verified { node, outcome } => self.membership.on_verified(node, outcome),
            // Broadcast mode ignores these inputs: its keys are only in memory, and it has no
            // leader.
            Input::Newcomer(..)
            | Input::Knocked(_)
            | Input::AnnounceStop
            | Input::SnapshotProgress { .. }
            | Input::OwnAddress(_)
            | Input::Enrol(_)
            | Input::AgentLink { .. }
            | Input::PortClosed(_)
            | Input::KeepChangesAfter(_)
            | Input::LastBackup(_)
            | Input::Forming(_)
            | Input::Reception(_)
            | Input::SnapshotWritten(_)
            | Input::CausalWritten(_)
            | Input::SnapshotLacking(_)
            | Input::SnapshotReceived(_)
            | Input::SnapshotSent { .. }
            | Input::Writable { .. }
            | Input::Retire => {}
            Input::Stop => self.replica.on_stop(effects),
        }
        self.apply_membership_actions(effects);
        if self.replica.config.is_traced && effects.observed() > observed {
            self.replica.observe_state(effects);
        }
    }

    /// Finishes a batch of inputs: saves the member list to disk if it has changed, at most once
    /// per disk commit. Debug builds also check the replica's invariants.
    pub(crate) fn flush(&mut self, now: Time, effects: &mut Effects) {
        self.act(effects, |membership| membership.on_flush(now));
        if effects.saving != FlushSaveMode::Postponed
            && let Some(record) =
                self.membership.take_record(effects.saving == FlushSaveMode::Begun)
        {
            effects.persist(record);
        }
        debug_assert_eq!(self.replica.check_invariants(), Ok(()));
    }

    pub(crate) fn send_heartbeat_to(&mut self, to: &Arc<[NodeId]>, effects: &mut Effects) {
        self.apply_membership_actions(effects);
        self.replica.send_heartbeat_to(to, effects);
    }

    /// Runs the closure `act` on the membership. Then carries out what the membership has requested
    /// during the call, such as sending messages or updating the replica's list of members.
    pub(crate) fn act<T>(
        &mut self,
        effects: &mut Effects,
        act: impl FnOnce(&mut Membership) -> T,
    ) -> T {
        let result = act(self.membership);
        self.apply_membership_actions(effects);
        result
    }

    fn apply_membership_actions(&mut self, effects: &mut Effects) {
        if let Some(roster) = self.membership.take_roster() {
            self.replica.set_roster(roster);
        }
        for action in self.membership.take_actions() {
            match action {
                MembershipAction::Send(to, gossip) => effects.send(to, message_of(gossip)),
                MembershipAction::SendEach(to, gossip) => {
                    effects.send_each(&to, message_of(gossip));
                }
                MembershipAction::KeepAlive(to) => {
                    effects.send_early(Recipients::Each(to), STILL_SAVING);
                }
                MembershipAction::Disconnect(peer) => effects.disconnect(peer),
                MembershipAction::Observe(event) => effects.observe(event),
                MembershipAction::Verify(node, key, address) => {
                    effects.task(Task::Verify(node, key, address));
                }
                MembershipAction::MakeKey => effects.task(Task::MakeKey),
                MembershipAction::Retire => effects.task(Task::Retire),
                MembershipAction::Notify(now, event) => {
                    self.replica.on_membership_event(now, event, effects);
                }
            }
        }
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, effects: &mut Effects) {
        if !self.membership.is_connected(from) {
            return; // The message was sent before this node closed the link.
        }
        self.membership.touch(now, from);
        if !message.is_plausible() {
            return self.membership.close(now, from, "it sent an invalid message");
        }
        match message {
            Message::Members(members) => self.membership.on_members(now, &members),
            Message::RotateKey => self.membership.on_rotate_key(),
            Message::Version(version) => self.membership.on_version(now, version),
            Message::Heartbeat(beat) => {
                self.on_heartbeat(now, from, &beat, ComparisonReport::default(), effects);
            }
            Message::Compare(beat, report) => self.on_heartbeat(now, from, &beat, report, effects),
            Message::Write { number, write } => {
                self.replica.deliver(now, from, number, write, effects);
            }
            Message::SyncRequest { session, chunk, after } => {
                self.replica.serve_sync(from, session, chunk, after.as_ref(), effects);
            }
            Message::SyncChunk(chunk) => self.replica.on_sync_chunk(now, from, chunk, effects),
            Message::Repair(message) => self.replica.on_repair_message(now, from, message, effects),
            Message::SyncRefused { session } => {
                self.replica.on_sync_refused(now, from, session, effects);
            }
        }
    }

    fn on_heartbeat(
        &mut self,
        now: Time,
        from: NodeId,
        beat: &Heartbeat,
        report: ComparisonReport,
        effects: &mut Effects,
    ) {
        self.act(effects, |membership| membership.on_heartbeat(from, beat.members));
        self.replica.on_heartbeat(now, from, beat, report, effects);
    }

    fn on_request(&mut self, now: Time, id: RequestId, request: Request, effects: &mut Effects) {
        let Some(op) = MembershipOp::of(&request) else {
            return self.replica.on_request(now, id, request, effects);
        };
        let outcome = match op {
            MembershipOp::MemberRemove(removal) => {
                self.membership.remove_member(&removal.member, removal.dry_run)
            }
            MembershipOp::MemberRotateKey(rotation) => {
                self.membership.rotate_key(rotation.member.as_deref())
            }
            MembershipOp::UpgradeFinalize => {
                self.replica.check_ready().and_then(|()| self.membership.finalize())
            }
        };
        self.apply_membership_actions(effects);
        effects.answer(id, Answer::Reply(self.replica.header(), outcome));
    }
}

fn message_of(gossip: MembershipGossip) -> Message {
    match gossip {
        MembershipGossip::Members(members) => Message::Members(members),
        MembershipGossip::RotateKey => Message::RotateKey,
        MembershipGossip::Version(version) => Message::Version(version),
    }
}
