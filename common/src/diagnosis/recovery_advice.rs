//! The advice of `explain` while members are missing. It is based on what the running members know,
//! because this node may have missed joins and changes of the voters.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::identity::{NodeId, NodeName};
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::ops::status::{PeerState, PeerStatus, Status};

use crate::cluster::members::Member;
use crate::cluster::recovery::election_forecast::{ElectionForecast, NodeElectionKnowledge};
use crate::cluster::survey::{Knowledge, Response, Survey, listed};
use crate::node::HostFacts;

/// A member that was last heard within this time may just be restarting, so `explain` advises
/// waiting rather than a recovery.
const RECENT_CONTACT_MS: u64 = 10 * 60 * 1_000;

/// The information that the daemon collects to answer an `explain` request, which diagnoses the
/// cluster. `survey` holds what the other members said when this node queried them.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Findings {
    pub survey: Survey,
    /// This daemon's command line without `--join`, so that `explain` can suggest how to restart
    /// it.
    pub command: Option<String>,
    /// Whether the daemon has only just started. Members that joined while it was down may not have
    /// connected yet, so `explain` advises trying again before it suggests a recovery.
    pub has_just_started: bool,
    /// Whether this node stopped querying the other members before all could answer, because the
    /// client's `explain` request reached its timeout.
    pub is_cut_short: bool,
    pub host: HostFacts,
}

impl Findings {
    /// Creates findings that contain only `survey`.
    pub fn of(survey: Survey) -> Self {
        let host = HostFacts::default();
        Self { survey, command: None, has_just_started: false, is_cut_short: false, host }
    }
}

/// Derives the advice that `explain` gives while members are missing. It uses what this node knows
/// about the cluster, and what the other members answered when it queried them.
pub(super) struct RecoveryAdvice<'a> {
    own: Knowledge,
    findings: &'a Findings,
    running: BTreeMap<NodeId, NodeName>,
}

impl<'a> RecoveryAdvice<'a> {
    pub(super) fn new(own: Knowledge, findings: &'a Findings) -> Self {
        Self { running: findings.survey.running(&own), own, findings }
    }

    pub(super) fn host(&self) -> &HostFacts {
        &self.findings.host
    }

    /// Returns a warning for each member that can't catch up, because it receives data more slowly
    /// than the cluster writes. The leader measures both rates.
    pub(super) fn outpaced_members(&self) -> impl Iterator<Item = Fact> {
        let all = self.findings.survey.knowledge().chain([&self.own]);
        all.flat_map(|known| &known.outpaced).map(|(name, (received, written))| {
            let [received, written] = [received, written].map(|bytes| *bytes as f64 / 1e6);
            let is = format!(
                "{name} receives {received:.2} MB/s, but the cluster writes {written:.2} MB/s, so it \
                 can't catch up; write less, or give it a faster link or disk"
            );
            Fact { what: "outpaced".to_owned(), is, ok: false }
        })
    }

    fn newest(&self) -> &Knowledge {
        self.findings.survey.newest(&self.own)
    }

    fn is_linked(&self, node: NodeId) -> bool {
        node == self.own.node || self.own.connected.contains(&node)
    }

    /// Returns the line of `explain` that says whether this node is connected to a majority of the
    /// voters. The voters are taken from the newest log among this node and the members that
    /// answered its queries.
    pub(super) fn quorum(&self) -> Fact {
        let newest = self.newest();
        let missing = newest.voters.iter().filter(|(id, _)| !self.is_linked(**id));
        let missing: Vec<_> = missing.map(|(_, name)| name).collect();
        let all = newest.voters.len();
        let needed = newest.majority();
        let reachable = all - missing.len();
        let mut is = format!("{needed} of {all} voters needed, {reachable} reachable");
        if !missing.is_empty() {
            is = format!("{is}; unreachable: {}", listed(missing));
        }
        let is_alone = self.own.leader.is_none() && self.findings.survey.knowledge().count() == 0;
        if newest.voters != self.own.voters {
            is = format!("{is}; according to the newer log of {}", newest.name);
        } else if is_alone && reachable < needed {
            is = format!("{is}; according to this node's log, which may be outdated");
        }
        Fact { what: "quorum".to_owned(), is, ok: reachable >= needed }
    }

    /// Returns the advice that `explain` prints. That is `usual`, unless members refuse each
    /// other's connections: then it is replaced or extended by advice on that problem. Members
    /// refuse each other if `distdbd recover` has split the cluster, or if one has missed that the
    /// other joined.
    pub(super) fn with_refusal_advice(
        &self,
        usual: Option<String>,
        has_leader: bool,
    ) -> Option<String> {
        const UNDO: &str = "see \"A recovery was a mistake\" in distdbctl help recover";
        let survey = &self.findings.survey;
        let survivors = listed(survey.responding(Response::Recovered).map(|member| &member.name));
        if !survivors.is_empty() {
            return Some(format!(
                "a recovery has split the cluster: {survivors} continued without this node, and \
                 the data has diverged. Keep only one side. To undo the recovery, {UNDO}"
            ));
        }
        let next = self.introduction_advice(has_leader).or(usual);
        let left_behind = listed(survey.left_behind().map(|member| &member.name));
        if left_behind.is_empty() {
            return next;
        }
        Some(format!(
            "{}a recovery has split the cluster, and members from before it still try to connect \
             to this node: {left_behind}. Stop them, or to undo the recovery, {UNDO}",
            next.map_or(String::new(), |next| format!("{next}. Also, "))
        ))
    }

    /// Returns advice for two running members that can't connect, because one has missed that the
    /// other joined. One of the two is this node. The advice gives the `--join` command that fixes
    /// it.
    ///
    /// If this node `has_leader`, its member list is current, so it ignores unknown nodes that
    /// claim to be members.
    fn introduction_advice(&self, has_leader: bool) -> Option<String> {
        let Findings { survey, command, .. } = self.findings;
        let own = self.own.members.iter().find(|member| member.id == self.own.node)?;
        let is_apart =
            |member: &&Member| !self.is_linked(member.id) && is_shell_safe(&member.address);
        // Look for a node that claims to be a member, but is not in this node's member list.
        // `strangers()` may be outdated, so check it against the current list.
        let is_unknown =
            |member: &&Member| self.own.members.iter().all(|known| known.id != member.id);
        let stranger = survey.strangers().filter(is_unknown).find(is_apart);
        if let Some(stranger) = stranger.filter(|_| !has_leader) {
            let name = &stranger.name;
            let key = stranger.keys.current;
            let command = command.clone().unwrap_or_else(|| command_of(own));
            return Some(format!(
                "{name} is trying to connect, and claims that it joined while this node was \
                 offline. If distdbctl members -o json on another member shows its key, {key}, \
                 stop this node and run: {command} --join {}",
                join_argument(stranger)
            ));
        }
        let unaware = survey.responding(Response::Unacquainted).find(is_apart)?;
        let name = &unaware.name;
        Some(format!(
            "{name} is running, but does not know that this node has joined. Unless this node has \
             been removed since, stop {name}, and run this there with its other usual flags: {} \
             --join {}",
            command_of(unaware),
            join_argument(own)
        ))
    }

    /// Returns advice about the members that are not connected, or `None` if all are connected.
    pub(super) fn reconnect(&self) -> Option<String> {
        let members = self.own.members.iter().map(|member| (member.id, &member.name));
        let voters = self.newest().voters.iter().map(|(id, name)| (*id, name));
        let unlinked: BTreeMap<_, _> =
            members.chain(voters).filter(|(id, _)| !self.is_linked(*id)).collect();
        let unresponsive = self.findings.survey.responding(Response::Unresponsive);
        let unresponsive: BTreeSet<_> = unresponsive.map(|member| member.id).collect();
        let (slow, unlinked): (BTreeMap<_, _>, BTreeMap<_, _>) =
            unlinked.into_iter().partition(|(id, _)| unresponsive.contains(id));
        let slow = (!slow.is_empty()).then(|| {
            let names = listed(slow.into_values());
            format!(
                "accepting connections, but not answering: {names}; check the disk and the load"
            )
        });
        let names = |runs: bool| {
            let those = unlinked.iter().filter(|(id, _)| self.running.contains_key(id) == runs);
            let those: Vec<_> = those.map(|(_, name)| *name).collect();
            let pronoun = if those.len() == 1 { "it" } else { "them" };
            (!those.is_empty()).then(|| (listed(those), pronoun))
        };
        let start = names(false).map(|(down, pronoun)| {
            format!("start {down}, or check the network connection to {pronoun}")
        });
        let check = names(true).map(|(apart, pronoun)| {
            format!(
                "running, but not connected: {apart}; run distdbctl explain there, or check the \
                 network connection to {pronoun}"
            )
        });
        [slow, check, start].into_iter().flatten().reduce(|all, next| format!("{all}; {next}"))
    }

    /// Returns advice for a node that is not connected to a majority of the voters.
    pub(super) fn without_quorum(&self, status: &Status) -> Option<String> {
        let newest = self.newest();
        let runs = |id: &&NodeId| **id == self.own.node || self.running.contains_key(id);
        let leaders = self.findings.survey.knowledge().filter_map(|known| known.leader.as_ref());
        let is_recent = |peer: &PeerStatus| {
            peer.state == PeerState::Down
                && peer.last_contact_ms.is_some_and(|ms| ms < RECENT_CONTACT_MS)
        };
        let outlook = if let Some(leader) = { leaders }.find(|name| **name != self.own.name) {
            format!("the others have a leader, {leader}")
        } else if newest.voters.keys().filter(runs).count() >= newest.majority() {
            "a majority of the voters is running".to_owned()
        } else if let Some(seed) = &self.host().unknown_member {
            format!(
                "the cluster seems to continue at {seed}, with members that this node does not \
                 know. If distdbctl members there does not list this node, move its data \
                 directory aside, and restart it"
            )
        } else if status.peers.iter().any(is_recent) {
            "contact was lost only minutes ago, so waiting is better than distdbd recover"
                .to_owned()
        } else if self.findings.is_cut_short {
            "not all members could be queried in time, so use a longer --timeout".to_owned()
        } else if self.findings.has_just_started {
            "this node has just started, so try again in a few seconds".to_owned()
        } else {
            "only if the majority is gone for good, stop this node and run distdbd recover --plan"
                .to_owned()
        };
        self.reconnect().map(|reconnect| format!("{reconnect}; {outlook}"))
    }

    /// Returns advice for a node that is connected to a majority of the voters, but has no leader.
    pub(super) fn without_leader(&self) -> String {
        let mut leaders =
            self.findings.survey.knowledge().filter_map(|known| known.leader.as_ref());
        let is_apart = |leader: &&NodeName| {
            self.running.iter().any(|(id, name)| name == *leader && !self.is_linked(*id))
        };
        match leaders.find(is_apart) {
            Some(leader) => {
                format!("the others have a leader, {leader}; check the network connection to it")
            }
            None if self.is_deadlocked() => format!(
                "{}no voter can win an election, because they have missed a change of the voters. \
                 Only if the other members are gone for good, stop this node and run distdbd \
                 recover --plan",
                self.reconnect().map_or(String::new(), |reconnect| format!("{reconnect}; "))
            ),
            None => "an election is in progress; run distdbctl wait leader".to_owned(),
        }
    }

    /// Returns whether it is certain that the running members can't elect a leader. This needs
    /// every running member's answer to this node's diagnostic query; if one is missing, returns
    /// false.
    fn is_deadlocked(&self) -> bool {
        let answered = || self.findings.survey.knowledge().chain([&self.own]);
        let all: BTreeMap<_, _> =
            answered().map(|known| (known.node, NodeElectionKnowledge::knowing(known))).collect();
        answered().all(|known| known.leader.is_none())
            && self.running.keys().all(|id| all.contains_key(id))
            && ElectionForecast::of(&all) == ElectionForecast::Deadlocked
    }
}

/// Returns whether `address` is safe in a shell command that an operator will paste.
/// Unauthenticated nodes report their own addresses, so an address may be malicious.
fn is_shell_safe(address: &str) -> bool {
    address.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-_[]%".contains(&byte))
}

fn command_of(member: &Member) -> String {
    format!("distdbd --node {} --listen {}", member.name, quoted(member.address.clone()))
}

fn join_argument(member: &Member) -> String {
    quoted(format!("{}.{}@{}", member.id, member.keys.current, member.address))
}

/// Quotes `word` if it contains an IPv6 address, whose brackets a shell would treat as a pattern.
fn quoted(word: String) -> String {
    if word.contains('[') { format!("'{word}'") } else { word }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_a_shell_would_interpret_is_not_plain() {
        for plain in ["10.0.0.1:7101", "[fe80::1%eth0]:7101", "db-1.example:1"] {
            assert!(is_shell_safe(plain), "{plain}");
        }
        for other in ["$(id):1", "a;b:1", "a'b:1", "a,b:1", "a\u{1b}:1"] {
            assert!(!is_shell_safe(other), "{other}");
        }
    }
}
