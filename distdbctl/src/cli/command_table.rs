//! The table of commands. The flags of each are beside its code.
//!
//! With `defer`, clap builds only the flags of the command that is used. It would take the doc
//! comment of a struct for the summary of its command, so these have none.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};
use common::ops::metrics::Metrics;
use common::ops::request::Request;

use crate::cmd::cluster::access::{self, Access};
use crate::cmd::cluster::backup::flags::Backup;
use crate::cmd::cluster::debug_bundle::Debugging;
use crate::cmd::cluster::explain::{self, Explain};
use crate::cmd::cluster::fault::{self, Fault};
use crate::cmd::cluster::health::{self, Health};
use crate::cmd::cluster::init::{self, Init};
use crate::cmd::cluster::member;
use crate::cmd::cluster::member::flags::Member;
use crate::cmd::cluster::mode::{self, Mode};
use crate::cmd::cluster::secret::{self, Secret};
use crate::cmd::cluster::status::{self, StatusFlags};
use crate::cmd::cluster::sync::{self, Sync};
use crate::cmd::cluster::upgrade::{self, Upgrade};
use crate::cmd::cluster::wait::{self, Wait};
use crate::cmd::config::apply::Apply;
use crate::cmd::config::compact::{self, Compact};
use crate::cmd::config::diff::{self, Diff};
use crate::cmd::config::edit::Edit;
use crate::cmd::config::history::{self, History};
use crate::cmd::config::revert::Revert;
use crate::cmd::data::add_remove::{self, Elements};
use crate::cmd::data::call::Call;
use crate::cmd::data::conflicts::{self, Conflicts};
use crate::cmd::data::delete::{self, Delete};
use crate::cmd::data::export::Export;
use crate::cmd::data::get::{self, Get};
use crate::cmd::data::import::flags::Import;
use crate::cmd::data::incr::{self, Incr};
use crate::cmd::data::lease::{self, Lease};
use crate::cmd::data::list::{self, List};
use crate::cmd::data::put::{self, Put};
use crate::cmd::data::txn::{self, Txn};
use crate::cmd::data::watch::flags::Watch;
use crate::cmd::jobs::elect::Elect;
use crate::cmd::jobs::exec::Exec;
use crate::cmd::jobs::leader::{self, Leader};
use crate::cmd::jobs::lock::Lock;
use crate::cmd::jobs::once::Once;
use crate::cmd::jobs::queue::flags::Queue;
use crate::cmd::jobs::register::Register;
use crate::cmd::jobs::render::Render;
use crate::support::single_request::Ask;
use crate::term::answer::{CommandOutput, Text};
use crate::term::error::CliError;
use crate::tools::bench::flags::BenchArgs;
use crate::tools::check::flags::CheckCommand;
use crate::tools::top::TopArgs;
use crate::tools::trace::TraceArgs;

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
    /// Change a value in your editor
    Edit(Edit),
    /// Make the keys with a prefix equal to a file or directory
    Apply(Apply),
    /// Print the changes of a key, or of all keys with a prefix
    History(History),
    /// Print the keys that differ between two revisions or times
    Diff(Diff),
    /// Restore the old value of a key, or of all keys with a prefix
    Revert(Revert),
    /// Delete old history
    Compact(Compact),
    /// Run a transaction
    Txn(Txn),
    /// Manage leases, which make keys expire
    #[command(subcommand)]
    Lease(Lease),
    /// Write a backup, once or continuously, or verify one
    Backup(Backup),
    /// Print keys and values as JSON or as a .env file
    Export(Export),
    /// Import keys from distdb, etcd, Consul, .env or JSON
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
    /// Run a job on one machine, once per period
    Once(Once),
    /// Distribute work items to workers
    #[command(subcommand)]
    Queue(Queue),
    /// Run a service, and register it while it is healthy
    Register(Register),
    /// Keep a file up to date from a template
    Render(Render),
    /// Run a command with keys as its environment
    Exec(Exec),
    /// Wait for a key, a leader, or the members
    Wait(Wait),
    /// Show the health of the cluster and its members
    Status(StatusFlags),
    /// Show the cluster's activity live
    Top(TopArgs),
    /// List the members and their roles
    Members,
    /// Show this node's links to its peers
    Nodes,
    /// Print a new cluster secret, or manage the accepted ones
    Secret(Secret),
    /// Create the cluster, unless it exists
    Init(Init),
    /// Invite or remove members, move the leader, rotate keys
    #[command(subcommand)]
    Member(Member),
    /// Manage the permissions of users and groups
    #[command(subcommand)]
    Access(Access),
    /// Choose how the keys with a prefix are replicated
    #[command(subcommand)]
    Mode(Mode),
    /// Finish an upgrade
    #[command(subcommand)]
    Upgrade(Upgrade),
    /// Collect diagnostics for a bug report
    #[command(subcommand)]
    Debug(Debugging),
    /// Explain why reads or writes fail, and what to do
    Explain(Explain),
    /// Print recent events
    Trace(TraceArgs),
    /// Liveness probe: check that the daemon responds
    Live,
    /// Readiness probe: check that this node serves clients
    Ready,
    /// Check that all members are up and have disk space
    Health(Health),
    /// Print this node's Prometheus metrics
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
    /// Test the consistency guarantees of a running cluster
    #[command(subcommand)]
    Check(CheckCommand),
    /// Measure throughput and latency
    Bench(BenchArgs),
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
pub(crate) struct Batch {
    /// The input file; default, or '-': stdin
    #[arg(short, long)]
    pub(crate) file: Option<PathBuf>,
}

impl Command {
    /// Whether it has `--binary`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no such flag")]
    pub(crate) fn is_binary(&self) -> bool {
        match self {
            Self::Put(it) => it.binary.is_on,
            Self::Get(it) => it.binary.is_on,
            Self::Delete(it) => it.binary.is_on,
            Self::List(it) => it.binary.is_on,
            Self::Watch(it) => it.binary.is_on,
            Self::History(it) => it.binary.is_on,
            Self::Lease(Lease::Show { binary, .. }) => binary.is_on,
            _ => false,
        }
    }

    /// What it asks, if one request is all that it takes.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others take more, or ask no node")]
    pub(crate) fn into_ask(self) -> Result<Ask, CliError> {
        match self {
            Self::Put(put) => put::put(put),
            Self::Get(get) => get::get(get),
            Self::Delete(delete) => delete::delete(delete),
            Self::List(list) => list::list(&list),
            Self::Incr(incr) => incr::incr(incr),
            Self::Add(add) => add_remove::only(add_remove::add(&add)?),
            Self::Remove(remove) => add_remove::only(add_remove::remove(&remove)?),
            Self::Conflicts(Conflicts::List { prefix }) => conflicts::list(prefix.as_deref()),
            Self::Conflicts(Conflicts::Show { key }) => conflicts::show(&key),
            Self::Conflicts(Conflicts::Resolve(it)) if it.take.is_none() => conflicts::resolve(it),
            Self::History(History { key: Some(key), limit: None, binary, .. }) => {
                Ok(history::history(binary.key(&key)?))
            }
            Self::Diff(diff) => diff::diff(&diff),
            Self::Compact(compact) => compact::compact(&compact),
            Self::Txn(txn) => txn::txn(txn),
            Self::Lease(Lease::Grant { ttl, id, once }) => Ok(lease::grant(ttl, id).once(once)),
            Self::Lease(Lease::Show { id, binary }) => Ok(lease::show(id, binary)),
            Self::Lease(Lease::List) => Ok(lease::list()),
            Self::Lease(Lease::Renew { id }) => Ok(lease::renew(id)),
            Self::Lease(Lease::Revoke { id, once, if_exists }) => {
                Ok(lease::revoke(id).once(once).if_exists(if_exists))
            }
            Self::Leader(leader) => leader::leader(&leader),
            Self::Wait(wait) => wait::wait(&wait),
            Self::Status(status) if !status.all => Ok(status::status()),
            Self::Members => Ok(status::members()),
            Self::Nodes => Ok(status::nodes()),
            Self::Secret(Secret { action: Some(action) }) => secret::manage(&action),
            Self::Init(init) => Ok(init::init(&init)),
            Self::Member(member) => member::member(member),
            Self::Access(it) => access::access(it),
            Self::Mode(mode) => mode::mode(mode),
            Self::Upgrade(Upgrade::Finalize) => Ok(upgrade::finalize()),
            Self::Explain(explain) => explain::explain(&explain),
            Self::Live => Ok(health::check(Request::Live)),
            Self::Ready => Ok(health::check(Request::Ready)),
            Self::Health(health) => Ok(health::health(health.backup_within)),
            Self::Metrics => Ok(Ask::new(Request::Metrics, |metrics: Metrics| {
                CommandOutput::new(Text::plain(&metrics.text), metrics)
            })),
            Self::Sync(sync) => sync::sync(&sync),
            Self::Fault(fault) => fault::fault(fault),
            _ => Err(CliError::usage("this command is not allowed in a batch")
                .with_hint("see distdbctl batch --help")),
        }
    }
}
