//! Asks the running members what they know, for a node whose own knowledge may be old.
//!
//! A node that was down may have missed joins, removals and changes of the voters. So `explain` and
//! `distdbd recover` ask every member that the node knows, then every member that those name, and
//! use the configuration in the newest log (Raft §5.4.1). The daemon makes the connections:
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

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::clock::context::Context;
use crate::clock::{Dot, VectorClock};
use crate::cluster::members::{MEMBERS_MAX, Member};
use crate::identity::{Keys, NodeId, NodeName, PublicKey};
use crate::ops::cluster::Report;
use crate::ops::status::{MemberStatus, Members, PeerState, Status};
use crate::term::{EntryId, Index, Term};

/// The most addresses that one survey dials: members may disagree about each other's.
const ASKED_MAX: usize = 2 * MEMBERS_MAX;

/// The field of a [`Report`] that holds a [`Knowledge`].
const FIELD: &str = "knowledge";

/// What one node knows of its log and its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Knowledge {
    pub node: NodeId,
    pub name: NodeName,
    /// The last entry of its log.
    pub last: EntryId,
    /// Whether the term of `last` is only an upper bound. Version 0.2.0 does not report it.
    #[serde(skip)]
    pub is_estimate: bool,
    pub leader: Option<NodeName>,
    /// The voters of its latest configuration.
    pub voters: BTreeMap<NodeId, NodeName>,
    /// The other members of that configuration.
    pub non_voters: BTreeMap<NodeId, NodeName>,
    /// The addresses and keys that it has heard of, its own included.
    pub members: Vec<Member>,
    /// The members that it has a link to.
    pub connected: BTreeSet<NodeId>,
    /// The writes in causal mode that it has.
    pub causal: VectorClock,
    /// Whether it knows that no prefix is in causal mode.
    #[serde(default)]
    pub lacks_causal_mode: bool,
    /// If it leads: the members that keep falling behind, with the bytes that each receives and
    /// that the cluster writes in a second.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outpaced: BTreeMap<NodeName, (u64, u64)>,
}

impl Knowledge {
    /// The answer to a member that has asked for it.
    pub fn into_report(self) -> Report {
        Report { report: serde_json::json!({ FIELD: self }) }
    }

    /// Reads such an answer. Version 0.2.0 sends its full report instead.
    pub fn of_report(Report { report }: &Report) -> Option<Self> {
        if let Some(knowledge) = report.get(FIELD) {
            return Self::deserialize(knowledge).ok();
        }
        let status = Status::deserialize(report.get("status")?).ok()?;
        let Members { members } = Members::deserialize(report.get("members")?).ok()?;
        let names = |is_wanted: fn(&str) -> bool| {
            let wanted = members.iter().filter(|member| is_wanted(&member.role));
            wanted.map(|member| (member.id, member.name.clone())).collect()
        };
        let is_connected = |it: &&MemberStatus| it.state != PeerState::Down && it.id != status.id;
        let causal = status.causal.and_then(|causal| causal.clock.parse::<Context>().ok());
        Some(Self {
            node: status.id,
            name: status.node,
            last: EntryId { term: Term(status.term), index: Index(status.last_index) },
            is_estimate: true,
            leader: status.leader,
            voters: names(|role| matches!(role, "leader" | "follower" | "candidate")),
            non_voters: names(|role| matches!(role, "learner" | "observer")),
            members: members.iter().filter_map(member_of).collect(),
            connected: members.iter().filter(is_connected).map(|member| member.id).collect(),
            causal: causal.unwrap_or_default().iter().collect(),
            lacks_causal_mode: false,
            outpaced: BTreeMap::new(),
        })
    }

    /// The number of voters that make a majority.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// All members that it knows, in its log or not.
    pub fn names(&self) -> impl Iterator<Item = (NodeId, &NodeName)> {
        let logged = self.voters.iter().chain(&self.non_voters).map(|(id, name)| (*id, name));
        logged.chain(self.members.iter().map(|member| (member.id, &member.name)))
    }

    /// The number of its causal writes that `other` lacks.
    pub fn causal_writes_beyond(&self, other: &Self) -> u64 {
        let beyond = |dot: Dot| dot.counter.saturating_sub(other.causal.get(dot.node));
        self.causal.iter().map(beyond).fold(0, u64::saturating_add)
    }
}

fn member_of(status: &MemberStatus) -> Option<Member> {
    let key = |text: &String| Some(PublicKey(STANDARD_NO_PAD.decode(text).ok()?.try_into().ok()?));
    let keys = Keys { current: key(&status.key)?, next: status.next_key.as_ref().and_then(key) };
    let name = status.name.clone();
    let address = status.address.clone();
    Some(Member { id: status.id, name, address, epoch: 0, keys })
}

/// The answer at a member's address. All but `Unresponsive` come with a proof of its key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Response {
    Knows(Box<Knowledge>),
    /// The member has not heard of the node that asks.
    Unacquainted,
    /// The member says that the node that asks was removed.
    Removed,
    /// The member has continued after a recovery, without the node that asks.
    Recovered,
    /// The member says nothing useful, or not in time.
    Silent,
    /// The connection is accepted, but the handshake does not end in time. The kernel does that for
    /// a daemon that is paused, or waits for its disk.
    Unresponsive,
}

/// One round of questions, and its answers.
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
    /// Begins with the members that the asking node knows.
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

    /// Adds a member that has dialled the asking node. It runs, even if it can't be dialled.
    pub fn add_caller(&mut self, member: Member) {
        self.add(&member);
        self.record(member, Response::Silent);
    }

    /// Adds a member to ask, unless it was asked at that address.
    fn add(&mut self, member: &Member) {
        if member.id != self.own
            && member.is_plausible()
            && self.asked.len() < ASKED_MAX
            && self.asked.insert((member.id, member.address.clone()))
        {
            self.unasked.push(member.clone());
        }
    }

    /// The members to ask next.
    pub fn take_unasked(&mut self) -> Vec<Member> {
        std::mem::take(&mut self.unasked)
    }

    /// Records the answer of a member. One that can't be reached needs no record.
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

    /// Sets the nodes that have dialled the asking one as members, but that it does not know.
    pub fn set_strangers(&mut self, strangers: Vec<Member>) {
        self.strangers = strangers;
    }

    /// Sets the callers that say that they are from before a recovery which the asking node
    /// continues. They are not among the strangers.
    pub fn set_left_behind(&mut self, left_behind: Vec<Member>) {
        self.left_behind = left_behind;
    }

    /// The callers that claim to be from before a recovery. Nothing that they say is proven.
    pub fn left_behind(&self) -> impl Iterator<Item = &Member> {
        self.left_behind.iter()
    }

    /// Records why the asking node could not listen for strangers.
    pub fn set_listen_error(&mut self, error: String) {
        self.listen_error = Some(error);
    }

    /// Why strangers may have gone unnoticed.
    pub fn listen_error(&self) -> Option<&str> {
        self.listen_error.as_deref()
    }

    /// The strangers that no member has named either. Nothing that they say is proven.
    pub fn strangers(&self) -> impl Iterator<Item = &Member> {
        self.strangers.iter().filter(|stranger| !self.responses.contains_key(&stranger.id))
    }

    /// The members that have given this answer.
    pub fn responding(&self, response: Response) -> impl Iterator<Item = &Member> {
        self.responses.values().filter(move |(_, its)| *its == response).map(|(member, _)| member)
    }

    /// Takes a member for gone, whatever it has answered.
    pub fn give_up(&mut self, member: NodeId) {
        self.responses.remove(&member);
    }

    /// What the members that have answered know.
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

    /// The knowledge that comes with the newest log; among equals, `own`.
    pub fn newest<'a>(&'a self, own: &'a Knowledge) -> &'a Knowledge {
        self.knowledge().fold(own, |newest, it| if it.last > newest.last { it } else { newest })
    }

    /// The other members that run: they have answered, or have a link to a node that has.
    pub fn running(&self, own: &Knowledge) -> BTreeMap<NodeId, NodeName> {
        let linked = self.knowledge().chain([own]).flat_map(|knowledge| {
            knowledge.names().filter(|(id, _)| knowledge.connected.contains(id))
        });
        let answered = self
            .responses
            .values()
            .filter(|(_, its)| !matches!(its, Response::Unresponsive | Response::Recovered));
        let answered = answered.map(|(member, _)| (member.id, &member.name));
        let others = linked.chain(answered).filter(|(id, _)| *id != self.own);
        others.map(|(id, name)| (id, name.clone())).collect()
    }

    /// Whether a member seems to run only because another one has a link to it. Such a link
    /// outlives a lost machine by an election timeout.
    pub fn has_hearsay(&self, own: &Knowledge) -> bool {
        self.running(own).keys().any(|id| !self.responses.contains_key(id))
    }
}

/// Names in order, for a message.
pub(crate) fn listed<'a>(names: impl IntoIterator<Item = &'a NodeName>) -> String {
    let names: BTreeSet<&str> = names.into_iter().map(NodeName::as_str).collect();
    Vec::from_iter(names).join(", ")
}
