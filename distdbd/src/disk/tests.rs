use std::os::unix::fs::PermissionsExt;
use std::thread;

use common::cluster::membership;
use common::consensus::configuration::Configuration;
use common::consensus::log::{Entry, Payload};
use common::consensus::record::{self, Tail};
use common::modes::raft::snapshot::Snapshot;
use common::node::files::Storage;
use common::node::{Found, Identity, Record};
use common::storage::snapshot::{Kind, SnapshotError};
use common::storage::{Owner, Save, TEMPORARY, is_full};
use distdb_protocol::identity::{ClusterId, NodeId};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::term::{EntryId, Index, Term};
use distdb_store::kv::state::State;
use distdb_store::kv::store::Writing;

use super::*;
use crate::disk::snapshot_file::IncomingSnapshot;

const OWNER: Owner = Owner { cluster: ClusterId(1), node: NodeId(2) };
const SMALL: u64 = 64 * 1024;

fn name() -> NodeName {
    "node1".parse().expect("a name")
}

fn try_open(path: &Path) -> Result<(Storage<DataDir>, Found), DaemonError> {
    let disk = DataDir::open(path.to_owned(), true, false)?;
    let opened = Storage::open(disk, &name(), SMALL);
    let (storage, found, _) = opened.map_err(|error| failure(path, &name(), error))?;
    Ok((storage, found))
}

fn open(path: &Path) -> (Storage<DataDir>, Found) {
    try_open(path).unwrap_or_else(|failure| panic!("{:#}", failure.error()))
}

fn identity() -> Record {
    let broadcast = membership::Record::bootstrap(OWNER.node, name(), OWNER.cluster);
    Record::Identity(Box::new(Identity { broadcast, mode: Mode::Raft, founder: true }))
}

fn entry(index: u64) -> record::Record {
    let prev = EntryId { term: Term(u64::from(index > 1)), index: Index(index - 1) };
    let payload = Payload::Written { stamp: Default::default(), command: vec![1; 900].into() };
    let entries = vec![Entry { term: Term(1), payload }];
    let tail = Some(Tail { prev, entries });
    record::Record { term: Term(1), voted_for: None, commit_index: prev.index, tail }
}

fn snapshot_at(index: u64) -> Snapshot {
    let mut state = State::new(Mode::Raft);
    for n in 0..2_000 {
        let key = Key::try_from(format!("key{n}").as_str()).expect("a key");
        let writing = Writing { value: &[5; 100], lease: None, revision: n + 1 };
        state.store.put(&key, writing);
    }
    let last = EntryId { term: Term(1), index: Index(index) };
    Snapshot {
        last,
        configuration: Configuration::alone(OWNER.node, name(), Default::default()),
        state,
    }
}

fn names(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path).expect("a directory").map(|entry| entry.expect("an entry"));
    entries.map(|entry| entry.file_name().into_string().expect("text")).collect()
}

/// R23: the next process finds what a commit has saved, over several segments. Other users can't
/// read it.
#[test]
fn r23_what_was_saved_is_found_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut storage, _) = open(dir.path());
    storage.save(&[identity()]).expect("free space");
    for index in 1..=200 {
        assert!(!storage.reserve(0, u64::MAX).expect("free space").is_full());
        storage.save(&[Record::Raft(entry(index))]).expect("free space");
    }
    drop(storage);
    let (_, found) = open(dir.path());
    assert_eq!(found.records, (1..=200).map(entry).collect::<Vec<_>>());
    // One more segment may be in preparation.
    assert!(names(dir.path()).iter().filter(|file| file.starts_with("wal-")).count() > 2);
    for file in names(dir.path()) {
        let metadata = fs::metadata(dir.path().join(&file)).expect("a file");
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600, "{file}");
    }
}

/// A file gets its name when it is complete, and its disk space is reserved.
#[test]
fn a_segment_is_allocated_beside_the_running_node() {
    use std::os::unix::fs::MetadataExt;
    let dir = tempfile::tempdir().expect("a directory");
    let disk = DataDir::open(dir.path().to_owned(), true, false).expect("empty");
    let (mut disk, _synced) = write_queue::BackgroundWriteDisk::start(disk).expect("a thread");
    assert!(!disk.prepare("wal-1", 8 << 20).expect("free space"));
    disk.create("wal-1", 9 << 20).expect("it takes over what it has begun");
    disk.write("wal-1", 0, b"first").expect("queued");
    assert!(!dir.path().join("wal-1").exists(), "the writer gives it its name");
    disk.wait();
    assert!(fs::read(dir.path().join("wal-1")).expect("a file").starts_with(b"first\0"));
    let metadata = fs::metadata(dir.path().join("wal-1")).expect("a file");
    assert_eq!(metadata.len(), 9 << 20);
    assert!(metadata.blocks() * 512 >= 9 << 20);
    while !disk.prepare("wal-2", 1 << 20).expect("free space") {
        thread::yield_now();
    }
    disk.wait();
    assert!(!names(dir.path()).iter().any(|file| file.ends_with(TEMPORARY)));
}

/// rsync replaces the files that have changed, and leaves the lock file alone.
#[test]
fn a_segment_that_is_replaced_while_it_is_written_is_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut storage, _) = open(dir.path());
    storage.save(&[identity(), Record::Raft(entry(1))]).expect("free space");
    assert_eq!(storage.disk().lost_file(false), None);
    let [segment, copy] = ["wal-0000000000000001", "copy"].map(|name| dir.path().join(name));
    fs::copy(&segment, &copy).and_then(|_| fs::rename(&copy, &segment)).expect("replaced");
    assert_eq!(storage.disk().lost_file(false), Some("wal-*"));
}

#[test]
fn a_directory_that_is_replaced_by_a_file_or_a_loop_of_links_is_lost() {
    for is_link in [false, true] {
        let parent = tempfile::tempdir().expect("a directory");
        let path = parent.path().join("data");
        let (storage, _) = open(&path);
        fs::remove_dir_all(&path).expect("it exists");
        let replaced =
            if is_link { std::os::unix::fs::symlink(&path, &path) } else { fs::write(&path, "") };
        replaced.expect("the name is free");
        assert_eq!(storage.disk().lost_file(false), Some(directories::LOCK));
    }
}

/// The write must not hide the loss by restoring the file's length, even before any listing has
/// seen the file.
#[test]
fn a_write_to_a_truncated_or_deleted_file_reports_the_loss() {
    let cases = [
        ("wal-1", Some(0), "wal-*"),
        ("wal-1", Some(100), "wal-*"),
        (RECORD, Some(100), RECORD),
        ("wal-2", Some(SMALL - 1), "wal-*"),
        ("wal-2", None, "*"),
        (RECORD, None, "*"),
    ];
    for (file, left, expected) in cases {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = DataDir::open(dir.path().to_owned(), true, false).expect("empty");
        let (mut disk, mut synced) =
            write_queue::BackgroundWriteDisk::start(disk).expect("a thread");
        disk.replace(RECORD, &[1; 200]).expect("queued");
        disk.create("wal-1", SMALL).and_then(|()| disk.write("wal-1", 0, b"a")).expect("queued");
        disk.create("wal-2", 200).and_then(|()| disk.create("wal-2", SMALL)).expect("it grows");
        disk.write("wal-1", 1, b"b").expect("queued");
        disk.wait();
        assert!(synced.is_empty(), "nothing is lost yet");
        match left {
            Some(bytes) => truncate(&dir.path().join(file), bytes),
            None => fs::remove_file(dir.path().join(file)).expect("it exists"),
        }
        disk.write(file, SMALL - 1, b"z").expect("queued");
        disk.wait();
        drop(disk);
        let outcome = synced.blocking_recv();
        assert!(
            matches!(outcome, Some(log_writer::DiskSyncOutcome::Lost(lost)) if lost == expected),
            "{file}: {outcome:?}"
        );
    }
}

#[test]
fn a_snapshot_or_key_that_is_truncated_before_its_first_listing_is_noticed() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = DataDir::open(dir.path().to_owned(), true, false).expect("empty");
    let (mut disk, _synced) = write_queue::BackgroundWriteDisk::start(disk).expect("a thread");
    let files = [Kind::Raft.name(7), keyring::CURRENT.to_owned()];
    for file in &files {
        fs::write(dir.path().join(file), "12").expect("free space");
    }
    disk.remove_snapshots(Kind::Raft, 7).expect("queued");
    let (result_sender, intact) = std::sync::mpsc::channel();
    disk.queue(move |disk| {
        disk.on_new_key();
        for file in &files {
            truncate(&disk.path.join(file), 1);
        }
        result_sender.send(disk.lengths.intact(&disk.path, &files)).map_err(io::Error::other)
    });
    disk.wait();
    assert_eq!(intact.try_recv(), Ok(Vec::new()));
}

#[test]
fn a_snapshot_that_is_truncated_while_it_is_written_gets_no_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let name = Kind::Raft.name(7);
    let mut file = TempFile::create(dir.path(), &name, true).expect("free space");
    file.write(b"first").expect("free space");
    truncate(&dir.path().join(format!("{name}{TEMPORARY}")), 1);
    file.write(b"second").expect("free space");
    assert_eq!(file.rename(&name).map_err(|error| error.kind()), Err(io::ErrorKind::NotFound));
    assert!(names(dir.path()).is_empty());
}

#[test]
fn a_new_snapshot_that_is_lost_replaces_nothing() {
    for is_deleted in [false, true] {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = DataDir::open(dir.path().to_owned(), true, false).expect("empty");
        let (mut disk, mut synced) =
            write_queue::BackgroundWriteDisk::start(disk).expect("a thread");
        let [old, new] = [5, 7].map(|mark| {
            let length = snapshot_file::write(dir.path(), OWNER, &snapshot_at(mark), false);
            disk.on_snapshot(Kind::Raft.name(mark), length.expect("free space"));
            dir.path().join(Kind::Raft.name(mark))
        });
        truncate(&new, 70);
        if is_deleted {
            fs::remove_file(new).expect("it exists");
        }
        disk.remove_snapshots(Kind::Raft, 7).expect("queued");
        disk.wait();
        assert!(old.exists());
        assert!(matches!(synced.blocking_recv(), Some(log_writer::DiskSyncOutcome::Lost(_))));
    }
}

fn truncate(path: &Path, bytes: u64) {
    File::options().write(true).open(path).and_then(|file| file.set_len(bytes)).expect("it exists");
}

/// D6: two processes never use the same data directory.
#[test]
fn d6_a_directory_in_use_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let _held = open(dir.path());
    assert!(matches!(try_open(dir.path()), Err(DaemonError::Configuration(_))));
}

/// D8, M4: a directory of another node or a later version ends the process with 78, a damaged one
/// with 70. Neither is changed.
#[test]
fn d8_a_foreign_and_a_damaged_directory_are_refused_untouched() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut storage, _) = open(dir.path());
    storage.save(&[identity()]).expect("free space");
    drop(storage);
    let file = dir.path().join("node");
    let bytes = fs::read(&file).expect("a record");
    let stranger = "node2".parse().expect("a name");
    let disk = DataDir::open(dir.path().to_owned(), true, false).expect("free");
    let error = Storage::open(disk, &stranger, SMALL).expect_err("another's");
    let refused = failure(dir.path(), &stranger, error);
    assert!(matches!(&refused, DaemonError::Configuration(_)));
    assert!(refused.error().to_string().contains("belongs to node1, not to node2"));
    let mut damaged = bytes.clone();
    damaged[20] ^= 1;
    fs::write(&file, &damaged).expect("written");
    drop(open(dir.path())); // There is a copy.
    damaged[bytes.len() / 2 + 20] ^= 1;
    fs::write(&file, &damaged).expect("written");
    assert!(matches!(try_open(dir.path()), Err(DaemonError::Broken(_))));
    let later = [b"distdb\0\x09", &bytes[8..]].concat();
    fs::write(&file, &later).expect("written");
    assert!(matches!(try_open(dir.path()), Err(DaemonError::Configuration(_))));
    assert_eq!(fs::read(&file).expect("there"), later);
}

/// R18: a snapshot from a peer arrives unchanged, or nothing is left of it.
#[test]
fn r18_a_snapshot_arrives_whole_or_not_at_all() {
    let dir = tempfile::tempdir().expect("a directory");
    let from = dir.path().join("from");
    let to = dir.path().join("to");
    fs::create_dir(&from).expect("made");
    fs::create_dir(&to).expect("made");
    let sent = snapshot_at(7);
    let bytes = snapshot_file::write(&from, OWNER, &sent, true).expect("free space").bytes;
    let mut frames = Vec::new();
    let mut file = snapshot_file::frames(&from, OWNER, 7).expect("its own");
    file.read_to_end(&mut frames).expect("read");
    assert_eq!(frames.len() as u64 + 64, bytes);
    let receiver = Owner { node: NodeId(3), ..OWNER };
    let receive = |parts: &[&[u8]]| {
        let mut incoming = IncomingSnapshot::begin(&to, receiver, true).expect("free space");
        for part in parts {
            incoming.write(part).expect("free space");
        }
        incoming.finish()
    };
    let (most, rest) = frames.split_at(frames.len() - 3);
    for wrong in [vec![most], vec![rest], vec![most, rest, b"more"]] {
        assert!(matches!(receive(&wrong), Err(SnapshotError::Damaged(_))));
        assert_eq!(names(&to), [""; 0]);
    }
    let received = receive(&[most, rest]).expect("whole");
    assert_eq!((received.last, received.state), (sent.last, sent.state));
    assert_eq!(names(&to), ["snapshot-0000000000000007"]);
    assert!(matches!(snapshot_file::frames(&to, OWNER, 7), Err(SnapshotError::Foreign(_))));
}

/// D4: the disk's errors for "full" are recognised.
#[test]
fn d4_full_is_full() {
    assert!(is_full(&nix::errno::Errno::ENOSPC.into()));
    assert!(is_full(&nix::errno::Errno::EDQUOT.into()));
    assert!(!is_full(&nix::errno::Errno::EIO.into()));
}

/// An in-memory file system may report a size of 0, as /proc does. A quota derived from that size
/// would refuse every put.
#[test]
fn a_disk_without_a_size_has_no_limit() {
    let path = PathBuf::from("/proc");
    let lock = File::open("/dev/null").expect("there");
    let releaser = FileReleaser::start(&path, false);
    let disk = DataDir {
        path,
        sync: false,
        open: None,
        lengths: Default::default(),
        read_back: Default::default(),
        releaser,
        lock,
    };
    assert_eq!(disk.total_bytes(), u64::MAX);
}
