//! Backs up a daemon of data format 2, for migration. Such a daemon has no `backup` operation, so
//! the backup is built from ordinary reads. Nothing is written to the cluster.
//!
//! 1. A watch from the start of history records which keys in raft mode change at which revisions.
//! 2. All keys are listed, page by page. The pages have different revisions, because such a daemon
//!    lists at a past revision only prefixes that have a single mode.
//! 3. The leases are listed in one request, whose revision becomes the revision of the backup.
//! 4. Keys that have changed between their page and that revision are read again, at that revision.
//! 5. The history of each changed key is read. If the daemon compacts it meanwhile, the backup's
//!    history starts later.
//!
//! No operation lists locks. Their names come from `--lock`, and from a search of the daemon's
//! files, if this user may read them. The holder of each lock is then requested from the daemon, so
//! a wrong name does no harm.
//!
//! Beside the keys in raft mode and the mode of each prefix, the backup holds:
//!
//! - The history that the daemon still has, except for prefixes that have left raft mode. Authors
//!   appear as `UID@unknown`. Changes at the compaction revision have no previous value. The daemon
//!   is slow to read a revision that changed thousands of keys.
//! - The ids and remaining times of leases. After a restore, deleting a `--ttl` key no longer
//!   revokes its lease.
//! - Each lock's first holder and token. A lock is exclusive unless the files show it as shared.
//!   New tokens are higher than all old ones. Fenced writes refuse the token of a released lock.
//! - This node's copy of the other modes, with counters, sets and up to 2 MiB of siblings per key.
//!   Values that a resolver such as `lww` hides are dropped.
//!
//! # Not done
//!
//! - Keys in causal and broadcast mode are not a point-in-time snapshot: each page is read at its
//!   own time. A note warns if they were written during the copy.
//! - Without a majority the daemon lists no leases, so a stale backup has neither them nor locks.
//! - The daemon shows only the first holder of a lock, and no `once` ids. Notes count the rest.

mod bulk;
mod changes;
mod history_items;
mod locks;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use distdb_protocol::client::{Patience, retry};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, ModeTable, Resolver};
use distdb_protocol::ops::backup::Backup;
use distdb_protocol::ops::bytes;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{self, Moment, Range, Read};
use distdb_protocol::ops::locks::{Leader, LeaseList, Sharing};
use distdb_protocol::ops::reply::{self, Get, Holder, Leases, List};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{PeerState, Status};
use distdb_protocol::ops::watching::EventKind;
use distdb_protocol::time::millis;
use distdb_store::backup::Contents;
use distdb_store::backup::builder::{Builder, Entry, Item, Sibling, Source};
use distdb_store::kv::lock::Claim;
use serde::de::IgnoredAny;

use crate::cmd::cluster::backup::format2::bulk::{BATCH_MAX, LegacyBackupConnection};
use crate::cmd::cluster::backup::format2::changes::{BackupChangeRecorder, RecordedKeyChange};
use crate::cmd::cluster::backup::format2::history_items::{HistoryPage, to_backup_items};
use crate::cmd::cluster::backup::format2::locks::{LockClaimsByName, data_directory, lock_names};
use crate::connect::client::{CliNodeClient, decode};
use crate::connect::interrupt;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};

/// How many times the backup of a version 0.1 daemon is attempted. A failover, a change of a
/// prefix's mode or a compaction can abort an attempt.
const ATTEMPTS_MAX: usize = 8;

/// The pause before an aborted backup is attempted again: about half the time of a leader election.
const PAUSE: Duration = Duration::from_millis(500);

/// When a daemon of release 0.1 is backed up, lease ids are fetched only for this many of each
/// key's latest values.
///
/// Each id costs an extra read. Reading far back in a key's history is slow, because the daemon
/// walks through all newer values.
const VERSIONS_READ_MAX: usize = 500;

/// The most keys that are named in one of the backup's warnings. The rest are only counted.
const KEYS_PER_NOTE_MAX: usize = 10;

/// The backup of a version 0.1 daemon (data format 2), assembled from ordinary reads. `notes` are
/// warnings for the user about what the backup lacks.
#[derive(Debug)]
pub(super) struct MigratedBackup {
    pub(super) contents: Contents,
    pub(super) notes: Vec<String>,
}

/// Backs up a daemon of version 0.1, which has no `backup` operation, through ordinary reads.
///
/// Such a daemon can't list its locks. Their names are taken from `locks` (the values of `--lock`),
/// and from a search of the daemon's files.
pub(super) fn migrate(
    client: &CliNodeClient,
    spec: &Backup,
    locks: &[Key],
) -> Result<MigratedBackup, CliError> {
    let read = spec.read.filter(|read| *read != Read::Linearizable).map(|_| Read::Stale);
    let attempt = || LegacyBackupAttempt::begin(client, read)?.run(!spec.no_history, locks);
    let mut attempts = 1;
    loop {
        let error = match attempt() {
            Ok(migrated) => return Ok(migrated),
            Err(error) => error,
        };
        let is_spoiled =
            matches!(error.code, CliErrorCode::Node(ErrorCode::Compacted | ErrorCode::Busy));
        if attempts == ATTEMPTS_MAX && is_spoiled {
            return Err(error.with_hint(
                "the data changes faster than it can be copied; stop the cluster's clients",
            ));
        }
        if attempts == ATTEMPTS_MAX && error.code == CliErrorCode::Node(ErrorCode::NoLeader) {
            let hint = "start the other nodes; if they are lost, --read stale copies this one";
            return Err(error.with_hint(hint));
        }
        if attempts == ATTEMPTS_MAX || !is_spoiled && !client.may_pass(&error, Patience::Failover) {
            return Err(error);
        }
        interrupt::pause(PAUSE)
            .map_err(|_| CliError::new(LocalErrorCode::Interrupted, "interrupted"))?;
        attempts += 1;
    }
}

/// One attempt to back up a daemon of version 0.1 (data format 2), with the data copied so far.
struct LegacyBackupAttempt {
    daemon: LegacyBackupConnection,
    /// The consistency of the backup's reads: `None` for linearizable, or `Some(Stale)` if the user
    /// accepts this node's possibly outdated data.
    read: Option<Read>,
    /// Whether the backup includes leases. `false` if the node can't reach the majority that it
    /// needs to list them.
    has_leases: bool,
    /// The node's status when this backup attempt began.
    status: Status,
    modes: ModeTable,
    /// The keys in raft mode that were copied so far, each with its latest version.
    keys: BTreeMap<Key, Entry>,
    /// Everything in the backup except the current keys in raft mode: the mode of each prefix,
    /// leases, locks, history, and the keys in causal or broadcast mode.
    items: Vec<Item>,
    notes: Vec<String>,
}

impl LegacyBackupAttempt {
    fn begin(client: &CliNodeClient, read: Option<Read>) -> Result<Self, CliError> {
        let mut daemon = LegacyBackupConnection::open(client)?;
        // Do a dummy read first. On a node that has just started or joined, it blocks until the
        // node has caught up, so the status that is fetched next is current.
        daemon.call::<List>(Request::List(Range { limit: Some(1), read, ..Range::new() }))?;
        let status: Status = daemon.call(Request::Status)?;
        let modes = retry::modes_of(&status).ok_or_else(decode::contradictory)?;
        let rows = modes.rows().iter();
        let items = rows.map(|(prefix, rule)| Item::Mode { prefix: prefix.clone(), rule: *rule });
        let items = items.collect();
        Ok(Self {
            daemon,
            read,
            has_leases: true,
            status,
            modes,
            keys: BTreeMap::new(),
            items,
            notes: Vec::new(),
        })
    }

    fn run(mut self, has_history: bool, locks: &[Key]) -> Result<MigratedBackup, CliError> {
        let floor = self.status.raft.as_ref().map(|raft| raft.floor).filter(|_| has_history);
        let first = self.status.revision + 1;
        let mut changes =
            BackupChangeRecorder::begin(&self.daemon, &self.modes, floor.unwrap_or(first))?;
        self.note_unreplicated_writes();
        let clocks = self.clocks()?;
        self.copy_keys(&mut changes)?;
        if self.clocks()? != clocks {
            self.note(
                "keys in causal or broadcast mode were written during the copy, so it is not a \
                 point-in-time snapshot",
            );
        }
        let cluster = self.status.cluster.ok_or_else(decode::contradictory)?;
        let mut source = Source::new(cluster, self.status.node.clone(), self.modes.mode_of(""), 0);
        if self.status.raft.is_some() {
            source.revision = self.copy_leases_and_locks(locks)?;
            changes.end_at(source.revision)?;
            if changes.floor > first {
                let message = "history was compacted before the keys were copied";
                return Err(Failure::new(ErrorCode::Compacted, message).into());
            }
            self.update_keys(&changes.of_keys, source.revision)?;
            if !self.has_leases {
                self.detach_leases();
            }
            self.note_released_locks(&changes, source.revision);
        }
        if floor.is_some() {
            source.floor = Some(self.copy_history(&changes, source.revision)?);
            self.note_unwatched_history(&changes);
        }
        self.finish(source)
    }

    fn has_mode(&self, mode: Mode) -> bool {
        self.modes.rows().iter().any(|(_, rule)| rule.mode() == mode)
    }

    /// Warns that the backup may miss writes in causal or broadcast mode. In these modes, an
    /// acknowledged write may exist only on another member, or may not be applied here yet.
    fn note_unreplicated_writes(&mut self) {
        let has_broadcast = self.has_mode(Mode::Broadcast);
        if !has_broadcast && !self.has_mode(Mode::Causal) {
            return;
        }
        // List the peers that may have writes which this node lacks: those that are down, syncing
        // or ahead. In broadcast mode, `peer.lag` says how far a peer is ahead of this node. Ignore
        // `lag` if this node is the Raft leader, where it means how far the peer is behind.
        let shows_lag = has_broadcast && self.status.role != "leader";
        let members = self.status.peers.iter().filter_map(|peer| match peer.state {
            PeerState::Up if shows_lag && peer.lag > 0 => Some(format!("{} (ahead)", peer.name)),
            PeerState::Up => None,
            PeerState::Syncing | PeerState::Down => {
                Some(format!("{} ({})", peer.name, peer.state.as_str()))
            }
        });
        let members = members.collect::<Vec<_>>().join(", ");
        if !members.is_empty() {
            self.note(format!(
                "not kept: writes in causal or broadcast mode, if any, that are only on {members}; \
                 start all members, run distdbctl sync on this node, and repeat the backup"
            ));
        }
        let waiting = self.status.causal.as_ref().map_or(0, |causal| causal.waiting);
        if waiting > 0 {
            self.note(format!(
                "not kept: {waiting} writes in causal mode that wait for earlier ones; run \
                 distdbctl sync on this node, and repeat the backup"
            ));
        }
    }

    /// Returns the node's logical clocks for causal mode and for broadcast mode. They advance with
    /// each write, so comparing two results shows whether keys were written during the backup.
    fn clocks(&mut self) -> Result<(Option<String>, u64), CliError> {
        let status: Status = self.daemon.call(Request::Status)?;
        let rows = self.modes.rows().iter().filter(|(_, rule)| rule.mode() == Mode::Broadcast);
        let broadcast =
            match rows.filter_map(|(prefix, _)| Key::try_from(prefix.as_str()).ok()).next() {
                Some(key) => self.daemon.call_at::<IgnoredAny>(Request::get(key, None))?.1,
                None if status.raft.is_none() => status.revision,
                None => 0,
            };
        Ok((status.causal.map(|causal| causal.clock), broadcast))
    }

    fn copy_keys(&mut self, changes: &mut BackupChangeRecorder) -> Result<(), CliError> {
        let read = self.read;
        let mut start = None;
        let mut cut = Vec::new();
        let mut resolved = Vec::new();
        loop {
            let page: List =
                self.daemon.call(Request::List(Range { start, read, ..Range::new() }))?;
            let mut with_siblings = Vec::new();
            for item in page.items {
                let rule = self.modes.rule_of(item.key.as_str());
                if rule.mode() == Mode::Raft {
                    self.keys.insert(item.key.clone(), entry(item)?);
                } else if matches!(rule.resolver(), Some(Resolver::Siblings | Resolver::Set)) {
                    with_siblings.push(Request::get(item.key, None));
                } else {
                    let may_hide = matches!(
                        rule.resolver(),
                        Some(Resolver::Lww | Resolver::Max | Resolver::Min)
                    );
                    resolved.extend(may_hide.then(|| item.key.clone()));
                    self.items.push(Item::Value(entry(item)?));
                }
            }
            for got in self.daemon.call_all::<Get>(with_siblings)? {
                self.items.extend(causal_item(got?.0, &mut cut)?);
            }
            changes.take_ready()?;
            let Some(next) = page.next else { break };
            start = Some(next.to_string());
        }
        self.note_keys("not kept: siblings or elements beyond the first 2 MiB of", &cut);
        self.note_keys("not kept: concurrent values, if any, that a resolver hides in", &resolved);
        Ok(())
    }

    /// Adds the leases and locks to the backup. Returns the revision at which the leases were
    /// listed, which becomes the backup's revision.
    ///
    /// Listing leases needs a quorum. Without one, a backup that allows stale reads omits leases
    /// and locks, and gets the node's current revision.
    fn copy_leases_and_locks(&mut self, named: &[Key]) -> Result<u64, CliError> {
        if self.read.is_some() && !self.has_majority()? {
            return self.skip_leases_and_locks();
        }
        let list = || Request::LeaseList(LeaseList::new());
        let ids =
            |all: &Leases| all.leases.iter().map(|listed| listed.lease).collect::<BTreeSet<_>>();
        let directory = data_directory(&self.daemon.client);
        let mut names = LockClaimsByName::new();
        if let Some(directory) = &directory
            && self.claims()? > 0
        {
            names = lock_names(directory, &ids(&self.daemon.call(list())?));
        }
        for name in named {
            names.entry(name.clone()).or_default();
        }
        names.retain(|name, _| self.modes.mode_of(name.as_str()) == Mode::Raft);
        let (leases, revision) = self.daemon.call_at::<Leases>(list())?;
        let held = self.copy_locks(names, &ids(&leases), revision)?;
        let free: Vec<_> = named.iter().filter(|name| !held.contains_key(*name)).cloned().collect();
        self.note_keys("these locks, given with --lock, are not held:", &free);
        let unseen = self.claims()?.saturating_sub(held.values().sum());
        if unseen > 0 {
            let advice = match directory {
                Some(_) => "stop the clients that take locks, and repeat the backup",
                None => "run this command as root on the daemon's machine",
            };
            self.note(format!(
                "not kept: {unseen} holders or waiters of locks whose names were not found; \
                 {advice}, or name them with --lock NAME"
            ));
        }
        // Deleting a key that was written with `put --ttl` also revokes its lease. The backup can't
        // preserve that, because the version 0.1 daemon doesn't show which leases came from
        // `--ttl`. So warn if any lease has keys.
        if leases.leases.iter().any(|listed| listed.keys_count > 0) {
            self.note(
                "not kept: the automatic revocation of the lease of a --ttl key, if any, when the \
                 key is deleted",
            );
        }
        self.items.extend(leases.leases.iter().map(|listed| Item::Lease {
            id: listed.lease,
            ttl_ms: listed.ttl_ms,
            remaining_ms: listed.remaining_ms,
        }));
        Ok(revision)
    }

    /// Whether the node can reach a majority of the voters. It needs one to list leases, even if
    /// the backup otherwise uses stale reads.
    fn has_majority(&self) -> Result<bool, CliError> {
        use ErrorCode::{LeaderLost, NoLeader, NoQuorum, Timeout};
        if self.status.leader.is_none() {
            return Ok(false);
        }
        // Use a separate connection, so that a late answer is not mistaken for that of another
        // request.
        let mut daemon = LegacyBackupConnection::open(&self.daemon.client)?;
        match daemon.call::<IgnoredAny>(Request::LeaseList(LeaseList::new())) {
            Ok(_) => Ok(true),
            Err(error)
                if matches!(
                    error.code,
                    CliErrorCode::Node(LeaderLost | NoLeader | NoQuorum | Timeout)
                ) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// For a node without a majority: warns that the backup lacks leases and locks, and may lack
    /// the latest writes. Returns the node's current revision.
    fn skip_leases_and_locks(&mut self) -> Result<u64, CliError> {
        let Status { revision, raft, .. } = self.daemon.call(Request::Status)?;
        self.note(format!(
            "not kept: writes in raft mode after revision {revision}, if any; this node has no \
             majority, so copy the node with the highest revision"
        ));
        if let Some(raft) = raft.filter(|raft| raft.leases > 0) {
            self.note(format!(
                "not kept: {} leases and {} lock holders or waiters; listing them needs a majority",
                raft.leases, raft.claims
            ));
        }
        self.has_leases = false;
        Ok(revision)
    }

    /// Adds the locks in `names` to the backup, each with only its first holder: a version 0.1
    /// daemon doesn't reveal further holders or waiters, only their number. Returns the number of
    /// holders plus waiters for each lock that is held.
    fn copy_locks(
        &mut self,
        names: LockClaimsByName,
        leases: &BTreeSet<LeaseId>,
        revision: u64,
    ) -> Result<BTreeMap<Key, u64>, CliError> {
        let requests = names.keys().map(|name| Request::Leader(Leader::new(name.clone())));
        let holders = self.daemon.call_all::<Holder>(requests.collect())?;
        let mut held = BTreeMap::new();
        let mut contended = Vec::new();
        let mut unsure = Vec::new();
        for ((name, sharings), holder) in names.into_iter().zip(holders) {
            let Holder { token, lease, value, value_b64, holders, waiting, .. } = holder?.0;
            let Some((token, lease)) = token.zip(lease) else { continue };
            held.insert(name.clone(), holders + waiting);
            let is_kept = token <= revision && leases.contains(&lease);
            if holders + waiting > u64::from(is_kept) {
                contended.push(name.clone());
            }
            if is_kept {
                let sharing = sharings.get(&lease).copied().flatten();
                unsure.extend(sharing.is_none().then(|| name.clone()));
                // If it is unknown whether the lock is shared, back it up as exclusive. Then no
                // second client can get it while this holder has it.
                let sharing = sharing.unwrap_or(Sharing::Exclusive);
                let value = bytes::join(value, value_b64)?.unwrap_or_default();
                let claim = Claim { lease, sharing, value };
                self.items.push(Item::Claim { name, token, claim });
            }
        }
        self.note_keys("not kept: waiters and additional holders of the locks", &contended);
        self.note_keys("kept as exclusive, as it is unknown whether they are shared:", &unsure);
        Ok(held)
    }

    /// Removes the lease ids from the copied keys, for a backup whose leases couldn't be listed.
    /// After a restore these keys never expire, which is safer than a guessed TTL that could delete
    /// them too early.
    fn detach_leases(&mut self) {
        let leased = self
            .keys
            .values_mut()
            .filter_map(|entry| entry.lease.take().map(|_| entry.key.clone()));
        let leased: Vec<_> = leased.collect();
        self.note_keys("kept without their leases, so they never expire:", &leased);
    }

    /// Warns that the backup lacks the fencing tokens of released locks, if there may be any.
    ///
    /// The daemon doesn't report released locks, so this counts revisions. Taking or queueing for a
    /// lock uses up a revision. Subtract the revisions that changed keys, and one for each current
    /// holder or waiter. Any revisions left over may belong to released locks.
    fn note_released_locks(&mut self, changes: &BackupChangeRecorder, revision: u64) {
        let claims = self.status.raft.as_ref().map_or(0, |raft| raft.claims);
        if self.has_mode(Mode::Raft) && revision > changes.count_revisions() + claims {
            self.note("not kept: the tokens of released locks, if any; --fence refuses them");
        }
    }

    fn claims(&mut self) -> Result<u64, CliError> {
        Ok(self.daemon.call::<Status>(Request::Status)?.raft.map_or(0, |raft| raft.claims))
    }

    /// Updates the copied keys in raft mode to their values at `revision`, the backup's revision.
    /// They were listed earlier, page by page, so some may have changed or been deleted since.
    fn update_keys(
        &mut self,
        changed: &BTreeMap<Key, Vec<RecordedKeyChange>>,
        revision: u64,
    ) -> Result<(), CliError> {
        let mut stale = Vec::new();
        for (key, last) in changed.iter().filter_map(|(key, all)| Some((key, all.last()?))) {
            if last.kind != EventKind::Put {
                self.keys.remove(key);
            } else if self.keys.get(key).is_none_or(|entry| entry.mod_revision != last.revision) {
                stale.push(read_at(key, revision));
            }
        }
        for got in self.daemon.call_all::<Get>(stale)? {
            let item = got?.0.item.ok_or_else(decode::contradictory)?;
            self.keys.insert(item.key.clone(), entry(item)?);
        }
        Ok(())
    }

    /// Adds the past versions of each key in `changes` to the backup. Returns the revision from
    /// which the backup's history is complete.
    fn copy_history(
        &mut self,
        changes: &BackupChangeRecorder,
        revision: u64,
    ) -> Result<u64, CliError> {
        let is_raft = |key: &&Key| self.modes.mode_of(key.as_str()) == Mode::Raft;
        let (keys, moved): (Vec<_>, Vec<_>) = changes.of_keys.keys().partition(is_raft);
        let mut floor = changes.floor;
        let mut all = Vec::new();
        for batch in keys.chunks(BATCH_MAX) {
            while floor <= revision {
                match self.versions(batch, floor, revision) {
                    Ok(read) => {
                        all.extend(batch.iter().copied().zip(read));
                        break;
                    }
                    Err(error) => {
                        floor = error
                            .floor
                            .map(u64::from)
                            .filter(|new_floor| *new_floor > floor)
                            .ok_or(error)?;
                    }
                }
            }
        }
        let mut positioned = Vec::new();
        let mut long = Vec::new();
        let mut replaced = Vec::new();
        for (key, versions) in all.into_iter().filter(|(_, versions)| !versions.is_empty()) {
            long.extend((versions.len() > VERSIONS_READ_MAX).then(|| key.clone()));
            let (at, first) = &versions[0];
            let is_creation = matches!(first, Item::Value(entry) if entry.version == 1);
            replaced.extend((*at == floor && !is_creation).then(|| key.clone()));
            self.keys.remove(key);
            positioned
                .extend(versions.into_iter().map(|(at, item)| (changes.position(key, at), item)));
        }
        let floor = floor.min(revision + 1);
        positioned.sort_by_key(|(position, _)| *position);
        self.items.extend(positioned.into_iter().map(|(_, item)| item));
        let moved: Vec<_> = moved.into_iter().cloned().collect();
        self.note_keys("not kept: the history of deleted keys that have left raft mode:", &moved);
        if self.status.raft.as_ref().is_some_and(|raft| raft.floor < floor) {
            self.note(format!("not kept: history before revision {floor}, compacted meanwhile"));
        }
        let what = format!(
            "not kept: the lease ids, if any, of versions before the last {VERSIONS_READ_MAX} of"
        );
        self.note_keys(&what, &long);
        let what = format!("not kept: what watch --previous shows at revision {floor} for");
        self.note_keys(&what, &replaced);
        Ok(floor)
    }

    /// Warns if the backup lacks the history of prefixes that have been switched out of raft mode.
    /// The backup collects history through watches, which skip such prefixes. So some is missing if
    /// the daemon reports more history events than the watches have delivered.
    fn note_unwatched_history(&mut self, changes: &BackupChangeRecorder) {
        let all = self.status.raft.as_ref().map_or(0, |raft| raft.history_events);
        let unseen = all.saturating_sub(changes.count_until(self.status.revision));
        if self.modes.mode_of("") != Mode::Raft && unseen > 0 {
            self.note(format!(
                "not kept: the history of prefixes that have left raft mode, up to {unseen} changes"
            ));
        }
    }

    /// Reads the history of each of `keys`: its version as of `floor` (the oldest revision not yet
    /// compacted), and its later versions up to `revision`. Returns one list per key, of pairs
    /// (revision of the change, version).
    fn versions(
        &mut self,
        keys: &[&Key],
        floor: u64,
        revision: u64,
    ) -> Result<Vec<Vec<(u64, Item)>>, CliError> {
        let firsts = keys.iter().map(|key| read_at(key, floor)).collect();
        let firsts = self.daemon.call_all::<Get>(firsts)?;
        let pages = self
            .daemon
            .call_all::<HistoryPage>(keys.iter().map(|key| history(key, floor)).collect())?;
        let mut all = Vec::new();
        for ((key, first), page) in keys.iter().zip(firsts).zip(pages) {
            let first = first?.0.item;
            let HistoryPage { mut versions, mut next } = page?.0;
            while let Some(from) = next.filter(|from| *from <= revision) {
                let page: HistoryPage = self.daemon.call(history(key, from))?;
                versions.extend(page.versions);
                next = page.next;
            }
            versions.retain(|entry| entry.change.revision <= revision);
            all.push(to_backup_items(key, first.map(entry).transpose()?, versions)?);
        }
        // Fill in the lease id of each past version. The `history` operation omits it, so read the
        // versions again with `get`.
        let mut unknown = Vec::new();
        for (_, item) in
            all.iter_mut().flat_map(|versions| versions.iter_mut().rev().take(VERSIONS_READ_MAX))
        {
            let Item::Value(entry) = item else { continue };
            match self
                .keys
                .get(&entry.key)
                .filter(|latest| latest.mod_revision == entry.mod_revision)
            {
                Some(latest) => *entry = Entry::clone(latest).by(entry.author.clone()),
                None if entry.mod_revision > floor => unknown.push(entry),
                None => {}
            }
        }
        for batch in unknown.chunks_mut(BATCH_MAX) {
            let requests =
                batch.iter().map(|entry| read_at(&entry.key, entry.mod_revision)).collect();
            for (entry, got) in batch.iter_mut().zip(self.daemon.call_all::<Get>(requests)?) {
                entry.lease = got?.0.item.and_then(|item| item.lease);
            }
        }
        Ok(all)
    }

    fn finish(mut self, mut source: Source) -> Result<MigratedBackup, CliError> {
        let status: Status = self.daemon.call(Request::Status)?;
        if (status.cluster, &status.modes) != (self.status.cluster, &self.status.modes) {
            return Err(Failure::new(ErrorCode::Busy, "the modes changed during the copy").into());
        }
        if status.raft.is_some() && status.revision > source.revision {
            self.note(format!(
                "not kept: what clients have written after revision {}",
                source.revision
            ));
        }
        if let Some(count) = status.raft.map(|raft| raft.once_ids).filter(|count| *count > 0) {
            self.note(format!(
                "not kept: {count} idempotency keys of --once, so a repeat of their writes is \
                 applied again"
            ));
        }
        source.index = status.applied_index;
        source.unix_ms = millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        let mut builder = Builder::new(source);
        builder.extend(self.items.into_iter().chain(self.keys.into_values().map(Item::Value)));
        let contents = builder.finish().map_err(|error| {
            CliError::new(
                LocalErrorCode::Protocol,
                format!("the node's answers are inconsistent: {error}"),
            )
        })?;
        Ok(MigratedBackup { contents, notes: self.notes })
    }

    fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    fn note_keys(&mut self, what: &str, keys: &[Key]) {
        let mut names: Vec<_> =
            keys.iter().take(KEYS_PER_NOTE_MAX).map(|key| format!("{:?}", key.as_str())).collect();
        names.extend(
            (keys.len() > KEYS_PER_NOTE_MAX)
                .then(|| format!("and {} more", keys.len() - KEYS_PER_NOTE_MAX)),
        );
        if !names.is_empty() {
            self.note(format!("{what} {}", names.join(", ")));
        }
    }
}

/// Builds a request for `key` at `revision`. The node has already reached that revision, so a stale
/// read is exact and needs no majority.
fn read_at(key: &Key, revision: u64) -> Request {
    let at = Some(Moment::Revision(revision));
    let read = Some(Read::Stale);
    Request::Get(keys::Get { at, read, ..keys::Get::new(key.clone()) })
}

fn history(key: &Key, from: u64) -> Request {
    let from = Some(from);
    let read = Some(Read::Stale);
    Request::History(keys::History { from, read, ..keys::History::new(key.clone()) })
}

fn entry(item: reply::Item) -> Result<Entry, CliError> {
    let value = bytes::join(item.value, item.value_b64)?.ok_or_else(decode::contradictory)?;
    let mut entry = Entry::new(item.key, value, item.mod_revision);
    entry.create_revision = item.create_revision;
    entry.version = item.version;
    entry.lease = item.lease;
    Ok(entry)
}

/// Converts the `get` reply for a key in causal mode into a backup item, including the key's
/// concurrent values (siblings). Returns `None` if the key no longer exists. `cut` collects the
/// keys for which the reply lacked some of these values.
fn causal_item(got: Get, cut: &mut Vec<Key>) -> Result<Option<Item>, CliError> {
    let Some(item) = got.item else { return Ok(None) };
    let count = got.siblings.len();
    let mut siblings = Vec::new();
    for sibling in got.siblings {
        let dot = sibling.dot();
        let unix_ms = sibling.time_ms;
        let value = bytes::join(sibling.value, sibling.value_b64)?;
        siblings.extend(value.map(|value| Sibling { value, dot, unix_ms }));
    }
    if siblings.len() < count {
        cut.push(item.key.clone());
    }
    Ok(Some(Item::Siblings(entry(item)?, siblings)))
}

#[cfg(test)]
mod tests;
