//! `--restore`: bootstraps a cluster from a backup.

use std::io::{self, BufReader};
use std::path::Path;

use anyhow::{Context, anyhow, bail};
use common::consensus::configuration::{Configuration, SEATS_MAX};
use common::modes::raft;
use common::node::files::RECORD;
use common::node::{Identity, Record};
use common::storage::{Owner, Save};
use distdb_protocol::access::PACKAGED_GROUP;
use distdb_protocol::ops::keys::Moment;
use distdb_protocol::term::{EntryId, Index, Term};
use distdb_protocol::time::show_unix_ms;
use distdb_store::backup::{
    Contents, Doubt, REVISION_GAP, Restored, restore, restore_moment, successor,
};
use distdb_store::kv::agents::SERVICE_HOLD;
use distdb_store::kv::revision_jump::{clock_reading, index_from, revision_after};

use crate::args::{self, DaemonArgs, FsyncMode, input_file};
use crate::disk::integrity::old_format;
use crate::disk::keyring::Keyring;
use crate::disk::settings_record::SettingsRecord;
use crate::disk::{self, backup_identity, snapshot_file};
use crate::join::seeds::JoinSeeds;
use crate::process::DaemonError;
use crate::startup::{self, OpenedDataDir, seed_check};

/// Opens the data directory. If it is empty and `--restore` is set, restores the backup into it
/// first.
pub(crate) fn open(
    args: &DaemonArgs,
    path: &Path,
    seeds: &JoinSeeds,
) -> Result<OpenedDataDir, DaemonError> {
    let Some((Restored { mut contents, reached, .. }, warnings)) = backup_to_restore(args, path)?
    else {
        return open_existing(args, path, seeds);
    };
    if !args.restore_only {
        seed_check::refuse_live_cluster(args, seeds)?;
    }
    let shown_hash = format!("{:016x}", contents.hash());
    if contents.mode.has_log() {
        add_missing_rules(args, &mut contents);
    }
    let held = contents.state.hold_services_of_agents();
    let awaited = contents.state.agents.awaited_count();
    let hash = contents.hash();
    let revision = contents.state.revision;
    let reached = reached.max(args.revision_above.unwrap_or(0));
    let mut contents = write_data_dir(args, path, contents, reached)?;
    // Verify the restore: read the files back, and compare their hash with that of the backup.
    let mut start = startup::open(args, path, seeds)?;
    if let Some((raft, causal)) =
        start.found.snapshot.as_ref().zip(start.found.causal_snapshot.as_ref())
    {
        contents.state = raft.state.clone();
        contents.causal = causal.clone();
    }
    if contents.hash() != hash {
        return Err(DaemonError::Broken(anyhow!("the restored data differs from the backup")));
    }
    let time = show_unix_ms(contents.unix_ms);
    tracing::info!(revision, %time, hash = %shown_hash, "restored a backup, and created a new cluster");
    tracing::info!("agents need new tokens; see distdbctl help restore");
    if contents.voters.is_none() && contents.mode.has_log() {
        tracing::info!("the backup has no member seats or leader-zone, so set them again");
    }
    if awaited > 0 {
        tracing::warn!("{awaited} agents wait for a new token; distdbctl explain names them");
    }
    if held > 0 {
        let minutes = SERVICE_HOLD.as_secs() / 60;
        tracing::warn!(
            "{held} leases of agents' services last {minutes} minutes, or until one TTL after their \
             agent has enrolled; dead services stay listed meanwhile"
        );
    }
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    if args.restore_only && contents.broadcast.keys() > 0 {
        tracing::warn!(
            keys = contents.broadcast.keys(),
            "keys in broadcast mode are only in memory, so this directory does not have them; to \
             get them, start the node with --restore and an empty directory"
        );
    }
    start.found.broadcast = contents.broadcast;
    Ok(start)
}

/// Adds the access rules that the users of a cluster from before version 6 did not need.
fn add_missing_rules(args: &DaemonArgs, contents: &mut Contents) {
    if !contents.state.rules.bind_local_users() {
        let own = args.socket_group.iter().map(|group| format!("@{group}"));
        let own = own.filter(|group| group != PACKAGED_GROUP);
        let groups: Vec<_> = own.chain([PACKAGED_GROUP.to_owned()]).collect();
        contents.state.keep_open_to(&groups);
        tracing::info!(
            "the backup has no rules for users, so admin is granted to {}; see distdbctl help \
             security",
            groups.join(" and ")
        );
    }
    if contents.state.keep_open_to_dns() {
        tracing::info!("the backup has no rule for distdb-dns, so it may now read services/");
    }
}

/// Opens a data directory without restoring a backup.
///
/// If `--restore-only` has filled the directory and the node has never run, this also raises the
/// revision. A restore derives its revision from the wall clock, so that it exceeds all earlier
/// ones. But another restore may have run since, so the revision is derived again from the current
/// time.
fn open_existing(
    args: &DaemonArgs,
    path: &Path,
    seeds: &JoinSeeds,
) -> Result<OpenedDataDir, DaemonError> {
    let mut start = startup::open(args, path, seeds)?;
    // Check whether the snapshot was written by a restore. Only such a snapshot has Raft term 1,
    // because a node's first election is in term 2.
    let restored = start.found.snapshot.as_mut().filter(|snapshot| snapshot.last.term == Term(1));
    let (Some(snapshot), Some(owner)) = (restored, start.storage.owner()) else { return Ok(start) };
    if !start.storage.is_log_empty().map_err(|error| disk::failure(path, &args.node, error))? {
        return Ok(start);
    }
    // The argument is a revision that the new one must exceed by far, which may take a longer
    // sleep. Pass 0, because `--restore-only` has already raised the revision far above the
    // backup's.
    let unix_us = startup::unix_us_after_pause(0);
    let revision = snapshot.state.revision;
    snapshot.state.revision = clock_reading(revision, unix_us).unwrap_or(0).max(revision);
    snapshot.last.index = Index(index_from(snapshot.last.index.0 + 1, unix_us));
    let written = snapshot_file::write(path, owner, &*snapshot, args.fsync == FsyncMode::Always);
    written.map_err(DaemonError::of_write)?;
    drop(start);
    startup::open(args, path, seeds)
}

/// For `--check-config`: restores the backup in memory only, and logs its warnings.
pub(crate) fn check(args: &DaemonArgs, path: &Path) -> Result<(), DaemonError> {
    let warnings = backup_to_restore(args, path)?.map(|(_, warnings)| warnings);
    for warning in warnings.iter().flatten() {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Reads the backup of `--restore`, and returns it with its warnings. Returns `None` if the flag is
/// not set, or the data directory is not empty.
fn backup_to_restore(
    args: &DaemonArgs,
    path: &Path,
) -> Result<Option<(Restored, Vec<Doubt>)>, DaemonError> {
    let Some(backup) = &args.restore else {
        if args.revision_above.is_none() {
            return Ok(None);
        }
        let misused = "--revision-above needs --restore PATH, or distdbd recover";
        if !path.join(RECORD).exists() {
            return Err(DaemonError::Configuration(anyhow!(misused)));
        }
        // The node already has data, so `--revision-above` is left over from an earlier restore or
        // recovery. It must not prevent a start.
        tracing::warn!("{misused}, and is ignored; remove it");
        return Ok(None);
    };
    if path.join(RECORD).exists() {
        old_format::check(path)?;
        let why = format!("{} is not empty, so the backup is not restored", path.display());
        if args.restore_only {
            return Err(DaemonError::Configuration(anyhow!(why)));
        }
        SettingsRecord::of(args, None, None).check(path).map_err(DaemonError::Configuration)?;
        tracing::warn!(
            "--restore is ignored: {why}. Remove the flag, or a reinstall creates a second cluster. \
             To restore, stop all members and move their data aside; see distdbctl help restore"
        );
        return Ok(None);
    }
    let at = args.at.as_deref().map(args::moment).transpose();
    let at = at.map_err(|why| DaemonError::Configuration(anyhow!("--at or DISTDB_AT: {why}")))?;
    let restored = read_backup(backup, at).and_then(refuse_older_state);
    let restored = restored.with_context(|| format!("can't restore {}", backup.display()));
    restored.map(Some).map_err(DaemonError::Configuration)
}

/// Fails if the backup does not cover the time of `--at`.
fn refuse_older_state(read: (Restored, Vec<Doubt>)) -> anyhow::Result<(Restored, Vec<Doubt>)> {
    let Restored { contents, uncovered: Some(doubt), .. } = &read.0 else { return Ok(read) };
    let revision = contents.state.revision;
    bail!("{doubt}; to restore the last state before that time, use --at {revision}")
}

fn read_backup(path: &Path, until: Option<Moment>) -> anyhow::Result<(Restored, Vec<Doubt>)> {
    let file = input_file::open(path)?;
    if !path.is_dir() {
        let restored = restore(BufReader::new(file), io::empty(), until)?;
        let warnings = Vec::from_iter(restored.clock_doubt(until));
        return Ok((restored, warnings));
    }
    let open = |file: &str| input_file::open(&path.join(file)).map(BufReader::new);
    Ok(restore_moment(&backup_identity::chains_in(path)?, until, open)?)
}

/// Writes the backup as the files of a new cluster's first member. The node's identity record is
/// written last, so the directory counts as empty until all data is there.
///
/// Returns `contents` without the raft and causal data, which have moved into the files.
fn write_data_dir(
    args: &DaemonArgs,
    path: &Path,
    mut contents: Contents,
    reached: u64,
) -> Result<Contents, DaemonError> {
    let (mut storage, found) = startup::read(args, path)?;
    if found.identity.is_some() {
        return Err(DaemonError::Configuration(anyhow!("{} is not empty", path.display())));
    }
    let keyring = Keyring::open(path, None)?;
    SettingsRecord::of(args, None, None).save(path, args.fsync == FsyncMode::Always);
    let owner = Owner { cluster: successor(&contents, rand::random()), node: keyring.first_id() };
    let failed = |error| DaemonError::at_start(anyhow::Error::new(error).context("can't restore"));
    if contents.mode.has_log() {
        let empty = distdb_store::kv::state::State::new(contents.mode);
        let mut state = std::mem::replace(&mut contents.state, empty);
        let unix_us = startup::unix_us_after_pause(reached);
        state.revision = revision_after(reached, REVISION_GAP, unix_us);
        let is_by_clock = clock_reading(reached, unix_us) == Some(state.revision);
        if !is_by_clock || unix_us / 1_000 < contents.unix_ms {
            tracing::warn!("{}", startup::WRONG_CLOCK);
        }
        let least = contents.index + if is_by_clock { 1 } else { REVISION_GAP };
        let last = EntryId { term: Term(1), index: Index(index_from(least, unix_us)) };
        let saved = contents.voters.as_ref();
        let seats = saved.filter(|_| args.seats.is_none()).map(|saved| saved.seats);
        let configuration =
            Configuration::alone(owner.node, args.node.clone(), keyring.used.public)
                .with_seats(seats.unwrap_or(args.seating().seats).clamp(1, SEATS_MAX))
                .with_leader_zone(saved.and_then(|saved| saved.leader_zone.as_deref()));
        let raft = raft::snapshot::Snapshot { last, configuration, state };
        let sync = args.fsync == FsyncMode::Always;
        storage.mark_version(raft.configuration.version()).map_err(failed)?;
        snapshot_file::write(path, owner, &raft, sync).map_err(failed)?;
        snapshot_file::write(path, owner, &std::mem::take(&mut contents.causal), sync)
            .map_err(failed)?;
    }
    let identity = Identity::bootstrap(owner.node, args.node.clone(), owner.cluster, contents.mode);
    storage.save(&[Record::Identity(Box::new(identity))]).map_err(failed)?;
    Ok(contents)
}
