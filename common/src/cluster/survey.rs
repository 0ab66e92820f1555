//! Asks the running members what they know, for a node whose own knowledge may be old.
//!
//! A node that was down may have missed joins, removals and changes of the voters. So `explain` and
//! `distdbd recover` query every member that the node knows, then every member that those members
//! name, and use the configuration in the newest log (Raft §5.4.1). The daemon makes the
//! connections:
//!
//! ```text
//!  Survey::take_unasked ──▶ dial, check the key ──▶ Survey::record ──▶ more members to ask
//! ```
//!
//! # Invariants
//!
//! - Only addresses and keys that a member has named are dialled and trusted. A claim by a
//!   non-member can at most block a recovery.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::cluster::Report;
use distdb_protocol::term::EntryId;
use serde::{Deserialize, Serialize};

use crate::cluster::members::{MEMBERS_MAX, Member};

/// The most addresses that are dialled when asking all members for their state. It exceeds the
/// member limit, because members may report different addresses for the same node.
const ASKED_MAX: usize = 2 * MEMBERS_MAX;

/// The name of the JSON field in a [`Report`] that holds a node's summary of its log and members
/// ([`Knowledge`]).
const FIELD: &str = "knowledge";

/// One node's summary of its Raft log and of the cluster's members. `explain` and `distdbd recover`
/// collect these from the running members, to find the newest configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Knowledge {
    pub node: NodeId,
    pub name: NodeName,
    /// The last entry of the node's log.
    pub last: EntryId,
    pub leader: Option<NodeName>,
    /// The voters of the node's latest configuration.
    pub voters: BTreeMap<NodeId, NodeName>,
    /// The members of the node's latest configuration that do not vote.
    pub non_voters: BTreeMap<NodeId, NodeName>,
    /// The addresses and keys of all members that the node knows, including itself.
    pub members: Vec<Member>,
    /// The members that the node is connected to.
    pub connected: BTreeSet<NodeId>,
    /// The vector clock of the writes that the node has received in causal mode.
    pub causal: VectorClock,
    /// Whether the node knows that no prefix is in causal mode.
    #[serde(default)]
    pub lacks_causal_mode: bool,
    /// On the leader: the members that keep falling behind. Each has two rates in bytes per second:
    /// what the member receives, and what the cluster writes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outpaced: BTreeMap<NodeName, (u64, u64)>,
}

impl Knowledge {
    /// Wraps this summary of the node's log and members in a [`Report`], to send it to a member
    /// that has requested it.
    pub fn into_report(self) -> Report {
        Report { report: serde_json::json!({ FIELD: self }) }
    }

    /// Reads a member's Raft log position and member list from the [`Report`] that it sent.
    pub fn of_report(Report { report }: &Report) -> Option<Self> {
        Self::deserialize(report.get(FIELD)?).ok()
    }

    /// The number of voters that make a majority.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Iterates over all members that the node knows, from its log or from gossip. A member may
    /// occur twice.
    pub fn names(&self) -> impl Iterator<Item = (NodeId, &NodeName)> {
        let logged = self.voters.iter().chain(&self.non_voters).map(|(id, name)| (*id, name));
        logged.chain(self.members.iter().map(|member| (member.id, &member.name)))
    }

    /// Returns how many of this node's causal writes `other` lacks.
    pub(crate) fn causal_writes_beyond(&self, other: &Self) -> u64 {
        let beyond = |dot: Dot| dot.counter.saturating_sub(other.causal.get(dot.node));
        self.causal.iter().map(beyond).fold(0, u64::saturating_add)
    }
}

/// The result of asking a member about its log and its member list. In all cases but
/// `Unresponsive`, the member has authenticated with its key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Response {
    Knows(Box<Knowledge>),
    /// The member does not know the querying node.
    Unacquainted,
    /// The member reports that the querying node was removed.
    Removed,
    /// The member has gone through a `distdbd recover` that the querying node has missed.
    Recovered,
    /// The member gave no usable answer in time.
    Silent,
    /// The connection was accepted, but the handshake did not finish in time. The kernel accepts
    /// connections even for a daemon that is paused, or is waiting for its disk.
    Unresponsive,
}

/// The progress of asking all members about their logs and member lists, for `explain` and `distdbd
/// recover`. It holds the members that remain to be queried, and the answers so far.
#[derive(Debug, Clone)]
pub struct Survey {
    own: NodeId,
    unasked: Vec<Member>,
    asked: BTreeSet<(NodeId, String)>,
    responses: BTreeMap<NodeId, (Member, Response)>,
    strangers: Vec<Member>,
    left_behind: Vec<Member>,
    listen_error: Option<String>,
}

impl Survey {
    /// Prepares to ask all members about their logs and member lists. `own` is this node's view of
    /// the cluster, and supplies the first members to ask.
    pub fn new(own: &Knowledge) -> Self {
        let mut survey = Self {
            own: own.node,
            unasked: Vec::new(),
            asked: BTreeSet::new(),
            responses: BTreeMap::new(),
            strangers: Vec::new(),
            left_behind: Vec::new(),
            listen_error: None,
        };
        for member in &own.members {
            survey.add(member);
        }
        survey
    }

    /// Records that `member` is running, because it has connected to this node. The member is also
    /// queued to be asked for its state. Until it answers, it is recorded as `Silent`, which means
    /// running but without an answer.
    pub fn add_caller(&mut self, member: Member) {
        self.add(&member);
        self.record(member, Response::Silent);
    }

    /// Queues a member to be queried, unless it was already queued with that address.
    fn add(&mut self, member: &Member) {
        if member.id != self.own
            && member.is_plausible()
            && self.asked.len() < ASKED_MAX
            && self.asked.insert((member.id, member.address.clone()))
        {
            self.unasked.push(member.clone());
        }
    }

    /// Takes the members that must be queried next.
    pub fn take_unasked(&mut self) -> Vec<Member> {
        std::mem::take(&mut self.unasked)
    }

    /// Records a member's answer, and queues the members that the answer names. An unreachable
    /// member needs no record.
    pub fn record(&mut self, member: Member, response: Response) {
        if let Response::Knows(knowledge) = &response {
            for member in &knowledge.members {
                self.add(member);
            }
        }
        let keeps_earlier = self.responses.get(&member.id).is_some_and(|(_, earlier)| {
            matches!(earlier, Response::Knows(_)) || response == Response::Unresponsive
        });
        if !keeps_earlier {
            self.responses.insert(member.id, (member, response));
        }
    }

    /// Adds to the survey the nodes that have connected to this node and claimed to be members, but
    /// that this node does not know.
    pub fn set_strangers(&mut self, strangers: Vec<Member>) {
        self.strangers = strangers;
    }

    /// Records the nodes that have connected to this node, but appear to belong to the cluster as
    /// it was before this node went through `distdbd recover`. Other unknown nodes are in
    /// [`Self::strangers`].
    pub fn set_left_behind(&mut self, left_behind: Vec<Member>) {
        self.left_behind = left_behind;
    }

    /// Iterates over the nodes that claim to be members, but appear to have been cut off from the
    /// cluster by a `distdbd recover`. Their claims are not authenticated.
    pub fn left_behind(&self) -> impl Iterator<Item = &Member> {
        self.left_behind.iter()
    }

    /// Records why this node could not listen for connections while it asked the other members for
    /// their state. Without listening, it can't notice members that it does not know.
    pub fn set_listen_error(&mut self, error: String) {
        self.listen_error = Some(error);
    }

    /// Returns why this node could not listen for incoming connections during the survey. If there
    /// is such an error, the survey may have missed members that this node does not know.
    pub(crate) fn listen_error(&self) -> Option<&str> {
        self.listen_error.as_deref()
    }

    /// Iterates over the nodes that connected to this node and claim to be members, but that this
    /// node does not know. Omits those that have since answered the survey. The claims are not
    /// authenticated.
    pub fn strangers(&self) -> impl Iterator<Item = &Member> {
        self.strangers.iter().filter(|stranger| !self.responses.contains_key(&stranger.id))
    }

    /// Iterates over the members whose answer was `response`.
    pub fn responding(&self, response: Response) -> impl Iterator<Item = &Member> {
        self.responses
            .values()
            .filter(move |(_, answer)| *answer == response)
            .map(|(member, _)| member)
    }

    /// Discards a member's answer to the survey, so that the member is treated as if it had been
    /// unreachable.
    pub fn give_up(&mut self, member: NodeId) {
        self.responses.remove(&member);
    }

    /// Iterates over the descriptions that the queried members have sent of their Raft logs and
    /// member lists. Other kinds of answer are skipped.
    pub fn knowledge(&self) -> impl Iterator<Item = &Knowledge> {
        self.responses.values().filter_map(|(_, response)| match response {
            Response::Knows(knowledge) => Some(&**knowledge),
            Response::Unacquainted
            | Response::Removed
            | Response::Recovered
            | Response::Silent
            | Response::Unresponsive => None,
        })
    }

    /// Returns the summary of the node with the newest Raft log, among the queried members and this
    /// node. `own` is this node's summary, and wins a tie.
    pub fn newest<'a>(&'a self, own: &'a Knowledge) -> &'a Knowledge {
        self.knowledge()
            .fold(own, |newest, known| if known.last > newest.last { known } else { newest })
    }

    /// Returns the other members that are running: those that have answered, and those connected to
    /// this node or to a member that has answered.
    pub fn running(&self, own: &Knowledge) -> BTreeMap<NodeId, NodeName> {
        let linked = self.knowledge().chain([own]).flat_map(|knowledge| {
            knowledge.names().filter(|(id, _)| knowledge.connected.contains(id))
        });
        let answered = self
            .responses
            .values()
            .filter(|(_, answer)| !matches!(answer, Response::Unresponsive | Response::Recovered));
        let answered = answered.map(|(member, _)| (member.id, &member.name));
        let others = linked.chain(answered).filter(|(id, _)| *id != self.own);
        others.map(|(id, name)| (id, name.clone())).collect()
    }

    /// Returns whether some member counts as running only because another node reports a connection
    /// to it. That member may be dead, because a connection can outlive a lost machine by an
    /// election timeout.
    pub fn has_hearsay(&self, own: &Knowledge) -> bool {
        self.running(own).keys().any(|id| !self.responses.contains_key(id))
    }
}

/// Joins the names into a sorted, comma-separated list for a message.
pub(crate) fn listed<'a>(names: impl IntoIterator<Item = &'a NodeName>) -> String {
    let names: BTreeSet<&str> = names.into_iter().map(NodeName::as_str).collect();
    Vec::from_iter(names).join(", ")
}
