//! The commands, and the flags of each.
//!
//! With `defer`, clap builds only the flags of the command that is used. It would take the doc
//! comment of a struct for the summary of its command, so these have none.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod fault;
pub(crate) mod hold;
pub(crate) mod jobs;
pub(crate) mod keys;
pub(crate) mod watch;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand, ValueEnum};
use common::ops::acks::Acks;

use crate::args::command::access::Access;
use crate::args::command::backup::Backup;
use crate::args::command::check::Check;
use crate::args::command::cluster::{Debugging, Explain, Member, Mode, Trace, Upgrade};
use crate::args::command::data::{Compact, Diff, Export, History, Import, Lease, Revert, Txn};
use crate::args::command::fault::Fault;
use crate::args::command::hold::{Elect, Leader, Lock};
use crate::args::command::jobs::{Once, Queue, Register, Render};
use crate::args::command::keys::{Conflicts, Delete, Elements, Freshness, Get, Incr, List, Put};
use crate::args::command::watch::Watch;
use crate::args::{duration, key_prefix, value_size};

/// What to do.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Store a value
    Put(Put),
    /// Print the value of a key
    Get(Get),
    /// Delete a key, or all keys with a prefix
    #[command(visible_alias = "del")]
    Delete(Delete),
    /// Print keys and values
    #[command(visible_alias = "ls")]
    List(List),
    /// Add to a number, and print the result
    Incr(Incr),
    /// Print the changes of a key
    History(History),
    /// Print the keys that differ between two revisions
    Diff(Diff),
    /// Restore an old value of a key
    Revert(Revert),
    /// Delete old history
    Compact(Compact),
    /// Do several operations as one, if a condition holds
    Txn(Txn),
    /// Let keys expire together unless they are renewed
    #[command(subcommand)]
    Lease(Lease),
    /// Write a backup, once or continuously; or check one
    Backup(Backup),
    /// Print keys and values as JSON
    Export(Export),
    /// Store an export, also of etcd or Consul, or a .env or JSON file
    Import(Import),
    /// Add elements to a set (causal mode)
    Add(Elements),
    /// Remove elements from a set; exit 1 if it had none of them (causal mode)
    Remove(Elements),
    /// Show and resolve concurrent values (causal mode)
    #[command(subcommand)]
    Conflicts(Conflicts),
    /// Print changes as they happen, or run a command for each
    Watch(Watch),
    /// Hold a lock while a command runs
    Lock(Lock),
    /// Take part in an election, and run a command while leading
    Elect(Elect),
    /// Print who leads an election, or holds a lock
    Leader(Leader),
    /// Run a job on one machine, once a period
    Once(Once),
    /// Hand out items to workers
    #[command(subcommand)]
    Queue(Queue),
    /// Run a service, and list it while it is healthy
    Register(Register),
    /// Keep a file up to date with keys
    Render(Render),
    /// Wait for a key, a leader, or the members
    Wait(Wait),
    /// Is it all right? Start here
    Status(Status),
    /// What is the cluster doing right now?
    Top(Top),
    /// Who is in the cluster, and who votes?
    Members,
    /// How are this node's links to its peers?
    Nodes,
    /// Invite or remove members, move the leader, rotate keys
    #[command(subcommand)]
    Member(Member),
    /// Choose which users may do what
    #[command(subcommand)]
    Access(Access),
    /// Choose how the keys with a prefix are replicated
    #[command(subcommand)]
    Mode(Mode),
    /// Finish an upgrade
    #[command(subcommand)]
    Upgrade(Upgrade),
    /// Collect facts for a bug report
    #[command(subcommand)]
    Debug(Debugging),
    /// Why do reads or writes fail, and what can I do?
    Explain(Explain),
    /// What has happened in the last seconds?
    Trace(Trace),
    /// For probes: does the daemon answer?
    Live,
    /// For probes: does this node serve clients?
    Ready,
    /// For alerts: are all members up, with disk space?
    Health(Health),
    /// For Prometheus: print the metrics of this node
    Metrics,
    /// Merge the keys of all peers into this node
    #[command(visible_alias = "repair")]
    Sync(Sync),
    /// Send a raw request, and print the answer
    Call(Call),
    /// Run many commands over one connection
    Batch(Batch),
    /// Inject faults into a node's links, disk or clock
    #[command(subcommand)]
    Fault(Fault),
    /// Test whether a live cluster keeps its promises
    #[command(subcommand)]
    Check(Check),
    /// Measure throughput and latency
    Bench(Bench),
    /// Print a completion script
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Show a page of the manual
    Help(Help),
    /// Print the version
    Version,
    /// Connect stdin and stdout to the socket, for --host
    #[command(hide = true)]
    Bridge,
    /// Print the keys or nodes that the last word may be, for the completion scripts
    #[command(hide = true)]
    Complete {
        #[arg(last = true, required = true)]
        words: Vec<String>,
    },
    /// Write the manual pages
    #[command(hide = true)]
    Man {
        /// The directory that has man1, man7 and man8
        directory: PathBuf,
    },
}

// `help`, and what `-h` and `--help` stand for.
#[derive(Debug, ClapArgs)]
pub(crate) struct Help {
    /// A command or a guide; default: the list of all
    pub(crate) topic: Vec<String>,
    #[arg(skip)]
    pub(crate) is_short: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Wait {
    /// synced, leader, members=N, key KEY or 'revision>=N'
    #[arg(required = true, value_name = "CONDITION")]
    pub(crate) words: Vec<String>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Status {
    /// Show all nodes with a socket in the runtime directory; exit 7 also if they have different
    /// states at the same index
    #[arg(long)]
    pub(crate) all: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Top {
    /// The time between two updates
    #[arg(short = 'd', long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    pub(crate) interval: Duration,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Health {
    /// Exit 7 also if no backup was stored within this time
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) backup_within: Option<Duration>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Sync {
    /// Only keys with this prefix; default: all
    pub(crate) prefix: Option<OsString>,
    /// Only print the keys in causal mode that differ
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Call {
    /// The operation
    pub(crate) op: String,
    /// The other fields, as a JSON object
    pub(crate) json: Option<String>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Batch {
    /// The input file; default, or '-': stdin
    #[arg(short, long)]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct Bench {
    /// The operation of the clients
    #[arg(long, value_enum, default_value_t = Operation::Put)]
    pub(crate) op: Operation,
    /// The number of clients
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) clients: u16,
    /// The duration of the run
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub(crate) duration: Duration,
    /// The size of the values, such as 256 or 64K
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = value_size)]
    pub(crate) value_size: usize,
    /// The number of keys
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keys: u32,
    /// The prefix of the keys; it selects the mode
    #[arg(long, value_name = "PREFIX", default_value = "bench/", value_parser = key_prefix)]
    pub(crate) key_prefix: String,
    /// How many nodes must have a put on their disks before it is confirmed
    #[arg(long, value_name = "N|majority|all", default_value_t)]
    pub(crate) acks: Acks,
    /// The number of watches, for --op watch
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) watchers: u32,
    /// The number of their connections
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) connections: u16,
    /// Don't delete the keys at the end
    #[arg(long)]
    pub(crate) keep: bool,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
}

/// What a client of the benchmark does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Operation {
    /// Store values
    Put,
    /// Read values
    Get,
    /// Read up to 100 keys and values
    List,
    /// Read up to 1,000 keys and values
    Range,
    /// Replace a value if it has not changed: compare and swap
    Cas,
    /// Write a key that many clients watch
    Watch,
}
