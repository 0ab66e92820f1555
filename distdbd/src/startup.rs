//! Prepares a node's start: opens its files and its key, or checks the settings to bootstrap or
//! join a cluster.
//!
//! [`restore`] bootstraps from a backup, and [`recover`] continues after the loss of the majority.
//! [`check_config`] only checks whether a start would work.

pub(crate) mod check_config;
pub(crate) mod recover;
pub(crate) mod restore;
mod seed_check;

use std::fs::File;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use common::cluster::hello::PROTOCOL_MIN;
use common::cluster::limits::MEMORY_PARTS;
use common::config::{Config, Policy, Profile, SocketAudience};
use common::consensus::Raft;
use common::node::files::{RECORD, Scanned, Storage};
use common::node::{Identity, Node, ReplayError};
use common::storage::Disk;
use distdb_protocol::identity::ClusterId;
use distdb_protocol::sizes::{LOG_KEPT_BYTES, SEGMENT_BYTES_MIN, scaled};
use distdb_protocol::time::micros;
use distdb_store::kv::revision_jump::{RESTORE_PAUSE, wait_for_gap};
use nix::sys::statfs::{NFS_SUPER_MAGIC, statfs};

use crate::args::{DaemonArgs, FsyncMode, defaults_by_memory};
use crate::directories::{self, LOCK};
use crate::disk::integrity::{copy_detection, twin_mark};
use crate::disk::keyring::Keyring;
use crate::disk::settings_record::SettingsRecord;
use crate::disk::{self, DataDir, agent_dir, nocow_conversion, other_data};
use crate::join::seeds::JoinSeeds;
use crate::process::{DaemonError, memory};

/// An open data directory, with the state and the keys that were read from it.
pub(crate) struct OpenedDataDir {
    pub(crate) storage: Storage<DataDir>,
    pub(crate) found: Scanned,
    pub(crate) keyring: Keyring,
}

/// A restore or a recovery derives the new revision from the wall clock, so that it exceeds all
/// revisions used before. This warning is shown if the clock is too wrong for that.
const WRONG_CLOCK: &str = "this machine's clock is wrong, or behind the data, so revisions and \
    fencing tokens may be lower than after an earlier restore or recovery, or higher than after \
    the next one; check the clock, and reset any resource that checks tokens";

/// Returns the Unix time in microseconds, from which [`distdb_store::kv::revision_jump`] derives
/// revisions.
fn unix_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, micros)
}

/// Sleeps, and then returns the Unix time in microseconds, from which a restore or a recovery
/// derives its new revision.
///
/// That revision must be far above all earlier ones, which may have been derived from the clock
/// just before. Sleeping for [`RESTORE_PAUSE`] creates the gap. The sleep is extended by up to a
/// minute if that is enough to get well above `reached`, the highest revision so far.
fn unix_us_after_pause(reached: u64) -> u64 {
    let wait = wait_for_gap(reached, unix_us());
    if wait > RESTORE_PAUSE {
        tracing::info!("waiting {} s, as the revision has only just jumped", wait.as_secs() + 1);
    }
    std::thread::sleep(wait + RESTORE_PAUSE);
    unix_us()
}

/// Whether the node has neither data nor an enrolment, so that no service depends on its start yet.
pub(crate) fn is_empty(args: &DaemonArgs) -> bool {
    let is_absent = |path: &Path| path.join(RECORD).try_exists().is_ok_and(|exists| !exists);
    directories::data_dir(args).is_ok_and(|path| is_absent(&path) && !agent_dir::exists(&path))
}

/// Checks that a node without data has `--bootstrap`, a token or a secret, so that it can create or
/// join a cluster.
pub(crate) fn check_way_in(args: &DaemonArgs, seeds: &JoinSeeds) -> Result<(), DaemonError> {
    if args.bootstrap || seeds.token.is_some() || seeds.secret.is_some() {
        return Ok(());
    }
    let node = &args.node;
    let listen = &args.listen;
    Err(DaemonError::Configuration(anyhow!(
        "the data directory is empty; create a cluster, or join one with a token from \
         distdbctl member invite:\n  \
         distdbd --node {node} --listen {listen} --bootstrap\n  \
         distdbd --node {node} --listen {listen} --join TOKEN\n\
         With --secret-file, all machines have the same flags; see distdbctl help cluster"
    )))
}

/// Checks `--moved`, which allows a start from a copied data directory. Fails if the directory
/// holds no data, unless `--bootstrap` asks for a new cluster, and warns if it is not a copy. Call
/// this before opening the directory. Once opened, a copy can no longer be told from an original.
pub(crate) fn check_moved(args: &DaemonArgs, path: &Path) -> anyhow::Result<()> {
    if !args.moved {
        return Ok(());
    }
    let is_original = |mut lock: File| copy_detection::needed_mark(path, &mut lock, false).is_ok();
    if path.join(RECORD).try_exists().is_ok_and(|exists| !exists) {
        let problem = format!(
            "--moved is set, but {} holds no node's data; check that the move has finished, and \
             that its disk is mounted",
            path.display()
        );
        anyhow::ensure!(args.bootstrap, "{problem}. For a new node, remove the flag");
        tracing::warn!("{problem}");
    } else if !twin_mark::exists(path) && File::open(path.join(LOCK)).is_ok_and(is_original) {
        tracing::warn!(
            "--moved is not needed, and would let this node start from an old copy of its data; \
             remove the flag or DISTDB_MOVED"
        );
    }
    Ok(())
}

/// Warns if the data directory is on NFS. If it does not exist yet, checks its nearest ancestor.
pub(crate) fn warn_of_nfs(data_dir: &Path) {
    let path = std::path::absolute(data_dir).unwrap_or_default();
    let file_system = path.ancestors().find_map(|ancestor| statfs(ancestor).ok());
    if file_system.is_some_and(|found| found.filesystem_type() == NFS_SUPER_MAGIC) {
        tracing::warn!(
            "{} is on NFS, which is not supported; use a local disk for --data-dir",
            path.display()
        );
    }
}

/// Opens the data directory, and reads the node's files.
pub(crate) fn read(
    args: &DaemonArgs,
    path: &Path,
) -> Result<(Storage<DataDir>, Scanned), DaemonError> {
    let sync = args.fsync == FsyncMode::Always;
    let disk = DataDir::open(path.to_owned(), sync, args.moved)?;
    let converted = nocow_conversion::convert(path, sync, args.moved);
    let converted = converted.with_context(|| format!("can't rewrite files in {}", path.display()));
    converted.map_err(DaemonError::at_start)?;
    let segment_bytes = args.segment_size.min((disk.total_bytes() / 32).max(SEGMENT_BYTES_MIN));
    let opened = Storage::scan(disk, &args.node, segment_bytes);
    let (storage, found, warnings) =
        opened.map_err(|error| disk::failure(path, &args.node, error))?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    // A node that was found to run twice, as two processes with one identity, gets a marker file
    // that keeps it out of the cluster. Remove the marker if the operator has passed `--moved`.
    // Also remove it if the node's data is gone, since it then starts as a new member.
    if (args.moved || found.identity.is_none()) && twin_mark::exists(path) {
        twin_mark::clear(path)?;
        tracing::warn!("this node is no longer marked as a twin; its twin must never run again");
    }
    Ok((storage, found))
}

/// Opens the data directory, and decides between resuming, bootstrapping and joining.
pub(crate) fn open(
    args: &DaemonArgs,
    path: &Path,
    seeds: &JoinSeeds,
) -> Result<OpenedDataDir, DaemonError> {
    if args.fsync == FsyncMode::Never {
        tracing::warn!(
            "--fsync never is for tests only: a system crash may lose acknowledged writes and let \
             this node vote twice in a term"
        );
    }
    let (storage, mut found) = read(args, path)?;
    let known = found.identity.as_ref().map(|identity| &identity.broadcast);
    let cluster = known.map(|known| known.cluster);
    let settings = SettingsRecord::of(args, seeds.token.as_ref(), cluster);
    if known.is_some() {
        settings.check(path).map_err(DaemonError::Configuration)?;
    }
    match (known, &seeds.token) {
        (Some(known), Some(token)) if token.cluster != known.cluster => tracing::warn!(
            "--join is ignored: this node belongs to a different cluster than the token. To join, \
             stop it and start it with an empty data directory; its data stays in {}",
            path.display(),
        ),
        (None, _) => {
            if let Some(found) = other_data::describe(path, &args.node) {
                tracing::warn!("{found}");
            }
            check_way_in(args, seeds)?;
        }
        (Some(_), _) => {}
    }
    let own = known.and_then(|known| known.members.iter().find(|member| member.id == known.node));
    let keyring = Keyring::open(path, own.map(|member| member.keys))?;
    if known.is_none() && args.bootstrap {
        let cluster = ClusterId(rand::random());
        let id = keyring.first_id();
        let mode = args.mode.into();
        found.identity = Some(Identity::bootstrap(id, args.node.clone(), cluster, mode));
    }
    let cluster = found.identity.as_ref().map(|identity| identity.broadcast.cluster);
    let settings = SettingsRecord::of(args, seeds.token.as_ref(), cluster);
    settings.save(path, args.fsync == FsyncMode::Always);
    Ok(OpenedDataDir { storage, found, keyring })
}

/// Logs the memory limit, the history size and the storage quota, in bytes. They depend on the
/// machine's memory and disk size.
pub(crate) fn log_limits(args: &DaemonArgs, disk_bytes: u64) {
    let keeping = args.keeping().on(disk_bytes);
    let memory = args.quota.is_none().then(defaults_by_memory::memory_bytes);
    let quota =
        keeping.quota_bytes.into_iter().chain(memory.map(|bytes| bytes / MEMORY_PARTS)).min();
    let history = keeping.bytes;
    tracing::info!(memory = memory::limit_bytes(), history, quota, "limits");
}

/// Builds the node's core from its settings, and replays the stored state into it. `disk_bytes`,
/// the size of the disk, limits the history, the quota and the log.
pub(crate) fn core(
    args: &DaemonArgs,
    found: Scanned,
    storage: &Storage<impl Disk>,
    keyring: &Keyring,
    disk_bytes: u64,
    (address, socket): (String, SocketAudience),
) -> Result<Node, DaemonError> {
    let known = found.identity.as_ref().map(|identity| identity.broadcast.node);
    let keeping = args.keeping().on(disk_bytes);
    let policy = Policy { socket, ..args.policy() };
    let log_kept_bytes = scaled(LOG_KEPT_BYTES, policy.memory_bytes)
        .min(usize::try_from(keeping.log_bytes).unwrap_or(usize::MAX));
    let has_profile = policy.profile != Profile::default();
    let config = Config {
        node: known.unwrap_or(keyring.first_id()),
        key: keyring.used.public,
        name: args.node.clone(),
        address,
        heartbeat_interval: args.heartbeat_interval,
        election_timeout: args.election_timeout,
        mode: args.mode.into(),
        seating: args.seating(),
        snapshot_every: args.snapshot_every,
        log_kept_bytes,
        causal_log_bytes: log_kept_bytes,
        keeping,
        seed: rand::random(),
        is_traced: args.trace.is_some(),
        policy,
    };
    let gossiped = found.identity.as_ref().filter(|identity| !identity.mode.has_log());
    let gossiped = gossiped.map(|identity| identity.broadcast.members.version());
    let node = Node::replay(config, found, storage).map_err(|error| {
        let is_unread = matches!(error, ReplayError::Storage(_));
        let what =
            if is_unread { "can't read the log" } else { "the data directory is inconsistent" };
        DaemonError::Broken(anyhow!(error).context(what))
    })?;
    if let Some(raft) = node.raft().filter(|raft| raft.is_outdated()) {
        let version = raft.version();
        return Err(DaemonError::Configuration(anyhow!(
            "the cluster was upgraded to version {version}, and can't be downgraded; install the \
             newer distdbd"
        )));
    }
    if let Some(version @ 1..PROTOCOL_MIN) = node.raft().map(Raft::version).or(gossiped) {
        log_raise(version, node.raft().is_some(), args);
    }
    if node.cluster().is_some() && node.raft().is_none() && has_profile {
        tracing::warn!(
            "--zone, --observer, --seat-after and --forget-after have no effect in a broadcast cluster"
        );
    }
    Ok(node)
}

/// Logs what the raise of the old cluster version `version` changes, because nobody requests it.
fn log_raise(version: u32, has_log: bool, args: &DaemonArgs) {
    tracing::warn!(
        "the cluster is at version {version}, and will be raised to {PROTOCOL_MIN}; after that, no \
         release before 0.8.0 can run it"
    );
    if has_log {
        tracing::warn!(
            "unless there are access rules for users, the raise grants admin to the groups of the \
             members' sockets; to narrow that, see distdbctl help security"
        );
    }
    if version < 3 && has_log && args.history_age.is_none() {
        tracing::warn!(
            "history, with any deleted secrets, is now kept for 30 days instead of one hour; see \
             --history-age"
        );
    }
}
