//! `distdbd recover`: goes on from one node when the majority is gone for good.
//!
//! The survivor is the node whose log would win an election (Raft §5.4.1). It gets a snapshot in
//! which it is the only member. That is one file, so a crash leaves all of it or nothing.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::BytesMut;
use clap::{ArgGroup, Parser};
use common::identity::{ClusterId, NodeName, PublicKey};
use common::node::Node;
use common::node::files::{RECORD, Storage};
use common::raft::Raft;
use common::term::{EntryId, Index, Term};

use crate::args::Args;
use crate::disk::keyring::Keyring;
use crate::disk::untouched::Untouched;
use crate::disk::{self, DataDir};
use crate::place;
use crate::process::Failure;
use crate::tls::NodeKey;

/// How long a member has for each step to show that it runs.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

/// Go on from one node when the majority is gone for good. Stop the daemons first, and give this
/// command the node's usual flags
#[derive(Debug, Parser)]
#[command(name = "distdbd recover", bin_name = "distdbd recover", max_term_width = 100)]
#[command(group = ArgGroup::new("step").args(["plan", "apply"]).required(true))]
#[command(after_help = "'distdbctl help trouble' has the steps.")]
pub(crate) struct Recover {
    /// Print this node's word. With the words of the others, print the plan. Changes nothing
    #[arg(long)]
    plan: bool,
    /// Make this node the only member
    #[arg(long)]
    apply: bool,
    /// Apply even if waiting is better, or another node should be the survivor
    #[arg(long, conflicts_with = "plan")]
    force: bool,
    /// What --plan has printed on the other machines that are left
    words: Vec<Word>,
    #[command(flatten)]
    pub(crate) args: Args,
}

/// How far a node's log goes: `NAME:TERM:INDEX:CLUSTER`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Word {
    name: NodeName,
    last: EntryId,
    cluster: ClusterId,
}

impl FromStr for Word {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let word = || {
            let [name, term, index, cluster] =
                text.split(':').collect::<Vec<_>>().try_into().ok()?;
            let last =
                EntryId { term: Term(term.parse().ok()?), index: Index(index.parse().ok()?) };
            let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
            Some(Self { name: name.parse().ok()?, last, cluster })
        };
        word().ok_or("expected the word that distdbd recover --plan prints")
    }
}

impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.name, self.last.term.0, self.last.index.0, self.cluster)
    }
}

/// What follows from the words, and from the members that answer.
struct Plan {
    own: Word,
    survivor: Word,
    voters: usize,
    /// The voters that are left or run, and those that are not.
    left: Vec<String>,
    gone: Vec<String>,
    /// All members but the survivor.
    behind: Vec<String>,
    /// The voters that run and have given no word: they may have more of the log.
    unasked: Vec<String>,
}

impl Recover {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let Self { args, .. } = self;
        let path = place::data_dir(args).map_err(Failure::Configuration)?;
        if !path.join(RECORD).exists() {
            let message = anyhow!("{} has no data; use the node's usual flags", path.display());
            return Err(Failure::Configuration(message));
        }
        let disk = Untouched(DataDir::open(path.clone(), true, args.moved)?);
        let opened = Storage::open(disk, &args.node, args.segment_size);
        let (storage, found, _) = opened.map_err(|it| disk::failure(&path, &args.node, it))?;
        let known = found.identity.as_ref().map(|identity| &identity.broadcast);
        let own = known.and_then(|it| it.members.named(&it.name)).map(|member| member.keys);
        let own = own.context("this node has never run").map_err(Failure::Configuration)?;
        let keyring = Keyring::open(&path, Some(own))?;
        let node = crate::core(args, found, &keyring, u64::MAX, String::new())?;
        let plan = Plan::of(&node, &self.words, &keyring.used).map_err(Failure::Configuration)?;
        if self.plan && self.words.is_empty() {
            say(&plan.own);
            let _ = writeln!(io::stderr(), "If no other node is left:\n{plan}");
        } else if self.plan {
            say(&plan);
        }
        if !self.force {
            plan.check(self.apply, self.plan && self.words.is_empty()).map_err(Failure::Unwise)?;
        }
        if self.apply {
            let snapshot = node.into_survivor().expect("the plan has checked that it is a member");
            let owner = storage.owner().expect("it has a record");
            disk::snapshot::write(&path, owner, &snapshot, true).map_err(Failure::of_write)?;
            say(&format!(
                "{} is now the only member, at revision {}. Start it as usual. Make sure that these \
                 stay off, or empty their data directories and let them join with new tokens: {}",
                args.node,
                snapshot.state.revision,
                members_but(&plan, &args.node).join(", ")
            ));
        }
        Ok(())
    }
}

fn members_but(plan: &Plan, name: &NodeName) -> Vec<String> {
    let all = plan.behind.iter().cloned().chain([plan.survivor.name.to_string()]);
    all.filter(|other| other != name.as_str()).collect()
}

impl Plan {
    fn of(node: &Node, words: &[Word], key: &NodeKey) -> anyhow::Result<Self> {
        let hello = node.hello();
        let (Some(raft), Some(cluster)) = (node.raft(), hello.cluster) else {
            bail!("this cluster was founded in broadcast mode, and needs no majority");
        };
        ensure!(raft.is_member(), "{} is not a member, or has not got the log yet", hello.name);
        let own = Word { name: hello.name, last: raft.log().last(), cluster };
        if let Some(other) = words.iter().find(|word| word.cluster != cluster) {
            bail!("{other} is of another cluster; this node's word is {own}");
        }
        let all = || words.iter().filter(|word| word.name != own.name).chain([&own]);
        let rank = |word: &&Word| (word.last, std::cmp::Reverse(word.name.clone()));
        let survivor = all().max_by_key(rank).expect("there is this node").clone();
        let running = running(node, raft, key);
        let is_left = |name: &NodeName| running.contains(name) || all().any(|it| it.name == *name);
        let members = raft.configuration().members().map(|(_, member)| member);
        let (left, gone): (Vec<_>, Vec<_>) =
            members.clone().filter(|it| it.votes).map(|it| &it.name).partition(|it| is_left(it));
        let behind = members.map(|it| &it.name).filter(|name| **name != survivor.name).collect();
        let unasked = running.iter().filter(|name| all().all(|it| it.name != **name)).collect();
        let [left, gone, behind, unasked] =
            [left, gone, behind, unasked].map(|names: Vec<&NodeName>| {
                let mut names: Vec<_> = names.into_iter().map(ToString::to_string).collect();
                names.sort();
                names
            });
        Ok(Self { own, survivor, voters: left.len() + gone.len(), left, gone, behind, unasked })
    }

    fn check(&self, applies: bool, is_word: bool) -> anyhow::Result<()> {
        ensure!(
            self.left.len() <= self.voters / 2,
            "waiting is better: a majority is left ({}). Start these nodes, or mend the network \
             between them, and nothing is lost",
            self.left.join(", ")
        );
        ensure!(
            is_word || self.unasked.is_empty(),
            "still running, and perhaps with later writes: {}. Stop these daemons, and add the \
             words that --plan prints there",
            self.unasked.join(", ")
        );
        let survivor = &self.survivor.name;
        ensure!(
            !applies || *survivor == self.own.name,
            "the survivor is {survivor}; run this there. --force would lose what only it has"
        );
        Ok(())
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Word { name, last, .. } = &self.survivor;
        let (gone, behind) = (self.gone.join(", "), self.behind.join(", "));
        writeln!(
            f,
            "survivor: {name}, with the log up to entry {} of term {}",
            last.index.0, last.term.0
        )?;
        if self.gone.len() > self.voters / 2 {
            writeln!(f, "may be lost: later writes in raft mode, which only {gone} had")?;
        } else {
            writeln!(
                f,
                "may be lost: no confirmed write in raft mode, unless the voters had changed"
            )?;
        }
        writeln!(f, "also lost: history; causal writes that {name} has not got; broadcast keys")?;
        writeln!(f, "left behind: {behind}")?;
        write!(f, "next: run distdbd recover --apply on the machine of {name}")
    }
}

/// The other voters that answer with their keys.
fn running(node: &Node, raft: &Raft, key: &NodeKey) -> Vec<NodeName> {
    std::thread::scope(|scope| {
        let voters = node.other_members().filter(|it| raft.configuration().is_voter(it.id));
        let probes: Vec<_> =
            voters.map(|it| (it, scope.spawn(|| key_at(&it.address, key)))).collect();
        let answered = probes.into_iter().filter_map(|(it, probe)| Some((it, probe.join().ok()??)));
        answered.filter(|(it, key)| it.keys.contains(*key)).map(|(it, _)| it.name.clone()).collect()
    })
}

fn key_at(address: &str, key: &NodeKey) -> Option<PublicKey> {
    let address = address.to_socket_addrs().ok()?.next()?;
    let mut stream = TcpStream::connect_timeout(&address, PROBE_TIME_MAX).ok()?;
    stream.set_read_timeout(Some(PROBE_TIME_MAX)).ok()?;
    let (tls, mut bytes) = (key.dial().ok()?, [0; 4_096]);
    // A handshake has one answer, in a few packets at most.
    for _ in 0..4 {
        stream.write_all(&tls.seal(&[])).ok()?;
        if tls.peer().is_some() {
            break;
        }
        let length = stream.read(&mut bytes).ok()?;
        tls.open(&bytes[..length], &mut BytesMut::new()).ok()?;
    }
    tls.peer()
}

fn say(text: &impl fmt::Display) {
    // If nobody reads it, there is still the exit code.
    let _ = writeln!(io::stdout(), "{text}");
}
