//! Finds the names of locks in the files of a running daemon of data format 2.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::locks::Sharing;
use nix::sys::socket::{getsockopt, sockopt};

use crate::connect::client::CliNodeClient;

/// The lock requests found in the files of a 0.1 daemon, which has no operation to list its locks
/// for a backup. Maps `lock name -> requesting lease -> shared or exclusive`.
///
/// The last part is `None` if the files show both kinds of request for that lease. That can happen
/// because the log also has released locks, and requests that had no effect.
pub(super) type LockClaimsByName = BTreeMap<Key, BTreeMap<LeaseId, Option<Sharing>>>;

/// Finds the daemon's data directory through the `LOCK` file that its process has open. Returns
/// `None` if this user may not inspect the process.
pub(super) fn data_directory(client: &CliNodeClient) -> Option<PathBuf> {
    let pid = getsockopt(&client.as_fd()?, sockopt::PeerCredentials).ok()?.pid();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let locks = open.filter_map(|descriptor| {
        fs::read_link(descriptor.path()).ok().filter(|target| target.ends_with("LOCK"))
    });
    // Resolve the path through `/proc/PID/root`. In a container or under systemd, the daemon may
    // have other mounts than this process, so the same path could name another directory here.
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let mut locked =
        locks.filter_map(|lock| Some(root.join(lock.parent()?.strip_prefix("/").ok()?)));
    locked.find(|directory| directory.join("node").is_file())
}

/// A 0.1 daemon can't list its locks, so a backup searches its data directory for their names. The
/// directory is read this many times, because the daemon may write a new snapshot during the
/// search.
const LISTINGS_MAX: usize = 8;

/// Finds lock names for a backup, by searching a running daemon's snapshots and log for bytes that
/// look like a lock request by one of `leases`. Unreadable files are skipped; the caller warns if
/// locks remain unfound.
pub(super) fn lock_names(directory: &Path, leases: &BTreeSet<LeaseId>) -> LockClaimsByName {
    let mut names = LockClaimsByName::new();
    let mut searched = BTreeSet::new();
    // A new snapshot may replace files during the search, so the directory is listed again.
    let files = (0..LISTINGS_MAX).flat_map(|_| {
        let files = fs::read_dir(directory).into_iter().flatten().flatten();
        files.filter_map(|entry| entry.file_name().into_string().ok()).collect::<BTreeSet<_>>()
    });
    let mut add = |(name, lease, sharing): (&str, LeaseId, Sharing)| {
        if leases.contains(&lease)
            && let Ok(name) = Key::try_from(name)
        {
            let known = names.entry(name).or_default().entry(lease).or_insert(Some(sharing));
            known.take_if(|known| *known != sharing);
        }
    };
    for file in files.filter(|file| searched.insert(file.clone())) {
        if file.starts_with("snapshot-") {
            // Search the snapshot for locks. Their position is unknown, so try to decode one at
            // every byte offset. A lock is encoded as: name, number of holders and waiters, and
            // then the first holder's fencing token, lease and sharing (shared or exclusive).
            let head = snapshot_head(&directory.join(file)).unwrap_or_default();
            let locks = (0..head.len()).filter_map(|at| postcard::from_bytes(&head[at..]).ok());
            for lock in locks {
                let (name, _, lease, sharing): (_, [u64; 2], _, _) = lock;
                add((name, lease, sharing));
            }
        } else if file.starts_with("wal-") {
            let log = fs::read(directory.join(file)).unwrap_or_default();
            let starts = memchr::memmem::find_iter(&log, &LOCK_COMMAND);
            let claim = |at| postcard::from_bytes(&log[at + LOCK_COMMAND.len()..]).ok();
            for found in starts.filter_map(claim) {
                add(found);
            }
        }
    }
    names
}

/// The two bytes that begin a lock request in the log of a version 0.1 daemon. They are the indexes
/// of two nested enum variants, as the `postcard` format encodes them.
const LOCK_COMMAND: [u8; 2] = [5, 9];

/// Returns the payload of the first frame in a snapshot file, which is where the locks are stored.
/// The payload starts at byte 72, after the 64-byte file header and the frame's length and
/// checksum.
fn snapshot_head(path: &Path) -> Option<Vec<u8>> {
    let mut file = File::open(path).ok()?;
    let mut before = [0; 72];
    let mut head = Vec::new();
    file.read_exact(&mut before).ok()?;
    let length = u32::from_le_bytes(*before[64..].first_chunk()?);
    file.take(length.into()).read_to_end(&mut head).ok().map(|_| head)
}
