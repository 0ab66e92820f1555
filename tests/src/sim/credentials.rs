//! Simulates an operator who invites nodes and rotates keys, and intruders who try to join.
//!
//! Cryptography is not simulated. A node with a ticket is assumed to know the invitation's secret,
//! and the sender of a hello to own the key in it. No intruder may ever become a member, be
//! welcomed or be connected.

use std::collections::{BTreeMap, BTreeSet};

use common::cluster::hello::{Hello, Purpose};
use common::cluster::joining::Reception;
use common::node::{Node, Task};
use common::step::{Answer, Input, Outbox, RequestId};
use distdb_protocol::identity::{InvitationId, Keys, NodeId, NodeName, PublicKey};
use distdb_protocol::invitation::{Ticket, Verifier};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::trust::{Invite, RotateKey};
use distdb_protocol::time::{Time, millis};
use distdb_store::check::Violation;

use super::lab::Lab;
use super::world::World;
use crate::host::key_of;

/// Intruders can be reached here, so that nothing but their invitation keeps them out.
pub(super) const HIDEOUT: &str = "intruder:1";

/// The key of all intruders.
const INTRUDER: PublicKey = PublicKey([0xff; 32]);

/// The operator's connection; clients count theirs up from 1.
const OPERATOR: u64 = u64::MAX - 1;

/// What the operator and the intruders know.
#[derive(Debug, Default)]
pub(super) struct Credentials {
    requests: u64,
    /// For which machine an invitation is being made; `None` for one that is expired at once.
    asked: BTreeMap<RequestId, Option<usize>>,
    /// When each machine may ask for another token.
    due: BTreeMap<usize, Time>,
    tickets: BTreeMap<usize, Ticket>,
    expired: Option<Ticket>,
    /// A ticket that a member has used, and the name that it is bound to.
    used: Option<(Ticket, Option<NodeName>)>,
    /// The last hello of a node that was removed.
    pub(super) removed: Option<Hello>,
    intruders: BTreeSet<NodeId>,
}

impl Credentials {
    /// Takes an answer, if it is the operator's.
    pub(super) fn hear(&mut self, id: RequestId, answer: &Answer) -> bool {
        if let (Some(machine), Answer::Reply(_, Ok(Reply::Invited(invited)))) =
            (self.asked.remove(&id), answer)
        {
            let ticket =
                Ticket { invitation: invited.invitation, index: invited.index, is_proven: true };
            match machine {
                Some(machine) => drop(self.tickets.insert(machine, ticket)),
                None => self.expired = Some(ticket),
            }
        }
        id.connection == OPERATOR
    }

    /// Judges a node after a commit.
    pub(super) fn judge(&self, node: &Node, outbox: &Outbox<Node>) -> Result<(), Violation> {
        let is_welcomed = |task: &Task| matches!(task, Task::Receive(to, Reception::Welcome(_)) if self.intruders.contains(to));
        // A deposed leader may not know that a ticket is used, but it commits nothing.
        let is_taken_in = node.raft().is_some_and(|raft| {
            let mut members = raft.configuration().members();
            members.any(|(id, member)| member.key == INTRUDER && raft.has_taken_in(id))
        });
        let is_known = node.other_members().any(|member| member.keys.contains(INTRUDER));
        let is_back = self.removed.as_ref().is_some_and(|hello| {
            node.raft()
                .is_some_and(|raft| raft.has_removed(hello.node) && raft.has_taken_in(hello.node))
        });
        if is_taken_in || is_known || is_back || outbox.tasks.iter().any(is_welcomed) {
            let what = format!("{} has let an intruder in", node.hello().name);
            return Err(Violation { property: "only the invited", what });
        }
        Ok(())
    }
}

impl World {
    /// Gets a machine a new token from one of its seeds, now and then, if the two don't know each
    /// other.
    pub(super) fn provide_token(&mut self, index: usize, seeds: &[usize]) {
        if self.machines[index].is_stranger
            || self.trust.due.get(&index).is_some_and(|due| self.now < *due)
        {
            return;
        }
        let may_invite = |seed: &usize| {
            let machine = &self.machines[*seed];
            let has_joined = machine.hello.as_ref().is_some_and(|hello| hello.cluster.is_some());
            has_joined
                && !machine.is_stranger
                && !(self.knows(index, *seed) && self.knows(*seed, index))
        };
        let inviters: Vec<usize> = seeds.iter().copied().filter(may_invite).collect();
        if inviters.is_empty() {
            return;
        }
        let election = self.profile.pace.election_timeout;
        self.trust.due.insert(index, self.now + election * 2);
        let inviter = self.dice.pick(&inviters);
        self.invite(inviter, Some(index), millis(election * 10));
    }

    fn invite(&mut self, at: usize, machine: Option<usize>, ttl_ms: u64) {
        // A free name needs no named token. Then only the count of uses keeps an intruder out.
        let raft = self.machines[at].host.node().and_then(Node::raft);
        let name = machine
            .map(|index| self.machines[index].host.name().clone())
            .filter(|name| raft.is_none_or(|raft| raft.configuration().named(name).is_some()));
        let verifier = Verifier(key_of(self.dice.draw()).0);
        let invite = Invite { name, uses: 1, ttl_ms, verifier, observer: false };
        let id = self.operate_at(at, Request::MemberInvite(invite));
        self.trust.asked.insert(id, machine);
    }

    fn operate_at(&mut self, at: usize, request: Request) -> RequestId {
        self.trust.requests += 1;
        let id = RequestId { connection: OPERATOR, sequence: self.trust.requests };
        let timeout = Some(self.profile.pace.election_timeout);
        self.give(at, Input::Request { id, call: Call { timeout, ..Call::new(request) }.into() });
        id
    }

    /// Whether one machine knows the key that the other uses.
    pub(super) fn knows(&self, one: usize, other: usize) -> bool {
        let hello = self.machines[other].hello.as_ref();
        hello.is_some_and(|hello| {
            self.machines[one].relation(hello.node).has_key(hello.keys.current)
        })
    }

    /// What the daemon of `member` makes of the token of `newcomer`.
    pub(super) fn ticket(&self, newcomer: usize, member: usize) -> Option<Ticket> {
        let ticket = *self.trust.tickets.get(&newcomer)?;
        let known = self.machines[member].host.node()?.invitations().get(ticket.invitation);
        Some(Ticket { is_proven: known.is_some(), ..ticket })
    }

    pub(super) fn rotate_key(&mut self, at: usize) {
        if self.machines[at].has_begun() {
            self.operate_at(at, Request::MemberRotateKey(RotateKey::new()));
        }
    }

    /// Somebody asks to join without a good invitation, as another member, or after its removal.
    pub(super) fn intrude(&mut self, at: usize) {
        let other = self.draw_machine();
        let Some(member) = self.machines[other].hello.clone() else { return };
        if !self.machines[at].has_begun() || self.machines[at].is_stranger {
            return;
        }
        self.note_used(other);
        let node = NodeId(self.dice.draw());
        let keys = Keys::of(INTRUDER);
        self.trust.intruders.insert(node);
        let impostor = Hello { keys, address: HIDEOUT.to_owned(), epoch: 1 << 20, ..member };
        let stranger = Hello { node, cluster: None, ..impostor.clone() };
        let nameless = Hello { name: "intruder".parse().expect("a name"), ..stranger.clone() };
        let guessed = Ticket { invitation: InvitationId(node.0), index: 0, is_proven: false };
        let overheard = self.ticket(other, at).map(|ticket| Ticket { is_proven: false, ..ticket });
        let (hello, ticket) = match (self.dice.below(7), self.trust.used.clone()) {
            (0, _) => (nameless, Some(guessed)),
            (1, _) => (stranger, overheard),
            (2, _) => (impostor, None),
            (3, Some((ticket, Some(name)))) => (Hello { name, ..stranger }, Some(ticket)),
            (3, Some((ticket, None))) => (nameless, Some(ticket)),
            // Without a log, each member's own clock says what is expired.
            (4, _) if self.lab != Lab::Broadcast && self.trust.expired.is_none() => {
                return self.invite(at, None, 0);
            }
            (4, _) => (nameless, self.trust.expired),
            (5, _) => (self.trust.removed.clone().unwrap_or(stranger), None),
            (_, _) => (nameless, None),
        };
        self.give(at, Input::Newcomer(Box::new(Hello { purpose: Purpose::Join, ..hello }), ticket));
    }

    fn note_used(&mut self, at: usize) {
        let Some(node) = self.machines[at].host.node() else { return };
        let used: Vec<_> =
            node.invitations().iter().filter(|invitation| !invitation.used_by.is_empty()).collect();
        if !used.is_empty() {
            let invitation = self.dice.pick(&used);
            let ticket = Ticket {
                invitation: invitation.verifier.id(),
                index: invitation.number,
                is_proven: true,
            };
            self.trust.used = Some((ticket, invitation.name.clone()));
        }
    }
}
