//! The table of all commands. Each command's flags are declared beside its code.
//!
//! With `defer`, clap builds only the flags of the command that is used. clap would take the doc
//! comment of a command's argument struct as the command's summary, so those structs have none.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};
use distdb_protocol::ops::metrics::Metrics;
use distdb_protocol::ops::request::Request;

use crate::cmd::bench::flags::BenchArgs;
use crate::cmd::check::flags::CheckCommand;
use crate::cmd::cluster::access::{self, AccessCommand};
use crate::cmd::cluster::backup::flags::BackupArgs;
use crate::cmd::cluster::debug_bundle::DebugCommand;
use crate::cmd::cluster::explain::{self, ExplainArgs};
use crate::cmd::cluster::fault::{self, FaultCommand};
use crate::cmd::cluster::health::{self, HealthArgs};
use crate::cmd::cluster::init::{self, InitArgs};
use crate::cmd::cluster::member;
use crate::cmd::cluster::member::flags::MemberCommand;
use crate::cmd::cluster::mode::{self, ModeCommand};
use crate::cmd::cluster::secret::{self, SecretArgs};
use crate::cmd::cluster::status::{self, StatusArgs};
use crate::cmd::cluster::sync::{self, SyncArgs};
use crate::cmd::cluster::upgrade::{self, UpgradeCommand};
use crate::cmd::cluster::wait::{self, WaitArgs};
use crate::cmd::config::apply::ApplyArgs;
use crate::cmd::config::compact::{self, CompactArgs};
use crate::cmd::config::diff::{self, DiffArgs};
use crate::cmd::config::edit::EditArgs;
use crate::cmd::config::history::{self, HistoryArgs};
use crate::cmd::config::revert::RevertArgs;
use crate::cmd::data::add_remove::{self, SetElementsArgs};
use crate::cmd::data::call::CallArgs;
use crate::cmd::data::conflicts::{self, ConflictsCommand};
use crate::cmd::data::delete::{self, DeleteArgs};
use crate::cmd::data::export::ExportArgs;
use crate::cmd::data::get::{self, GetArgs};
use crate::cmd::data::import::flags::ImportArgs;
use crate::cmd::data::incr::{self, IncrArgs};
use crate::cmd::data::lease::{self, LeaseCommand};
use crate::cmd::data::list::{self, ListArgs};
use crate::cmd::data::put::{self, PutArgs};
use crate::cmd::data::txn::{self, TxnArgs};
use crate::cmd::data::watch::flags::WatchArgs;
use crate::cmd::jobs::elect::ElectArgs;
use crate::cmd::jobs::exec::ExecArgs;
use crate::cmd::jobs::leader::{self, LeaderArgs};
use crate::cmd::jobs::lock::LockArgs;
use crate::cmd::jobs::once::OnceArgs;
use crate::cmd::jobs::queue;
use crate::cmd::jobs::queue::flags::QueueCommand;
use crate::cmd::jobs::register::RegisterArgs;
use crate::cmd::jobs::render::RenderArgs;
use crate::cmd::jobs::rollout::RolloutArgs;
use crate::cmd::prepared_request::PreparedRequest;
use crate::cmd::top::TopArgs;
use crate::cmd::trace::TraceArgs;
use crate::error::CliError;
use crate::output::answer::{CommandOutput, TextOutput};

/// What to do.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Store a value
    Put(PutArgs),
    /// Print the value of a key
    Get(GetArgs),
    /// Delete a key, or all keys with a prefix
    #[command(visible_alias = "del")]
    Delete(DeleteArgs),
    /// Print keys and values
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Add to a number, and print the result
    Incr(IncrArgs),
    /// Change a value in your editor
    Edit(EditArgs),
    /// Store a file or directory as keys with a prefix
    Apply(ApplyArgs),
    /// Print who changed a key or a prefix, when, and to what
    History(HistoryArgs),
    /// Print the keys that differ between two revisions or times
    Diff(DiffArgs),
    /// Restore the old value of a key, or of all keys with a prefix
    Revert(RevertArgs),
    /// Delete old history
    Compact(CompactArgs),
    /// Run a transaction
    Txn(TxnArgs),
    /// Manage leases, which make keys expire
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Write a backup, once or continuously, or verify one
    Backup(BackupArgs),
    /// Print keys and values as JSON or as a .env file
    Export(ExportArgs),
    /// Import keys from distdb, etcd, Consul, .env or JSON
    Import(ImportArgs),
    /// Add elements to a set (causal mode)
    Add(SetElementsArgs),
    /// Remove elements from a set; exit 1 if it had none of them (causal mode)
    Remove(SetElementsArgs),
    /// Show and resolve concurrent values (causal mode)
    #[command(subcommand)]
    Conflicts(ConflictsCommand),
    /// Print changes as they happen, or run a command for each
    Watch(WatchArgs),
    /// Hold a lock while a command runs
    Lock(LockArgs),
    /// Take part in an election, and run a command while leading
    Elect(ElectArgs),
    /// Print who leads an election, or holds a lock
    Leader(LeaderArgs),
    /// Run a job on one machine, once per period
    Once(OnceArgs),
    /// Distribute work items to workers
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Run a service, and register it while it is healthy
    Register(RegisterArgs),
    /// Keep a file up to date from a template
    Render(RenderArgs),
    /// Run a command with keys as its environment
    Exec(ExecArgs),
    /// Show how far a rollout is, and what each process runs
    Rollout(RolloutArgs),
    /// Wait for a key, a rollout, a leader, or the members
    Wait(WaitArgs),
    /// Show the health of the cluster and its members
    Status(StatusArgs),
    /// Show the cluster's activity live
    Top(TopArgs),
    /// List the members and their roles
    Members,
    /// Show this node's links to its peers
    Nodes,
    /// Print a new cluster secret, or manage the accepted ones
    Secret(SecretArgs),
    /// Create the cluster, unless it exists
    Init(InitArgs),
    /// Invite or remove members, move the leader, rotate keys
    #[command(subcommand)]
    Member(MemberCommand),
    /// Manage the permissions of users and groups
    #[command(subcommand)]
    Access(AccessCommand),
    /// Choose how the keys with a prefix are replicated
    #[command(subcommand)]
    Mode(ModeCommand),
    /// Finish an upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Collect diagnostics for a bug report
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Explain why reads or writes fail, and what to do
    Explain(ExplainArgs),
    /// Print recent events
    Trace(TraceArgs),
    /// Liveness probe: check that the daemon responds
    Live,
    /// Readiness probe: check that this node serves clients
    Ready,
    /// Check that all members are up and have disk space
    Health(HealthArgs),
    /// Print this node's Prometheus metrics
    Metrics,
    /// Merge the keys of all peers into this node
    #[command(visible_alias = "repair")]
    Sync(SyncArgs),
    /// Send a raw request, and print the answer
    Call(CallArgs),
    /// Run many commands over one connection
    Batch(BatchArgs),
    /// Inject faults into a node's links, disk or clock
    #[command(subcommand)]
    Fault(FaultCommand),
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
    Help(HelpArgs),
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

// The arguments of `help`. `-h` and `--help` are turned into these, too.
#[derive(Debug, ClapArgs)]
pub(crate) struct HelpArgs {
    /// A command or a guide; default: the list of all
    pub(crate) topic: Vec<String>,
    #[arg(skip)]
    pub(crate) is_short: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct BatchArgs {
    /// The input file; default, or '-': stdin
    #[arg(short, long)]
    pub(crate) file: Option<PathBuf>,
}

impl Command {
    /// Whether the command was given `--binary`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no such flag")]
    pub(crate) fn is_binary(&self) -> bool {
        match self {
            Self::Put(put) => put.binary.is_on,
            Self::Get(get) => get.binary.is_on,
            Self::Delete(delete) => delete.binary.is_on,
            Self::List(list) => list.binary.is_on,
            Self::Watch(watch) => watch.binary.is_on,
            Self::History(history) => history.binary.is_on,
            Self::Lease(LeaseCommand::Show { binary, .. }) => binary.is_on,
            _ => false,
        }
    }

    /// Converts the command into its request. Fails for a command that is not exactly one request,
    /// and so can't run in a batch.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others take more, or ask no node")]
    pub(crate) fn into_request(self) -> Result<PreparedRequest, CliError> {
        match self {
            Self::Put(put) => put::put(put),
            Self::Get(get) => get::get(get),
            Self::Delete(delete) => delete::delete(delete),
            Self::List(list) => list::list(&list),
            Self::Incr(incr) => incr::incr(incr),
            Self::Add(add) => add_remove::only(add_remove::add(&add)?),
            Self::Remove(remove) => add_remove::only(add_remove::remove(&remove)?),
            Self::Conflicts(ConflictsCommand::List { prefix }) => {
                conflicts::list(prefix.as_deref())
            }
            Self::Conflicts(ConflictsCommand::Show { key }) => conflicts::show(&key),
            Self::Conflicts(ConflictsCommand::Resolve(resolve)) if resolve.take.is_none() => {
                conflicts::resolve(resolve)
            }
            Self::History(HistoryArgs { key: Some(key), limit: None, binary, .. }) => {
                Ok(history::history(binary.key(&key)?))
            }
            Self::Diff(diff) => diff::diff(&diff),
            Self::Compact(compact) => compact::compact(&compact),
            Self::Txn(txn) => txn::txn(txn),
            Self::Lease(LeaseCommand::Grant { ttl, id, once }) => {
                Ok(lease::grant(ttl, id).once(once))
            }
            Self::Lease(LeaseCommand::Show { id, binary }) => Ok(lease::show(id, binary)),
            Self::Lease(LeaseCommand::List { all }) => Ok(lease::list(all)),
            Self::Lease(LeaseCommand::Renew { id }) => Ok(lease::renew(id)),
            Self::Lease(LeaseCommand::Revoke { id, once, if_exists }) => {
                Ok(lease::revoke(id).once(once).if_exists(if_exists))
            }
            Self::Queue(QueueCommand::Push(push)) => queue::push_in_batch(&push),
            Self::Leader(leader) => leader::leader(&leader),
            Self::Wait(wait) => wait::wait(&wait),
            Self::Status(status) if !status.all => Ok(status::status()),
            Self::Members => Ok(status::members()),
            Self::Nodes => Ok(status::nodes()),
            Self::Secret(SecretArgs { action: Some(action) }) => secret::manage(&action),
            Self::Init(init) => Ok(init::init(&init)),
            Self::Member(member) => member::member(member),
            Self::Access(command) => access::access(command),
            Self::Mode(mode) => mode::mode(mode),
            Self::Upgrade(UpgradeCommand::Finalize) => Ok(upgrade::finalize()),
            Self::Explain(explain) => explain::explain(&explain),
            Self::Live => Ok(health::check(Request::Live)),
            Self::Ready => Ok(health::check(Request::Ready)),
            Self::Health(health) => Ok(health::health(health.backup_within)),
            Self::Metrics => Ok(PreparedRequest::new(Request::Metrics, |metrics: Metrics| {
                CommandOutput::new(TextOutput::plain(&metrics.text), metrics)
            })),
            Self::Sync(sync) => sync::sync(&sync),
            Self::Fault(fault) => fault::fault(fault),
            _ => Err(CliError::usage("this command is not allowed in a batch")
                .with_hint("see distdbctl batch --help")),
        }
    }
}
