//! Scripts of the modes that keep their data on disk: `tests/scripts/raft` and `causal`.
//!
//! Nothing happens unless the script causes it. A message stays in flight until it is delivered,
//! and time stands still except in `live` and `timeout`. A disk sync ends at once unless the script
//! has stalled that disk. The checkers of [`crate::check::raft`] and [`crate::check::causal`]
//! verify every step.
//!
//! ```text
//! put n1 color blue
//! deliver n1 n2
//! deliver n2 n1
//! ---
//! n1: appends 1.1 put color=blue      what a node did
//! n1 -> n2: entries 1.1               what it sent
//! ...
//! n1 = put color blue: ok             what it answered, and to which request
//! ```
//!
//! A log entry is shown as `TERM.INDEX`, renumbered so that the cluster's bootstrap ends with 1.0.
//! A write of causal mode is shown as `COUNTER.WRITER`.
//!
//! Heartbeats are delivered like other messages, but are never shown. Neither are times, or the
//! wording of errors. Commands that deliver many messages show only outcomes, such as elections and
//! answers, and `live` sorts those by node. So a script does not depend on timers, as long as only
//! one node can win an election during `live`.

mod clients;
mod harness;
mod network;
mod transcript;

use std::error::Error;
use std::time::Duration;

use distdb_protocol::modes::Mode;
use harness::DurableHarness;

/// The result of a command. An error fails the script.
type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// A command in a script for raft or causal mode.
#[derive(Debug, goldenscript::Command)]
pub enum Command {
    /// `cluster n1 n2 n3`: forms a cluster of voters, led by the first. In causal mode, keys below
    /// `l/` are last-writer-wins, those below `n/` counters, and those below `s/` sets.
    Cluster {
        nodes: Vec<String>,
        /// The number of entries after which Raft takes a snapshot and truncates its log.
        #[arg(key)]
        snapshot_every: Option<u64>,
        /// The maximum size of the writes that causal mode keeps for members that lack them.
        #[arg(key)]
        log_bytes: Option<usize>,
    },
    /// `crash n1`: cuts the power. Unsynced data and the node's messages in flight are lost.
    Crash(String),
    /// `start n1`: starts the node from its disk, and connects it.
    Start(String),
    /// `stall n1`: makes the node's disk syncs wait for `sync` or `resume`.
    Stall(String),
    /// `sync n1`: ends the one sync that is running on a stalled disk.
    Sync(String),
    /// `resume n1`: ends the running sync, and lets later syncs end at once again.
    Resume(String),
    /// `disconnect n1 n2`: breaks the connection until `connect` or `heal`. Both ends notice.
    Disconnect(String, String),
    /// `isolate n1`: disconnects n1 from all other nodes.
    Isolate(String),
    /// `connect n1 n2`: restores the connection between two nodes.
    Connect(String, String),
    /// `heal`: connects all members that are up.
    Heal,
    /// `deliver n1 n2`: delivers all messages in flight from n1 to n2.
    Deliver(String, String),
    /// `drop n1 n2`: loses all messages in flight from n1 to n2. The connection stays open.
    Drop(String, String),
    /// `copy n1 n2`: copies the messages in flight from n1 to n2, for `late` to deliver.
    Copy(String, String),
    /// `delay n1 n2`: holds back the messages in flight from n1 to n2, for `late` to deliver.
    Delay(String, String),
    /// `late n1 n2`: delivers the messages that `copy` or `delay` has kept.
    Late(String, String),
    /// `settle`: delivers messages until none is in flight. No time passes.
    Settle,
    /// `live 300`: lets 300 ms pass, and delivers every message at once.
    Live(u64),
    /// `timeout n2`: advances the clock of n2 past its election timeout. The other clocks stand
    /// still.
    Timeout(String),
    /// `elect n2`: lets n2 time out and win an election. Its first entry is then in flight.
    Elect(String),
    /// `brief`: makes all later commands show only outcomes, such as elections and answers.
    Brief,
    /// `logs`: shows the role, the log and the commit index of each node.
    Logs,
    /// `versions`: shows the versions that each node stores in causal mode.
    Versions,
    /// `put n1 color blue acks=2`: sends a request of the control protocol to a node. Besides the
    /// request's own fields, the command accepts `session=NAME`, `id=NUMBER` for a request id, and
    /// `bytes=N` to pad the value.
    #[command(other)]
    Request(goldenscript::Command),
}

impl Command {
    fn moves_much(&self) -> bool {
        let connects = matches!(self, Self::Start(_) | Self::Connect(..) | Self::Heal);
        connects || matches!(self, Self::Settle | Self::Live(_) | Self::Elect(_))
    }
}

/// Runs one script for raft or causal mode.
#[derive(Debug)]
pub struct Runner {
    harness: DurableHarness,
}

impl Runner {
    /// Creates a runner whose cluster is created in `mode`.
    pub fn new(mode: Mode) -> Self {
        Self { harness: DurableHarness::new(mode) }
    }
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _context: &goldenscript::Context) -> Outcome<String> {
        let harness = &mut self.harness;
        match command {
            Command::Cluster { nodes, snapshot_every, log_bytes } => {
                harness.form(nodes, *snapshot_every, *log_bytes)?;
            }
            Command::Crash(node) => harness.crash(node)?,
            Command::Start(node) => harness.start(node)?,
            Command::Stall(node) => harness.stall(node)?,
            Command::Sync(node) => harness.sync(node)?,
            Command::Resume(node) => harness.resume(node)?,
            Command::Disconnect(one, other) => harness.disconnect(one, other)?,
            Command::Isolate(node) => harness.isolate(node)?,
            Command::Connect(one, other) => harness.connect(one, other)?,
            Command::Heal => harness.heal()?,
            Command::Deliver(from, to) => harness.deliver(from, to)?,
            Command::Drop(from, to) => drop(harness.network.take(from, to)?),
            Command::Copy(from, to) => harness.network.copy(from, to)?,
            Command::Delay(from, to) => harness.network.delay(from, to)?,
            Command::Late(from, to) => harness.deliver_late(from, to)?,
            Command::Settle => harness.settle()?,
            Command::Elect(node) => harness.elect(node)?,
            Command::Live(millis) => {
                harness.live(Duration::from_millis(*millis))?;
                harness.transcript.sort_by_node();
            }
            Command::Timeout(node) => harness.time_out(node)?,
            Command::Brief => harness.transcript.is_brief = true,
            Command::Logs => return Ok(harness.show(transcript::Transcript::log_of)),
            Command::Versions => return Ok(harness.show(transcript::Transcript::versions_of)),
            Command::Request(request) => harness.request(request)?,
        }
        if command.moves_much() {
            harness.transcript.keep_outcomes();
        }
        Ok(harness.transcript.take())
    }
}
