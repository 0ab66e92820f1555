//! How empty nodes with the same secret find their cluster, or agree on who creates it.
//!
//! An empty node is one that has no cluster yet. In repeated *rounds*, it asks all its seeds (the
//! addresses of `--join`) for their [`DiscoveryNodeInfo`]. If they belong to one cluster, the node
//! joins it. To create a cluster, for `init` or as the first of the initial members, the node
//! follows these rules. Spec: `Forming.tla`.
//!
//! 1. It becomes a *candidate*, and says so in its `DiscoveryNodeInfo` from then on.
//! 2. It begins a new round. Each node that it contacts remembers it, and returns the earlier
//!    candidates, which it then contacts as well.
//! 3. It creates the cluster only if that round has found no cluster and no other candidate.
//! 4. Of two candidates that meet, the one with the later name withdraws.
//!
//! ```text
//!  candidate a            seed            candidate b
//!       ├── a's info ──────▶│                  │
//!       │◀── empty ─────────┤◀────── b's info ─┤
//!    creates                ├─ empty; ask a ──▶│
//!       │◀────────────────────────── b's info ─┤
//!       ├── candidate, or member ─────────────▶│ waits, or joins
//! ```
//!
//! Of the initial members, the first in alphabetical order that runs without `--observer` creates
//! the cluster. A node waits while its seeds lead to two clusters that know its secret. Even a
//! waiting node stores its key, so a machine image must not contain a data directory.
//!
//! # Invariants
//!
//! - Of two candidates with a common seed, at least one sees the other, as in Dekker's algorithm.
//! - No decision depends on the time, or on the number of nodes that answer.
//!
//! # Not done
//!
//! - A seed forgets the candidates when it restarts. That matters only for candidates that are not
//!   seeds themselves. So seeds may safely restart before they have joined if the cluster is
//!   created on a seed that keeps its data and, with `--initial-members`, is in that list.

mod discovery_round;
mod wait_reason;

pub use discovery_round::{DiscoveryProbeResult, Round};
pub use wait_reason::BootstrapWaitReason;

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::identity::{ClusterId, InvitationId, NodeId, NodeName};
use distdb_protocol::invitation::{Invitation, Verifier};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::capacity::MEMBERS_MAX;
use crate::cluster::hello::{Hello, is_address};

/// One node's state in the protocol that finds or creates a cluster.
#[derive(Debug, Default)]
pub struct ClusterFormation {
    initial: BTreeSet<NodeName>,
    /// Whether this node runs with `--observer`. An observer can't create a cluster, because a
    /// cluster's first member has to vote.
    pub is_observer: bool,
    /// Describes another node's data that was found on this machine, if any. That data may be this
    /// node's own, from before it was renamed. So the node then refuses to create a new cluster,
    /// unless the operator runs `init --force`.
    pub other_data: Option<String>,
    standing: ClusterFormationPhase,
    /// Whether the last discovery round found another node that is also trying to create the
    /// cluster.
    has_rival: bool,
    /// The nodes that have contacted this node while looking for a cluster, up to [`MEMBERS_MAX`].
    /// A node is recorded only if it tries to create the cluster, or is in `--initial-members`.
    contacts: BTreeMap<NodeId, BootstrapContact>,
}

/// What a node reports about itself during discovery, to nodes that know the cluster secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscoveryNodeInfo {
    pub node: NodeId,
    name: NodeName,
    address: String,
    /// The hash of the node's `--initial-members` list, for checking that all initial members have
    /// the same list. `None` if the node is not in its own list.
    initial: Option<u64>,
    standing: ClusterFormationPhase,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_observer: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_other_data: bool,
}

impl DiscoveryNodeInfo {
    /// The cluster of the node, if it has one.
    pub fn cluster(&self) -> Option<ClusterId> {
        let ClusterFormationPhase::Member(cluster, _) = self.standing else { return None };
        Some(cluster)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ClusterFormationPhase {
    #[default]
    Empty,
    Candidate,
    /// The node has no cluster yet, but has found one to join.
    Joining,
    Member(ClusterId, SecretAcceptance),
}

/// A member's answer to a node that is looking for its cluster: whether the member's cluster
/// accepts that node's cluster secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SecretAcceptance {
    Accepted,
    Unknown,
    Removed,
}

/// A node that has made contact during cluster discovery, and that is trying to create the cluster
/// or is in `--initial-members`. Nodes pass these contacts on to each other, because such a node
/// may not be in anybody's `--join` list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapContact {
    node: NodeId,
    address: String,
    was_candidate: bool,
}

/// Which command the operator has run to create a cluster on this node: none (`Unattended`),
/// `distdbctl init`, or `distdbctl init --force`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BootstrapIntent {
    Unattended,
    Init,
    ForcedInit,
}

/// What a node must do after a discovery round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// This node creates a new cluster, and stops looking for an existing one.
    Create,
    /// This node requests to join the cluster, at one of these addresses.
    Join(ClusterId, Vec<String>),
    /// Query the other nodes again soon, because this node or another is trying to create the
    /// cluster.
    Repeat,
    Wait(BootstrapWaitReason),
}

/// An instruction to the node's state machine, from the task that finds or creates the node's
/// cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Create a cluster with this random id, unless the node has one.
    Create(ClusterId),
    /// Report this reason why the node has no cluster yet.
    Wait(String),
    /// Propose the secret with this hash as the cluster secret, which new nodes use to join. This
    /// has no effect if the cluster already has a secret. The task keeps sending this step until
    /// the cluster has one.
    Offer(Verifier),
    /// The node's `--secret-file` holds the secret with this id, or none.
    Holds(Option<InvitationId>),
}

impl ClusterFormation {
    /// Creates the cluster discovery state of a node. `initial` has the names in its
    /// `--initial-members`, and may be empty.
    pub fn new(initial: BTreeSet<NodeName>) -> Self {
        Self { initial, ..Self::default() }
    }

    /// Begins a discovery round, in which this node asks other nodes whether they have a cluster.
    /// `own` is this node's handshake message. The caller must add the `--join` addresses to the
    /// round.
    pub fn begin(&mut self, own: &Hello, intent: BootstrapIntent) -> Round {
        // A node normally needs two discovery rounds to create a cluster: one to look for an
        // existing cluster, and one to announce itself as a candidate. `init --force` skips the
        // first, so that it doesn't wait twice for the same unreachable addresses.
        if intent == BootstrapIntent::ForcedInit && !self.has_rival && !self.is_observer {
            self.standing = ClusterFormationPhase::Candidate;
        }
        Round::new(self.node_info(own), intent, self.contacts.values())
    }

    /// Answers `caller`, a node that is looking for its cluster. Returns this node's status, and
    /// further nodes that `caller` should contact. Returns `None` if `caller` tries to create a
    /// cluster, but can't be recorded as doing so.
    ///
    /// `secret` is this cluster's record of the secret that `caller` has authenticated with, or
    /// `None` if there is no such record.
    ///
    /// This is the action `Ask` in `spec/Forming.tla`.
    pub fn answer(
        &mut self,
        own: &Hello,
        secret: Option<&Invitation>,
        caller: &DiscoveryNodeInfo,
    ) -> Option<(DiscoveryNodeInfo, Vec<BootstrapContact>)> {
        if let Some(cluster) = own.cluster {
            let acceptance = secret.map_or(SecretAcceptance::Unknown, |secret| {
                if secret.is_withdrawn {
                    SecretAcceptance::Removed
                } else {
                    SecretAcceptance::Accepted
                }
            });
            let standing = ClusterFormationPhase::Member(cluster, acceptance);
            return Some((DiscoveryNodeInfo { standing, ..self.node_info(own) }, Vec::new()));
        }
        // Record each caller that tries to create a cluster, so that rival creators learn of each
        // other. That fails if the table is full, or if the caller's address is invalid.
        let node = caller.node;
        let known = self.contacts.get(&caller.node);
        let was_candidate = caller.standing == ClusterFormationPhase::Candidate
            || known.is_some_and(|contact| contact.was_candidate);
        let fits = known.is_some() || self.contacts.len() < MEMBERS_MAX;
        if fits && is_address(&caller.address) && (was_candidate || caller.initial.is_some()) {
            let address = caller.address.clone();
            self.contacts.insert(node, BootstrapContact { node, address, was_candidate });
        } else if was_candidate {
            return None;
        }
        Some((self.node_info(own), self.contacts.values().cloned().collect()))
    }

    /// Decides from the answers of the latest discovery round whether this node joins a cluster,
    /// creates one, or keeps looking. Spec: Stand, Create, Withdraw.
    pub fn decide(&mut self, round: &Round) -> Verdict {
        let own = round.card();
        let rivals = round
            .node_infos()
            .filter(|(_, info)| info.standing == ClusterFormationPhase::Candidate);
        let rival = rivals.map(|(_, info)| (&info.name, info.node)).min();
        self.standing = ClusterFormationPhase::Empty;
        self.has_rival = rival.is_some();
        if let Some(verdict) = round.about_clusters() {
            self.standing = ClusterFormationPhase::Joining;
            return verdict;
        }
        let was_candidate = own.standing == ClusterFormationPhase::Candidate;
        let allowed = self.check(round);
        if let Some(rival) = rival {
            if was_candidate && allowed.is_ok() && (&own.name, own.node) < rival {
                self.standing = ClusterFormationPhase::Candidate;
            }
            return Verdict::Repeat;
        }
        if let Err(reason) = allowed {
            return Verdict::Wait(reason);
        }
        self.standing = ClusterFormationPhase::Candidate;
        if was_candidate { Verdict::Create } else { Verdict::Repeat }
    }

    /// Checks whether this node may create a new cluster, given that the nodes queried in `round`
    /// have none. The error says why it must wait instead.
    fn check(&self, round: &Round) -> Result<(), BootstrapWaitReason> {
        if let Some((_, info)) =
            round.node_infos().find(|(_, info)| info.standing == ClusterFormationPhase::Joining)
        {
            return Err(BootstrapWaitReason::Joining(info.name.clone()));
        }
        if round.intent() != BootstrapIntent::ForcedInit {
            if let Some(data) = &self.other_data {
                return Err(BootstrapWaitReason::OtherData(data.clone()));
            }
            if let Some((_, info)) = round.node_infos().find(|(_, info)| info.has_other_data) {
                return Err(BootstrapWaitReason::OtherDataAt(info.name.clone()));
            }
        }
        match round.intent() {
            BootstrapIntent::Init | BootstrapIntent::ForcedInit if self.is_observer => {
                Err(BootstrapWaitReason::Observer)
            }
            BootstrapIntent::ForcedInit => Ok(()),
            BootstrapIntent::Init => round
                .silent_seed()
                .map_or(Ok(()), |seed| Err(BootstrapWaitReason::Unreachable(seed))),
            BootstrapIntent::Unattended => self.check_initial(round),
        }
    }

    fn check_initial(&self, round: &Round) -> Result<(), BootstrapWaitReason> {
        if self.initial.is_empty() {
            return Err(BootstrapWaitReason::Init(round.silent_seed()));
        }
        let own = round.card();
        let node_infos = || round.node_infos().map(|(_, info)| info).chain([own]);
        let hash = Some(self.initial_hash());
        if let Some(info) =
            node_infos().find(|info| self.initial.contains(&info.name) && info.initial != hash)
        {
            return Err(BootstrapWaitReason::OtherList(info.name.clone()));
        }
        let missing =
            self.initial.iter().filter(|name| node_infos().all(|info| info.name != **name));
        let missing: Vec<_> = missing.map(NodeName::as_str).collect();
        if !missing.is_empty() {
            return Err(BootstrapWaitReason::Missing(missing.join(", "), round.silent_seed()));
        }
        let may_vote =
            |name: &&NodeName| node_infos().all(|info| info.name != **name || !info.is_observer);
        let voters = self.initial.iter().filter(may_vote);
        let first = voters.min_by_key(|name| name.as_str().to_ascii_lowercase());
        let first = first.ok_or(BootstrapWaitReason::OnlyObservers)?;
        if own.name != *first {
            return Err(BootstrapWaitReason::First(first.clone()));
        }
        round
            .silent_candidate()
            .map_or(Ok(()), |candidate| Err(BootstrapWaitReason::Unreachable(candidate)))
    }

    fn node_info(&self, own: &Hello) -> DiscoveryNodeInfo {
        DiscoveryNodeInfo {
            node: own.node,
            name: own.name.clone(),
            address: own.address.clone(),
            initial: self.initial.contains(&own.name).then(|| self.initial_hash()),
            standing: self.standing,
            is_observer: self.is_observer,
            has_other_data: self.other_data.is_some(),
        }
    }

    fn initial_hash(&self) -> u64 {
        let names: Vec<_> = self.initial.iter().map(NodeName::as_str).collect();
        xxh3_64(names.join(",").as_bytes())
    }
}
