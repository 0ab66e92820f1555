//! Decides whether a cluster should continue from one node, and from which.
//!
//! The inputs are the node's own [`Knowledge`], a [`Survey`] of the running members, and the
//! [`LogSummary`] of each stopped one, which the operator passes on.
//!
//! 1. If a majority of the newest configuration is left, and can elect a leader, nothing needs to
//!    be lost. A summary names no voters, so only the node with the newest log can tell.
//! 2. A running member must provide a log summary. A voter's summary counts only if the operator
//!    passes it, because its log may grow until it is stopped. A member that accepts connections
//!    may be running, however slow it is.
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

use crate::cluster::members::Member;
#[doc(hidden)]
pub use crate::cluster::recovery::election_forecast::History;
use crate::cluster::recovery::election_forecast::{ElectionForecast, NodeElectionKnowledge};
use crate::cluster::survey::{Knowledge, Response, Survey, listed};
use crate::identity::{ClusterId, NodeId, NodeName};
use crate::term::{EntryId, Index, Term};

/// How far a node's log goes: `NAME:TERM:INDEX:CLUSTER`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSummary {
    pub name: NodeName,
    pub last: EntryId,
    pub cluster: ClusterId,
}

/// A text that is no log summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected the log summary that distdbd recover --plan prints: NAME:TERM:INDEX:CLUSTER")]
pub struct LogSummaryError;

impl FromStr for LogSummary {
    type Err = LogSummaryError;

    fn from_str(text: &str) -> Result<Self, LogSummaryError> {
        let summary = || {
            let [name, term, index, cluster] =
                crate::text::unquoted(text).split(':').collect::<Vec<_>>().try_into().ok()?;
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

/// Why this node should not become the only member. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Objection {
    /// The voters in `left` are a majority, and one of them leads.
    #[error(
        "waiting is better: a majority is left ({}), and {leader} is the leader. Start this node \
         as usual",
        listed(.left)
    )]
    Led { left: Vec<NodeName>, leader: NodeName },
    /// The voters in `left` are a majority, unless a stopped node with a `newer` log knows other
    /// voters.
    #[error("{}", about_majority(&listed(.left), .newer.as_ref()))]
    MajorityLeft { left: Vec<NodeName>, newer: Option<NodeName> },
    /// These members have removed this node.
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
    /// These nodes say that they are members.
    #[error(
        "members that this node does not know are trying to connect: {}. The cluster may still \
         work: start this node, and run distdbctl explain. If it doesn't, stop these daemons, and \
         add the log summaries that --plan prints there",
        listed(.0)
    )]
    Strangers(Vec<NodeName>),
    /// These members run, and have given no log summary that counts.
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
    /// This member has a newer log.
    #[error(
        "the survivor is {name}; {}run this there. --force would lose the writes that only it has",
        if *.is_running { "stop its daemon, and " } else { "" }
    )]
    OtherSurvivor { name: NodeName, is_running: bool },
    /// The node's address is taken, with this error.
    #[error(
        "{0}, so members that this node does not know would go unnoticed. Stop the program that \
         uses the port, or pass the node's usual --listen. Only if no member has joined without \
         this node, use --apply --force"
    )]
    NotListening(String),
    /// These voters are a majority, but depend on nodes that are `behind`.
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
    /// Whether the cluster can continue without a recovery, by the voters that this node knows.
    pub fn is_majority_left(&self) -> bool {
        matches!(self, Self::Led { .. } | Self::MajorityLeft { .. })
    }
}

/// What a recovery would do.
#[derive(Debug, Clone)]
pub struct Plan {
    survivor: NodeName,
    last: EntryId,
    /// The voters of the newest configuration that are not left, and whether they are its majority.
    gone: Vec<NodeName>,
    is_majority_gone: bool,
    /// The members of the newest configuration, and all nodes that are left.
    members: BTreeSet<NodeName>,
    /// This node's knowledge, and that of the members that have answered.
    answered: Vec<Knowledge>,
    has_summaries: bool,
    objection: Option<Objection>,
}

impl Plan {
    /// The plan as the node that knows `own` sees it. The caller has checked that the summaries are
    /// of its cluster. It assumes that any majority can elect a leader.
    pub fn new(own: &Knowledge, survey: &Survey, summaries: &[LogSummary]) -> Self {
        Self::of(&QuorumRecoveryEvidence::new(own, None, survey, summaries), !summaries.is_empty())
    }

    /// Like [`Self::new`], but considers what the nodes with older logs have missed.
    #[doc(hidden)]
    pub fn with_history(
        own: &Knowledge,
        history: &History,
        survey: &Survey,
        summaries: &[LogSummary],
    ) -> Self {
        Self::of(
            &QuorumRecoveryEvidence::new(own, Some(history), survey, summaries),
            !summaries.is_empty(),
        )
    }

    fn of(evidence: &QuorumRecoveryEvidence<'_>, has_summaries: bool) -> Self {
        let QuorumRecoveryEvidence { own, survey, newest, .. } = *evidence;
        let (survivor, last) = evidence.survivor();
        let (_, gone) = evidence.voters_left_and_gone();
        let members = newest.names().map(|(_, name)| name).chain(evidence.running.values());
        let members = members.chain(evidence.given.keys().copied());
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

    /// The first reason not to apply it on this node.
    pub fn objection(&self) -> Option<&Objection> {
        self.objection.as_ref()
    }

    /// The members that a recovery on `survivor` shuts out, for a message.
    pub fn left_behind(&self, survivor: &NodeName) -> String {
        listed(self.members.iter().filter(|name| *name != survivor))
    }

    /// Where causal writes are that `survivor` lacks, for a message.
    pub fn causal_losses(&self, survivor: &NodeName) -> String {
        let is_newest_known = self.answered.iter().any(|it| it.last >= self.last);
        if is_newest_known && self.answered.iter().all(|it| it.lacks_causal_mode) {
            return "none; no prefix is in causal mode".to_owned();
        }
        let kept = self.answered.iter().find(|it| it.name == *survivor);
        let compared = kept.into_iter().flat_map(|kept| {
            self.answered.iter().map(move |it| (&it.name, it.causal_writes_beyond(kept)))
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

/// All that is known of the nodes that are left.
struct QuorumRecoveryEvidence<'a> {
    own: &'a Knowledge,
    history: Option<&'a History>,
    survey: &'a Survey,
    newest: &'a Knowledge,
    running: BTreeMap<NodeId, NodeName>,
    /// The last entries by the operator's summaries, and this node's.
    given: BTreeMap<&'a NodeName, EntryId>,
}

impl<'a> QuorumRecoveryEvidence<'a> {
    fn new(
        own: &'a Knowledge,
        history: Option<&'a History>,
        survey: &'a Survey,
        summaries: &'a [LogSummary],
    ) -> Self {
        let mut given: BTreeMap<_, EntryId> = BTreeMap::new();
        for LogSummary { name, last, .. } in summaries {
            let known = given.entry(name).or_default();
            *known = (*known).max(*last);
        }
        given.insert(&own.name, own.last);
        Self {
            own,
            history,
            survey,
            newest: survey.newest(own),
            running: survey.running(own),
            given,
        }
    }

    /// A member that runs wins only with a newer log: it makes no plan of its own.
    fn survivor(&self) -> (&'a NodeName, EntryId) {
        let given = self.given.iter().map(|(name, last)| (*last, true, Reverse(*name)));
        let counts = |it: &&Knowledge| !it.is_estimate || !self.given.contains_key(&it.name);
        let answered =
            self.survey.knowledge().filter(counts).map(|it| (it.last, false, Reverse(&it.name)));
        let (last, _, Reverse(name)) = given.chain(answered).max().expect("there is this node");
        (name, last)
    }

    fn voters_left_and_gone(&self) -> (Vec<NodeName>, Vec<NodeName>) {
        let mut left = Vec::new();
        let mut gone = Vec::new();
        for (id, name) in &self.newest.voters {
            // A voter with this node's name and another id has replaced it.
            let is_given = *name != self.own.name && self.id_of_given(name) == Some(*id);
            let is_left = *id == self.own.node || is_given || self.running.contains_key(id);
            if is_left { &mut left } else { &mut gone }.push(name.clone());
        }
        (left, gone)
    }

    /// The member that a summary is of. Another one may have taken its name since.
    fn id_of_given(&self, name: &NodeName) -> Option<NodeId> {
        let last = *self.given.get(name)?;
        let then = self.history.and_then(|history| history.at(last)?.named(name));
        then.or_else(|| self.newest.names().find(|(_, its)| *its == name).map(|(id, _)| id))
    }

    /// The nodes that are left, each by the best evidence that there is of it.
    fn electors(&self, history: &History) -> BTreeMap<NodeId, NodeElectionKnowledge> {
        let running =
            self.running.keys().map(|id| (*id, NodeElectionKnowledge::knowing(self.newest)));
        let mut all: BTreeMap<_, _> = running.collect();
        let unacquainted = self.survey.responding(Response::Unacquainted);
        all.extend(unacquainted.map(|member| (member.id, NodeElectionKnowledge::default())));
        for (name, last) in self.given.iter().filter(|(name, _)| ***name != self.own.name) {
            let elector = match history.at(*last) {
                Some(configuration) => NodeElectionKnowledge::with_log(*last, configuration),
                None if *last == self.newest.last => NodeElectionKnowledge::knowing(self.newest),
                None => NodeElectionKnowledge::default(),
            };
            all.extend(self.id_of_given(name).map(|id| (id, elector)));
        }
        let answered = self.survey.knowledge().chain([self.own]);
        all.extend(answered.map(|it| (it.node, NodeElectionKnowledge::knowing(it))));
        all
    }

    /// Rule 1.
    fn objection_of_majority(&self) -> Option<Objection> {
        let (survivor, last) = self.survivor();
        let (left, _) = self.voters_left_and_gone();
        if left.len() < self.newest.majority() {
            return None;
        }
        let mut leaders = self.survey.knowledge().filter_map(|it| it.leader.clone());
        if let Some(leader) = leaders.find(|leader| *leader != self.own.name) {
            return Some(Objection::Led { left, leader });
        }
        if last > self.newest.last {
            return Some(Objection::MajorityLeft { left, newer: Some(survivor.clone()) });
        }
        match self
            .history
            .map_or(ElectionForecast::Elects, |it| ElectionForecast::of(&self.electors(it)))
        {
            ElectionForecast::Elects => Some(Objection::MajorityLeft { left, newer: None }),
            ElectionForecast::Depends(ids) => {
                let behind = self.newest.names().filter(|(id, _)| ids.contains(id));
                let behind: BTreeSet<_> = behind.map(|(_, name)| name.clone()).collect();
                let behind = Vec::from_iter(behind);
                let survivor = survivor.clone();
                // Removed members must not be introduced.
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
            let is_running = self.survey.knowledge().any(|it| it.name == *survivor);
            Some(Objection::OtherSurvivor { name: survivor.clone(), is_running })
        } else if !unresponsive.is_empty() {
            Some(Objection::Unresponsive(unresponsive))
        } else {
            self.survey.listen_error().map(|error| Objection::NotListening(error.to_owned()))
        }
    }

    /// The names of those for which the operator has passed no log summary.
    fn without_summary<'b>(&self, members: impl Iterator<Item = &'b Member>) -> Vec<NodeName> {
        let names = members.map(|member| &member.name);
        names.filter(|name| !self.given.contains_key(name)).cloned().collect()
    }

    /// The running members whose logs are unknown, or may grow.
    fn unsettled(&self) -> Vec<NodeName> {
        let is_settled = |id: NodeId| {
            let is_exact = |it: &Knowledge| it.node == id && !it.is_estimate;
            !self.newest.voters.contains_key(&id) && self.survey.knowledge().any(is_exact)
        };
        let open = self.running.iter().filter(|(id, _)| !is_settled(**id)).map(|(_, name)| name);
        open.filter(|name| !self.given.contains_key(name)).cloned().collect()
    }
}
