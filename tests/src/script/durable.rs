//! Scripts of the modes that keep their data on disk: `tests/scripts/raft` and `causal`.
//!
//! Nothing moves unless the script moves it. A message stays in flight until it is delivered, and
//! time stands still except in `live` and `timeout`. A sync ends at once unless its disk is
//! stalled. The checkers of [`crate::check::raft`] and [`crate::check::causal`] verify every step.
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
//! A log entry is `TERM.INDEX`, counted so that the cluster's bootstrap ends with 1.0. A write of
//! causal mode is `COUNTER.WRITER`.
//!
//! Heartbeats travel like all messages, but are never shown. Neither are times, or the wording of
//! errors. Commands that move much at once show only outcomes, and `live` sorts them by node. So a
//! script does not depend on timers, as long as only one node can win an election during `live`.

mod clients;
mod harness;
mod network;
mod transcript;

use std::error::Error;
use std::time::Duration;

use common::modes::Mode;

use harness::DurableHarness;

/// The result of a command. An error fails the script.
type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// What a script can say.
#[derive(Debug, goldenscript::Command)]
pub enum Command {
    /// `cluster n1 n2 n3`: forms a cluster of voters, led by the first. In causal mode, keys below
    /// `l/` are last-writer-wins, those below `n/` counters, and those below `s/` sets.
    Cluster {
        nodes: Vec<String>,
        /// Raft takes a snapshot, and drops its log, after so many entries.
        #[arg(key)]
        snapshot_every: Option<u64>,
        /// Causal mode keeps so many bytes of the writes that a member lacks.
        #[arg(key)]
        log_bytes: Option<usize>,
    },
    /// `crash n1`: cuts the power. What is not synced is lost, and so is what is in flight.
    Crash(String),
    /// `start n1`: starts the node from its disk, and connects it.
    Start(String),
    /// `stall n1`: its syncs no longer end by themselves.
    Stall(String),
    /// `sync n1`: ends the one sync that is running on a stalled disk.
    Sync(String),
    /// `resume n1`: ends the stall.
    Resume(String),
    /// `disconnect n1 n2`: breaks the connection until `connect` or `heal`. Both ends notice.
    Disconnect(String, String),
    /// `isolate n1`: disconnects it from all others.
    Isolate(String),
    /// `connect n1 n2`.
    Connect(String, String),
    /// `heal`: connects all members that are up.
    Heal,
    /// `deliver n1 n2`: all that is in flight from n1 arrives at n2.
    Deliver(String, String),
    /// `drop n1 n2`: it is lost instead, and the connection stays.
    Drop(String, String),
    /// `copy n1 n2`: a copy of it is kept for `late`.
    Copy(String, String),
    /// `delay n1 n2`: it is taken out and kept for `late`.
    Delay(String, String),
    /// `late n1 n2`: what was kept arrives.
    Late(String, String),
    /// `settle`: all messages arrive, until no more are sent. No time passes.
    Settle,
    /// `live 300`: milliseconds pass, and all messages arrive at once.
    Live(u64),
    /// `timeout n2`: its election timeout passes. The clocks of the others stand still.
    Timeout(String),
    /// `elect n2`: it times out until it wins. Its first entry is then in flight.
    Elect(String),
    /// `brief`: from here on, all commands show only outcomes.
    Brief,
    /// `logs`: the role, the log and the commit index of each node.
    Logs,
    /// `versions`: what each node stores in causal mode.
    Versions,
    /// `put n1 color blue acks=2`: a request of the control protocol, to a node. Besides its fields,
    /// it may have `session=NAME`, `id=NUMBER` for a request id, and `bytes=N` to pad its value.
    #[command(other)]
    Request(goldenscript::Command),
}

impl Command {
    fn moves_much(&self) -> bool {
        let connects = matches!(self, Self::Start(_) | Self::Connect(..) | Self::Heal);
        connects || matches!(self, Self::Settle | Self::Live(_) | Self::Elect(_))
    }
}

/// Runs one script.
#[derive(Debug)]
pub struct Runner {
    harness: DurableHarness,
}

impl Runner {
    /// For a cluster that is created in `mode`.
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
