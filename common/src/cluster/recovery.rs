//! Decides whether a cluster should continue from one node, and from which.
//!
//! The inputs are the node's own [`Knowledge`], a [`Survey`] of the members that run, and the
//! [`LogSummary`] of each stopped one, which the operator passes on.
//!
//! 1. If a majority of the newest configuration is left, it can elect a leader without a loss.
//! 2. A member that runs must give a log summary. A voter's counts only if the operator passes it:
//!    its log may grow until it is stopped.
//! 3. The survivor is the node whose log would win an election (Raft §5.4.1), voter or not. Among
//!    equal summaries the first name wins, so that all machines come to the same plan.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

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

/// Why this node should not become the only member. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Objection {
    /// These voters are a majority, and one of them leads.
    #[error(
        "waiting is better: a majority is left ({}), and {leader} leads it. Start this node as \
         usual",
        listed(.left)
    )]
    Led { left: Vec<NodeName>, leader: NodeName },
    /// These voters are a majority. A stopped node with a `newer` log may know other voters.
    #[error(
        "waiting is better: a majority is left ({}). Start these nodes, or fix the network between \
         them, and nothing is lost{}",
        listed(.left),
        .newer.as_ref().map_or(String::new(), |newer| format!(
            ". If they elect no leader, run this on {newer}: its log is newer, and may have other \
             voters"
        ))
    )]
    MajorityLeft { left: Vec<NodeName>, newer: Option<NodeName> },
    /// These members have removed this node.
    #[error(
        "this node was removed from the cluster, according to {}. Run distdbctl explain there",
        listed(.0)
    )]
    Removed(Vec<NodeName>),
    /// These nodes say that they are members.
    #[error(
        "dialled by members that this node has not heard of: {}. The cluster may still work: start \
         this node, and run distdbctl explain. If it doesn't, stop these daemons, and add the log \
         summaries that --plan prints there",
        listed(.0)
    )]
    Strangers(Vec<NodeName>),
    /// These members run, and have given no log summary that counts.
    #[error(
        "still running, and perhaps with later writes: {}. Stop these daemons, and add the log \
         summaries that --plan prints there",
        listed(.0)
    )]
    Running(Vec<NodeName>),
    /// This member has a newer log.
    #[error(
        "the survivor is {0}; stop its daemon, and run this there. --force would lose what only it \
         has"
    )]
    OtherSurvivor(NodeName),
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
    /// For the members that could be compared with the survivor: the causal writes that it lacks.
    causal_losses: BTreeMap<NodeName, u64>,
    objection: Option<Objection>,
}

impl Plan {
    /// The plan as the node that knows `own` sees it. The caller has checked that the summaries are
    /// of its cluster.
    pub fn new(own: &Knowledge, survey: &Survey, summaries: &[LogSummary]) -> Self {
        let evidence = Evidence::new(own, survey, summaries);
        let (survivor, last) = evidence.survivor();
        let newest = evidence.newest;
        let (_, gone) = evidence.voters_left_and_gone();
        let members = newest.names().map(|(_, name)| name).chain(evidence.running.values());
        let members = members.chain(evidence.given.keys().copied());
        let answered = || survey.knowledge().chain([own]);
        let compared = answered().find(|it| it.name == *survivor).into_iter().flat_map(|kept| {
            answered().map(move |it| (it.name.clone(), it.causal_writes_beyond(kept)))
        });
        Self {
            survivor: survivor.clone(),
            last,
            is_majority_gone: gone.len() >= newest.majority(),
            gone,
            members: members.cloned().collect(),
            causal_losses: compared.collect(),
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

    /// Where causal writes are that the survivor lacks.
    fn causal_losses(&self) -> String {
        let lost = self.causal_losses.iter().filter(|(_, writes)| **writes > 0);
        let mut parts: Vec<_> = lost.map(|(name, writes)| format!("{writes} on {name}")).collect();
        let is_unknown =
            |name: &&NodeName| **name != self.survivor && !self.causal_losses.contains_key(*name);
        let unknown = listed(self.members.iter().filter(is_unknown));
        if !unknown.is_empty() {
            parts.push(format!("unknown on {unknown} (not compared)"));
        }
        if parts.is_empty() { "none".to_owned() } else { parts.join("; ") }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, EntryId { term: Term(term), index: Index(index) }) = (&self.survivor, self.last);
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
        writeln!(f, "causal writes lost: {}", self.causal_losses())?;
        writeln!(f, "left behind: {}", self.left_behind(name))?;
        match &self.objection {
            None | Some(Objection::OtherSurvivor(_)) => {
                write!(f, "next: run distdbd recover --apply on the machine of {name}")
            }
            Some(objection) => write!(f, "next: {objection}"),
        }
    }
}

/// All that is known of the nodes that are left.
struct Evidence<'a> {
    own: &'a Knowledge,
    survey: &'a Survey,
    newest: &'a Knowledge,
    running: BTreeMap<NodeId, NodeName>,
    /// The last entries by the operator's summaries, and this node's.
    given: BTreeMap<&'a NodeName, EntryId>,
}

impl<'a> Evidence<'a> {
    fn new(own: &'a Knowledge, survey: &'a Survey, summaries: &'a [LogSummary]) -> Self {
        let mut given: BTreeMap<_, EntryId> = BTreeMap::new();
        for LogSummary { name, last, .. } in summaries {
            let known = given.entry(name).or_default();
            *known = (*known).max(*last);
        }
        given.insert(&own.name, own.last);
        Self { own, survey, newest: survey.newest(own), running: survey.running(own), given }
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
        let (mut left, mut gone) = (Vec::new(), Vec::new());
        for (id, name) in &self.newest.voters {
            // A voter with this node's name and another id has replaced it.
            let is_given = *name != self.own.name && self.given.contains_key(name);
            let is_left = *id == self.own.node || is_given || self.running.contains_key(id);
            if is_left { &mut left } else { &mut gone }.push(name.clone());
        }
        (left, gone)
    }

    fn objection(&self) -> Option<Objection> {
        let ((survivor, last), (left, _)) = (self.survivor(), self.voters_left_and_gone());
        let removers = self.survey.responding(Response::Removed).map(|member| member.name.clone());
        let strangers = self.survey.strangers().map(|stranger| &stranger.name);
        let strangers = strangers.filter(|name| !self.given.contains_key(name)).cloned();
        let (removers, strangers) = (Vec::from_iter(removers), Vec::from_iter(strangers));
        let unsettled = self.unsettled();
        if !removers.is_empty() {
            Some(Objection::Removed(removers))
        } else if left.len() >= self.newest.majority() {
            let newer = (last > self.newest.last).then(|| survivor.clone());
            let leaders = self.survey.knowledge().filter_map(|it| it.leader.clone());
            Some(match { leaders }.find(|leader| *leader != self.own.name) {
                Some(leader) => Objection::Led { left, leader },
                None => Objection::MajorityLeft { left, newer },
            })
        } else if !strangers.is_empty() {
            Some(Objection::Strangers(strangers))
        } else if !unsettled.is_empty() {
            Some(Objection::Running(unsettled))
        } else {
            (*survivor != self.own.name).then(|| Objection::OtherSurvivor(survivor.clone()))
        }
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
