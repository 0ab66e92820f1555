//! Formats the nodes' actions as a script's output. Only selected kinds of events and messages are
//! shown, so that heartbeats and other effects of timers stay out of the scripts.

use std::collections::BTreeMap;

use common::consensus::log::{Log, Payload};
use common::consensus::message::{Append, Appended};
use common::consensus::{self, Raft};
use common::modes::causal;
use common::modes::raft::message as raft_mode;
use common::modes::raft::message::{Answered, Ask};
use common::node::{Message, Node};
use common::observe::{Arrival, CausalEvent, Event};
use distdb_protocol::identity::NodeId;
use distdb_protocol::modes::Mode;
use distdb_protocol::term::{Ballot, EntryId, Index, Match};
use distdb_store::kv::batch;
use distdb_store::kv::command::{Command, Proposal};

use crate::describe::{self, Names};

#[derive(Debug, Default)]
pub(super) struct Transcript {
    pub(super) names: Names,
    /// Whether all commands show only outcomes.
    pub(super) is_brief: bool,
    /// The last entry from the forming of the cluster, which the script calls 1.0.
    origin: EntryId,
    /// Scripts of causal mode show nothing of Raft: its elections depend on timers.
    shows_raft: bool,
    /// The log of each node after its last step.
    logs: BTreeMap<NodeId, Vec<EntryId>>,
    /// The highest term and index that each node has acknowledged; to repeat it is a heartbeat.
    acknowledged: BTreeMap<NodeId, (u64, u64)>,
    lines: Vec<TranscriptLine>,
}

#[derive(Debug)]
struct TranscriptLine {
    node: NodeId,
    text: String,
    is_outcome: bool,
}

impl Transcript {
    /// The cluster is formed, and its log ends at `origin`.
    pub(super) fn begin(&mut self, origin: EntryId, mode: Mode) {
        self.origin = origin;
        self.shows_raft = mode == Mode::Raft;
        self.lines.clear();
    }

    /// The lines since the last call.
    pub(super) fn take(&mut self) -> String {
        if self.is_brief {
            self.keep_outcomes();
        }
        self.lines.drain(..).map(|line| line.text + "\n").collect()
    }

    pub(super) fn keep_outcomes(&mut self) {
        self.lines.retain(|line| line.is_outcome);
    }

    /// The lines of one node keep their order.
    pub(super) fn sort_by_node(&mut self) {
        self.lines.sort_by_key(|line| line.node);
    }

    pub(super) fn on_start(&mut self, id: NodeId, node: &Node) {
        let Some(raft) = node.raft() else { return };
        self.logs.insert(id, self.entries(raft.log()));
    }

    pub(super) fn on_step<'a>(
        &mut self,
        id: NodeId,
        node: &Node,
        events: impl Iterator<Item = &'a Event>,
    ) {
        let is_shown = |event: &&Event| self.shows_raft || matches!(event, Event::Causal(_));
        let events: Vec<_> = events.filter(is_shown).collect();
        for event in &events {
            self.say(id, ":", self.outcome(event), true);
        }
        if let Some(raft) = node.raft().filter(|_| self.shows_raft) {
            self.compare_log(id, raft.log());
        }
        for event in events {
            self.say(id, ":", self.detail(event), false);
        }
    }

    pub(super) fn on_message(&mut self, from: NodeId, to: NodeId, message: &Message) {
        let words = if let Message::Raft(message) = message
            && self.shows_raft
        {
            self.of_raft_mode(from, message)
        } else if let Message::Causal(causal::message::Message::Writes { writes, .. }) = message {
            Some(format!(
                "writes {}",
                join(writes.iter().map(|write| self.names.dot(write.dot)), " ")
            ))
        } else {
            None
        };
        self.say(from, &format!(" -> {}:", self.names.of(to)), words, false);
    }

    pub(super) fn on_answer(&mut self, id: NodeId, words: Option<String>) {
        self.say(id, " =", words, true);
    }

    fn say(&mut self, node: NodeId, sign: &str, words: Option<String>, is_outcome: bool) {
        let text = words.map(|words| format!("{}{sign} {words}", self.names.of(node)));
        self.lines.extend(text.map(|text| TranscriptLine { node, text, is_outcome }));
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are not shown")]
    fn outcome(&self, event: &Event) -> Option<String> {
        Some(match event {
            Event::BecomeLeader { term } => format!("leads term {}", self.term(*term)),
            Event::LoseQuorum { .. } => "has lost its majority, and steps down".to_owned(),
            Event::Follow { term, leader } => {
                format!("follows {} in term {}", self.names.of(*leader), self.term(*term))
            }
            Event::SendSnapshot { to } => format!("sends a snapshot to {}", self.names.of(*to)),
            Event::InstallSnapshot { last } => format!("installs snapshot {}", self.id(*last)),
            Event::Removed => "is removed".to_owned(),
            Event::Causal(CausalEvent::ApplyWrite { dot, key, deleted, way }) => {
                let verb = if *way == Arrival::Own { "writes" } else { "applies" };
                let what = if *deleted { "a deletion in " } else { "" };
                format!("{verb} {}, {what}{key}", self.names.dot(*dot))
            }
            Event::Causal(CausalEvent::EndStateSync { keys: 1.., .. }) => {
                "merges the state of a member".to_owned()
            }
            _ => return None,
        })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are not shown")]
    fn detail(&self, event: &Event) -> Option<String> {
        Some(match event {
            Event::AdvanceCommit { index } if *index > self.origin.index.0 => {
                format!("commits up to {}", self.index(*index))
            }
            Event::Causal(CausalEvent::Hold { dot, .. }) => {
                format!("holds back {}", self.names.dot(*dot))
            }
            Event::BeginRead { .. } => "asks whether it still leads".to_owned(),
            Event::ServeRead { .. } => "is confirmed by a majority".to_owned(),
            _ => return None,
        })
    }

    fn compare_log(&mut self, node: NodeId, log: &Log) {
        let after = self.entries(log);
        let before = self.logs.insert(node, after.clone()).unwrap_or_default();
        for id in before.iter().filter(|id| id.index > log.base().index && !after.contains(id)) {
            self.say(node, ":", Some(format!("removes {}", self.id(*id))), false);
        }
        for id in after.iter().filter(|id| !before.contains(id)) {
            self.say(node, ":", Some(format!("appends {}", self.entry(log, *id))), false);
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are not shown")]
    fn of_raft_mode(&mut self, from: NodeId, message: &raft_mode::Message) -> Option<String> {
        let words = match message {
            raft_mode::Message::Raft(message) => return self.of_raft(from, message),
            raft_mode::Message::Ask { what: Ask::Read, .. } => "a forwarded read",
            raft_mode::Message::Ask { .. } => "a forwarded request",
            raft_mode::Message::Answer { outcome: Answered::NotLeader, .. } => "not the leader",
            raft_mode::Message::Answer { .. } => "the answer",
            _ => return None,
        };
        Some(words.to_owned())
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are not shown")]
    fn of_raft(&mut self, from: NodeId, message: &consensus::message::Message) -> Option<String> {
        use consensus::message::Message as Of;
        let kind = |ballot: &Ballot| if *ballot == Ballot::Pre { "pre-vote" } else { "vote" };
        Some(match message {
            Of::RequestVote { term, last, ballot } => {
                format!(
                    "{} in term {}? last entry {}",
                    kind(ballot),
                    self.term(term.0),
                    self.id(*last)
                )
            }
            Of::Vote { term, ballot, granted } => {
                let verdict = if *granted { "granted" } else { "refused" };
                format!("{} {verdict}, term {}", kind(ballot), self.term(term.0))
            }
            Of::Append(Append { prev, entries, .. }) if !entries.is_empty() => {
                let ids = entries.iter().zip(prev.index.0 + 1..);
                let ids =
                    ids.map(|(entry, at)| self.id(EntryId { term: entry.term, index: Index(at) }));
                format!("entries {}", join(ids, " "))
            }
            Of::Appended(Appended { outcome: Match::Conflict { prev, .. }, .. }) => {
                format!("no match at {}", self.index(prev.0))
            }
            Of::Appended(Appended { term, outcome: Match::Up(index), .. }) => {
                let new = (term.0, index.0);
                let old = self.acknowledged.entry(from).or_default();
                let is_news = new > *old && index.0 > self.origin.index.0;
                *old = new.max(*old);
                is_news.then(|| format!("stored up to {}", self.index(index.0)))?
            }
            Of::TimeoutNow { .. } => "take over".to_owned(),
            _ => return None,
        })
    }

    /// One line about a node's part in Raft.
    pub(super) fn log_of(&self, id: NodeId, node: &Node) -> Option<String> {
        let raft: &Raft = node.raft()?;
        let log = raft.log();
        let role = if raft.leads() { "leads" } else { "is in" };
        let vote =
            raft.voted_for().filter(|_| raft.leader().is_none() && self.term(raft.term()) > 1);
        let vote = vote
            .map(|candidate| format!(", voted for {}", self.names.of(candidate)))
            .unwrap_or_default();
        let snapshot = Some(log.base()).filter(|base| base.index.0 > self.origin.index.0);
        let snapshot = snapshot.map(|base| format!("snapshot {}", self.id(base)));
        let entries = self.entries(log).into_iter().map(|id| self.entry(log, id));
        Some(format!(
            "{} {role} term {}{vote}, voters {}, commit {}: [{}]",
            self.names.of(id),
            self.term(raft.term()),
            join(raft.configuration().voters().map(|voter| self.names.of(voter)), " "),
            self.index(raft.commit_index()),
            join(snapshot.into_iter().chain(entries), ", "),
        ))
    }

    /// One line about a node's data in causal mode.
    pub(super) fn versions_of(&self, id: NodeId, node: &Node) -> Option<String> {
        let causal = node.causal()?;
        let versions = causal.store().iter().flat_map(|(key, versions)| {
            let of = |version: &distdb_store::causal::version::Version| {
                (version.dot, describe::value(&version.value()))
            };
            let versions = versions.iter().map(of);
            versions.map(move |(dot, value)| format!("{key}={value}@{}", self.names.dot(dot)))
        });
        let versions = Some(join(versions, " ")).filter(|text| !text.is_empty());
        let name = self.names.of(id);
        let clock = self.names.clock(causal.clock());
        Some(format!("{name} has seen {clock}: {}", versions.as_deref().unwrap_or("no keys")))
    }

    fn entries(&self, log: &Log) -> Vec<EntryId> {
        let indices = log.base().index.0.max(self.origin.index.0) + 1..=log.last().index.0;
        indices.filter_map(|index| log.id_at(Index(index))).collect()
    }

    fn entry(&self, log: &Log, id: EntryId) -> String {
        let content = match &log.get(id.index).expect("it was just listed").payload {
            Payload::Noop => "no-op".to_owned(),
            Payload::Configuration(members) => {
                format!("voters {}", join(members.voters().map(|voter| self.names.of(voter)), " "))
            }
            Payload::Written { command, .. } => {
                join(batch::proposals(command).into_iter().map(describe_proposal), " + ")
            }
        };
        format!("{} {content}", self.id(id))
    }

    fn id(&self, id: EntryId) -> String {
        format!("{}.{}", self.term(id.term.0), self.index(id.index.0))
    }

    fn term(&self, term: u64) -> u64 {
        (term + 1).saturating_sub(self.origin.term.0)
    }

    fn index(&self, index: u64) -> u64 {
        index.saturating_sub(self.origin.index.0)
    }
}

fn join(words: impl Iterator<Item = String>, separator: &str) -> String {
    words.collect::<Vec<_>>().join(separator)
}

fn describe_proposal(proposal: &[u8]) -> String {
    let Some(Proposal { command: Command::Asked(request), .. }) = Proposal::read(proposal) else {
        return "maintenance".to_owned();
    };
    let key = request.key().map(|key| format!(" {key}")).unwrap_or_default();
    let value = request.value().map(|value| format!("={}", describe::value(value)));
    format!("{}{key}{}", request.name(), value.unwrap_or_default())
}
