//! Decides whether a cluster that has lost its majority should continue from a single node (the
//! *survivor*), and from which.
//!
//! The inputs are the node's own [`Knowledge`], a [`Survey`] of the running members, and the
//! [`LogSummary`] of each stopped one, which the operator passes on.
//!
//! 1. If a majority of the newest configuration remains, and can elect a leader, no recovery is
//!    needed. A log summary names no voters, so only the node with the newest log can decide this.
//! 2. A running member must provide a log summary. A voter's summary counts only if the operator
//!    passes it, because the voter's log may grow until it is stopped. A member that accepts
//!    connections may be running, however slow it is.
//! 3. The survivor is the node whose log would win an election (Raft §5.4.1), voter or not. Among
//!    equal summaries the first name wins, so that all machines come to the same plan.
//!
//! A plan counts a member's causal writes only while that member runs, because the survey has them
//! and a log summary does not.

pub(crate) mod election_forecast;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use distdb_protocol::identity::{ClusterId, NodeId, NodeName};
use distdb_protocol::term::{EntryId, Index, Term};

use crate::cluster::members::Member;
pub use crate::cluster::recovery::election_forecast::History;
use crate::cluster::recovery::election_forecast::{ElectionForecast, NodeElectionKnowledge};
use crate::cluster::survey::{Knowledge, Response, Survey, listed};

/// A summary of how far a node's log goes, written as `NAME:TERM:INDEX:CLUSTER`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSummary {
    pub name: NodeName,
    pub last: EntryId,
    pub cluster: ClusterId,
}

/// The error for a text that is not a valid log summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected the log summary that distdbd recover --plan prints: NAME:TERM:INDEX:CLUSTER")]
pub struct LogSummaryError;

impl FromStr for LogSummary {
    type Err = LogSummaryError;

    fn from_str(text: &str) -> Result<Self, LogSummaryError> {
        let summary = || {
            let [name, term, index, cluster] =
                text.split(':').collect::<Vec<_>>().try_into().ok()?;
            let last =
                EntryId { term: Term(term.parse().ok()?), index: Index(index.parse().ok()?) };
            let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
            Some(Self { name: name.parse().ok()?, last, cluster })
        };
        summary().ok_or(LogSummaryError)
    }
}

impl fmt::Display for LogSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.name, self.last.term.0, self.last.index.0, self.cluster)
    }
}

/// A reason not to recover the cluster with this node as its only member. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Objection {
    /// The remaining voters in `left` are a majority, and the cluster has a leader.
    #[error(
        "waiting is better: a majority is left ({}), and {leader} is the leader. Start this node \
         as usual",
        listed(.left)
    )]
    Led { left: Vec<NodeName>, leader: NodeName },
    /// The remaining voters in `left` are a majority. If `newer` is set, that stopped node has a
    /// newer log, which may have different voters.
    #[error("{}", about_majority(&listed(.left), .newer.as_ref()))]
    MajorityLeft { left: Vec<NodeName>, newer: Option<NodeName> },
    /// These members report that this node was removed from the cluster.
    #[error(
        "this node was removed from the cluster, according to {}. Run distdbctl explain there",
        listed(.0)
    )]
    Removed(Vec<NodeName>),
    /// These nodes are on the other side of an earlier recovery.
    #[error(
        "an earlier recovery has split the cluster, and the other side is still running: {}. Stop \
         the side that you don't keep; see distdbctl help recover",
        listed(.0)
    )]
    Split(Vec<NodeName>),
    /// These nodes claim to be members, but this node does not know them.
    #[error(
        "members that this node does not know are trying to connect: {}. The cluster may still \
         work: start this node, and run distdbctl explain. If it doesn't, stop these daemons, and \
         add the log summaries that --plan prints there",
        listed(.0)
    )]
    Strangers(Vec<NodeName>),
    /// These members are running, so their logs are unknown or may still grow, and the operator has
    /// passed no log summary for them.
    #[error(
        "these members are still running, and may have later writes: {}. Stop these daemons, and \
         add the log summaries that --plan prints there",
        listed(.0)
    )]
    Running(Vec<NodeName>),
    /// These members accept connections, but have not proven their keys in time.
    #[error(
        "accepting connections, but not answering: {}. These daemons may be waiting for a slow \
         disk, and the cluster may still work. Try again, or stop them and add the log summaries \
         that --plan prints there. Only if they are lost for good, use --apply --force",
        listed(.0)
    )]
    Unresponsive(Vec<NodeName>),
    /// The member `name` should be the survivor, because its log wins against this node's.
    #[error(
        "the survivor is {name}; {}run this there. --force would lose the writes that only it has",
        if *.is_running { "stop its daemon, and " } else { "" }
    )]
    OtherSurvivor { name: NodeName, is_running: bool },
    /// This node could not listen on its address, with this error, so it can't notice unknown
    /// members.
    #[error(
        "{0}, so members that this node does not know would go unnoticed. Stop the program that \
         uses the port, or pass the node's usual --listen. Only if no member has joined without \
         this node, use --apply --force"
    )]
    NotListening(String),
    /// The remaining voters in `left` are a majority, but an election depends on the nodes in
    /// `behind`, which may have missed a membership change.
    #[error(
        "a recovery may not be needed, but {} may have missed a change of the members, and then \
         {} elect no leader until they are introduced. Start all remaining nodes, and run \
         distdbctl explain on each: it prints the --join that introduces them. Only if it says \
         that no voter can win, use --apply --force on {survivor}",
        listed(.behind),
        listed(.left)
    )]
    Outdated { left: Vec<NodeName>, behind: Vec<NodeName>, survivor: NodeName },
}

fn about_majority(left: &str, newer: Option<&NodeName>) -> String {
    match newer {
        Some(newer) => format!(
            "run distdbd recover --plan on the machine of {newer}, with all log summaries. Its \
             log is newer and may have other voters, so only it can tell whether {left} can elect \
             a leader without a recovery"
        ),
        None => format!(
            "waiting is better: a majority is left ({left}). Start all remaining nodes, or fix \
             the network between them, and nothing is lost"
        ),
    }
}

impl Objection {
    /// Returns whether the cluster can continue without a recovery, judging by the voters that this
    /// node knows.
    pub fn is_majority_left(&self) -> bool {
        matches!(self, Self::Led { .. } | Self::MajorityLeft { .. })
    }
}

/// A recovery plan: which node survives, what would be lost, and any objection to applying it.
#[derive(Debug, Clone)]
pub struct Plan {
    survivor: NodeName,
    last: EntryId,
    /// The voters of the newest configuration that are lost.
    gone: Vec<NodeName>,
    /// Whether the lost voters are a majority of the newest configuration.
    is_majority_gone: bool,
    /// The members of the newest configuration, and all remaining nodes.
    members: BTreeSet<NodeName>,
    /// This node's knowledge, and that of the members that have answered.
    answered: Vec<Knowledge>,
    has_summaries: bool,
    objection: Option<Objection>,
}

impl Plan {
    /// Makes the plan from the view of this node, whose knowledge is `own`. The caller must have
    /// checked that the `summaries` belong to this node's cluster. `history` shows the membership
    /// changes that nodes with older logs have missed.
    pub fn new(
        own: &Knowledge,
        history: Option<&History>,
        survey: &Survey,
        summaries: &[LogSummary],
    ) -> Self {
        Self::of(
            &QuorumRecoveryEvidence::new(own, history, survey, summaries),
            !summaries.is_empty(),
        )
    }

    fn of(evidence: &QuorumRecoveryEvidence<'_>, has_summaries: bool) -> Self {
        let QuorumRecoveryEvidence { own, survey, newest, .. } = *evidence;
        let (survivor, last) = evidence.survivor();
        let (_, gone) = evidence.voters_left_and_gone();
        let members = newest.names().map(|(_, name)| name).chain(evidence.running.values());
        let members = members.chain(evidence.summarized.keys().copied());
        Self {
            survivor: survivor.clone(),
            last,
            is_majority_gone: gone.len() >= newest.majority(),
            gone,
            members: members.cloned().collect(),
            answered: survey.knowledge().chain([own]).cloned().collect(),
            has_summaries,
            objection: evidence.objection(),
        }
    }

    /// Returns the first reason not to apply the plan on this node, if there is one.
    pub fn objection(&self) -> Option<&Objection> {
        self.objection.as_ref()
    }

    /// Lists the members that a recovery on `survivor` would exclude, as text for a message.
    pub fn left_behind(&self, survivor: &NodeName) -> String {
        listed(self.members.iter().filter(|name| *name != survivor))
    }

    /// Describes which members have causal writes that `survivor` lacks, as text for a message.
    pub fn causal_losses(&self, survivor: &NodeName) -> String {
        let is_newest_known = self.answered.iter().any(|known| known.last >= self.last);
        if is_newest_known && self.answered.iter().all(|known| known.lacks_causal_mode) {
            return "none; no prefix is in causal mode".to_owned();
        }
        let kept = self.answered.iter().find(|known| known.name == *survivor);
        let compared = kept.into_iter().flat_map(|kept| {
            self.answered.iter().map(move |known| (&known.name, known.causal_writes_beyond(kept)))
        });
        let compared: BTreeMap<_, _> = compared.collect();
        let lost = compared.iter().filter(|(_, writes)| **writes > 0);
        let mut parts: Vec<_> = lost.map(|(name, writes)| format!("{writes} on {name}")).collect();
        let is_unknown = |name: &&NodeName| *name != survivor && !compared.contains_key(name);
        let unknown = listed(self.members.iter().filter(is_unknown));
        if !unknown.is_empty() {
            parts.push(format!("unknown on {unknown} (not compared)"));
        }
        if parts.is_empty() { "none".to_owned() } else { parts.join("; ") }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.survivor;
        let EntryId { term: Term(term), index: Index(index) } = self.last;
        if let Some(Objection::Led { .. } | Objection::MajorityLeft { newer: None, .. }) =
            self.objection
        {
            writeln!(f, "waiting is better: a majority is left, so the plan below needs --force")?;
        }
        writeln!(f, "survivor: {name}, with the log up to entry {index} of term {term}")?;
        if self.is_majority_gone {
            let gone = listed(&self.gone);
            writeln!(f, "may be lost: later writes in raft mode, which only {gone} had")?;
        } else {
            writeln!(
                f,
                "may be lost: no confirmed write in raft mode, unless the voters had changed"
            )?;
        }
        writeln!(f, "also lost: history; causal writes that {name} has not got; broadcast keys")?;
        writeln!(f, "causal writes lost: {}", self.causal_losses(name))?;
        writeln!(f, "left behind: {}", self.left_behind(name))?;
        match &self.objection {
            None if !self.has_summaries => write!(
                f,
                "next: run distdbd recover --plan on each other remaining node, then once more with \
                 all the log summaries. Only if no other node is left, run distdbd recover --apply \
                 here"
            ),
            None | Some(Objection::OtherSurvivor { is_running: false, .. }) => {
                write!(f, "next: run distdbd recover --apply on the machine of {name}")
            }
            Some(objection) => write!(f, "next: {objection}"),
        }
    }
}

/// Everything that is known about the remaining nodes, from which a [`Plan`] is made.
struct QuorumRecoveryEvidence<'a> {
    own: &'a Knowledge,
    history: Option<&'a History>,
    survey: &'a Survey,
    newest: &'a Knowledge,
    running: BTreeMap<NodeId, NodeName>,
    /// Each node's last log entry according to the operator's log summaries, plus this node's own.
    summarized: BTreeMap<&'a NodeName, EntryId>,
}

impl<'a> QuorumRecoveryEvidence<'a> {
    fn new(
        own: &'a Knowledge,
        history: Option<&'a History>,
        survey: &'a Survey,
        summaries: &'a [LogSummary],
    ) -> Self {
        let mut summarized: BTreeMap<_, EntryId> = BTreeMap::new();
        for LogSummary { name, last, .. } in summaries {
            let known = summarized.entry(name).or_default();
            *known = (*known).max(*last);
        }
        summarized.insert(&own.name, own.last);
        Self {
            own,
            history,
            survey,
            newest: survey.newest(own),
            running: survey.running(own),
            summarized,
        }
    }

    /// Returns the node with the newest log, and that log's last entry. A running member wins only
    /// with a strictly newer log, because it makes no plan of its own.
    fn survivor(&self) -> (&'a NodeName, EntryId) {
        let summarized = self.summarized.iter().map(|(name, last)| (*last, true, Reverse(*name)));
        let answered =
            self.survey.knowledge().map(|known| (known.last, false, Reverse(&known.name)));
        let (last, _, Reverse(name)) =
            summarized.chain(answered).max().expect("there is this node");
        (name, last)
    }

    fn voters_left_and_gone(&self) -> (Vec<NodeName>, Vec<NodeName>) {
        let mut left = Vec::new();
        let mut gone = Vec::new();
        for (id, name) in &self.newest.voters {
            // A voter with this node's name but another id has replaced this node, so this node's
            // summary does not count for it.
            let is_given = *name != self.own.name && self.id_of_summarized(name) == Some(*id);
            let is_left = *id == self.own.node || is_given || self.running.contains_key(id);
            if is_left { &mut left } else { &mut gone }.push(name.clone());
        }
        (left, gone)
    }

    /// Returns the id of the member that the log summary of `name` describes. Another member may
    /// have taken over the name since that log ended.
    fn id_of_summarized(&self, name: &NodeName) -> Option<NodeId> {
        let last = *self.summarized.get(name)?;
        let then = self.history.and_then(|history| history.at(last)?.named(name));
        then.or_else(|| self.newest.names().find(|(_, known)| *known == name).map(|(id, _)| id))
    }

    /// Returns the log position and the members that each remaining node would use in an election,
    /// according to the best evidence about that node.
    fn electors(&self, history: &History) -> BTreeMap<NodeId, NodeElectionKnowledge> {
        let running =
            self.running.keys().map(|id| (*id, NodeElectionKnowledge::knowing(self.newest)));
        let mut all: BTreeMap<_, _> = running.collect();
        let unacquainted = self.survey.responding(Response::Unacquainted);
        all.extend(unacquainted.map(|member| (member.id, NodeElectionKnowledge::default())));
        for (name, last) in self.summarized.iter().filter(|(name, _)| ***name != self.own.name) {
            let elector = match history.at(*last) {
                Some(configuration) => NodeElectionKnowledge::with_log(*last, configuration),
                None if *last == self.newest.last => NodeElectionKnowledge::knowing(self.newest),
                None => NodeElectionKnowledge::default(),
            };
            all.extend(self.id_of_summarized(name).map(|id| (id, elector)));
        }
        let answered = self.survey.knowledge().chain([self.own]);
        all.extend(answered.map(|known| (known.node, NodeElectionKnowledge::knowing(known))));
        all
    }

    /// Returns an objection if the remaining majority makes a recovery unnecessary, or may do so
    /// (rule 1 of the module).
    fn objection_of_majority(&self) -> Option<Objection> {
        let (survivor, last) = self.survivor();
        let (left, _) = self.voters_left_and_gone();
        if left.len() < self.newest.majority() {
            return None;
        }
        let mut leaders = self.survey.knowledge().filter_map(|known| known.leader.clone());
        if let Some(leader) = leaders.find(|leader| *leader != self.own.name) {
            return Some(Objection::Led { left, leader });
        }
        if last > self.newest.last {
            return Some(Objection::MajorityLeft { left, newer: Some(survivor.clone()) });
        }
        match self.history.map_or(ElectionForecast::Elects, |history| {
            ElectionForecast::of(&self.electors(history))
        }) {
            ElectionForecast::Elects => Some(Objection::MajorityLeft { left, newer: None }),
            ElectionForecast::Depends(ids) => {
                let behind = self.newest.names().filter(|(id, _)| ids.contains(id));
                let behind: BTreeSet<_> = behind.map(|(_, name)| name.clone()).collect();
                let behind = Vec::from_iter(behind);
                let survivor = survivor.clone();
                // Object only if a current member is behind, because removed members must not be
                // introduced again.
                (!behind.is_empty()).then_some(Objection::Outdated { left, behind, survivor })
            }
            ElectionForecast::Deadlocked => None,
        }
    }

    fn objection(&self) -> Option<Objection> {
        let (survivor, _) = self.survivor();
        let removers = self.survey.responding(Response::Removed).map(|member| member.name.clone());
        let removers = Vec::from_iter(removers);
        let strangers = self.without_summary(self.survey.strangers());
        let unresponsive = self.without_summary(self.survey.responding(Response::Unresponsive));
        let split = self.survey.responding(Response::Recovered).chain(self.survey.left_behind());
        let split = Vec::from_iter(split.map(|member| member.name.clone()));
        let unsettled = self.unsettled();
        if !removers.is_empty() {
            Some(Objection::Removed(removers))
        } else if let Some(objection) = self.objection_of_majority() {
            Some(objection)
        } else if !split.is_empty() {
            Some(Objection::Split(split))
        } else if !strangers.is_empty() {
            Some(Objection::Strangers(strangers))
        } else if !unsettled.is_empty() {
            Some(Objection::Running(unsettled))
        } else if *survivor != self.own.name {
            let is_running = self.survey.knowledge().any(|known| known.name == *survivor);
            Some(Objection::OtherSurvivor { name: survivor.clone(), is_running })
        } else if !unresponsive.is_empty() {
            Some(Objection::Unresponsive(unresponsive))
        } else {
            self.survey.listen_error().map(|error| Objection::NotListening(error.to_owned()))
        }
    }

    /// Returns the names of the `members` for which the operator has passed no log summary.
    fn without_summary<'b>(&self, members: impl Iterator<Item = &'b Member>) -> Vec<NodeName> {
        let names = members.map(|member| &member.name);
        names.filter(|name| !self.summarized.contains_key(name)).cloned().collect()
    }

    /// Returns the running members whose logs are unknown or may still grow, and for which the
    /// operator has passed no log summary.
    fn unsettled(&self) -> Vec<NodeName> {
        let is_settled = |id: NodeId| {
            let has_answered = |known: &Knowledge| known.node == id;
            !self.newest.voters.contains_key(&id) && self.survey.knowledge().any(has_answered)
        };
        let open = self.running.iter().filter(|(id, _)| !is_settled(**id)).map(|(_, name)| name);
        open.filter(|name| !self.summarized.contains_key(name)).cloned().collect()
    }
}
