//! The records of two protocols in one log.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::modes::causal::record as causal_record;
use crate::modes::causal::record::Step;
use crate::modes::causal::snapshot::tests as causal_tests;

/// A record of a write with a value of `bytes`.
fn write(position: u64, bytes: Vec<u8>) -> causal_record::Record {
    let write = causal_tests::write(2, position, "key", bytes);
    causal_record::Record { position, log_ms: 0, steps: vec![Step::Apply(Arc::new(write))] }
}

pub(super) fn written(position: u64) -> causal_record::Record {
    write(position, vec![3; 300])
}

pub(super) fn vote(term: u64) -> raft_record::Record {
    let voted_for = Some(NodeId(9));
    let commit_index = Index(0);
    raft_record::Record { term: Term(term), voted_for, commit_index, tail: None }
}

pub(super) fn founded() -> Storage<MemoryDisk> {
    with_entries(0)
}

pub(super) fn save(storage: &mut Storage<MemoryDisk>, records: &[Record]) {
    storage.save(records).expect("free space");
}

#[test]
fn what_both_have_saved_is_found_again_in_order() {
    let mut storage = founded();
    for n in 1..=20 {
        save(&mut storage, &[Record::Causal(written(n)), Record::Raft(entry(n))]);
    }
    save(&mut storage, &[Record::Causal(written(21))]);
    let (_, found) = reopened(storage);
    assert_eq!(found.records, (1..=20).map(entry).collect::<Vec<_>>());
    assert_eq!(found.causal_records, (1..=21).map(written).collect::<Vec<_>>());
}

/// Format 3, as whole files; `tests/tests/wire*.rs` spell out the records in them. If the same
/// content gets another checksum here, older data directories need a new number of format.
#[test]
fn files_keep_their_bytes() {
    let mut storage = founded();
    save(&mut storage, &[Record::Raft(entry(1)), Record::Causal(written(1))]);
    write_snapshot(&mut storage, &snapshot(2));
    write_snapshot(&mut storage, &causal_tests::snapshot(4));
    let describe = |file: &String| {
        let bytes = crate::storage::read(storage.disk(), file).expect("it is there");
        format!("{file} {} {:016x}", bytes.len(), xxhash_rust::xxh3::xxh3_64(&bytes))
    };
    let files: Vec<_> = storage.disk().files().expect("names").iter().map(describe).collect();
    let pinned = [
        "causal-0000000000000004 755 707e535b790531a6",
        "node 262144 a9c36cb2111b6fa0",
        "snapshot-0000000000000002 383 6af7d2633aa2ade4",
        "wal-0000000000000001 4096 0af959b2b947b4da",
    ];
    assert_eq!(files, pinned);
}

/// A node's identity is durable before the first record of its log: without it there is no log.
#[test]
fn an_identity_comes_first_whatever_its_position() {
    let (mut storage, ..) = open(MemoryDisk::default()).expect("empty");
    let first = [Record::Causal(written(1)), Record::Raft(entry(1)), identity(Mode::Raft)];
    save(&mut storage, &first);
    let (_, found) = reopened(storage);
    assert_eq!((found.records, found.causal_records), (vec![entry(1)], vec![written(1)]));
    assert!(found.identity.is_some());
}

/// A commit that is longer than a frame takes several frames.
#[test]
fn a_commit_may_have_several_records_of_a_protocol() {
    let mut storage = founded();
    let records = [Record::Raft(entry(1)), Record::Causal(written(1)), Record::Raft(entry(2))];
    save(&mut storage, &records);
    let (_, found) = reopened(storage);
    assert_eq!(found.records, [entry(1), entry(2)]);
    assert_eq!(found.causal_records, [written(1)]);
}

/// Saves `before` synced commits, then crashes while saving `records`, of which only the sectors in
/// the bit mask `kept` survive. Returns the numbers of Raft and causal records found after a
/// restart, and the number of unsynced sectors.
fn crashed(before: u64, records: &[Record; 2], kept: u64) -> ((usize, usize), u32) {
    let mut storage = founded();
    for n in 1..=before {
        save(&mut storage, &[Record::Raft(entry(n)), Record::Causal(written(n))]);
    }
    storage.disk.set_syncs(false);
    save(&mut storage, records);
    let mut sector = 0;
    storage.disk.crash(|| {
        sector += 1;
        kept.rotate_right(sector - 1) & 1 == 1
    });
    storage.disk.set_syncs(true);
    let (_, found, _) = open(storage.disk).expect("torn is not damaged");
    ((found.records.len(), found.causal_records.len()), sector)
}

/// A commit is a single frame: after a crash, either both records are there or none.
#[test]
fn d1_a_crash_takes_both_records_of_a_commit_or_none() {
    let records = [Record::Raft(entry(2)), Record::Causal(write(2, vec![3; 1_500]))];
    let (_, sectors) = crashed(1, &records, 0);
    assert!((4..8).contains(&sectors), "{sectors} sectors");
    let whole = (1 << sectors) - 1;
    for kept in 0..=whole {
        let expected = if kept == whole { (2, 2) } else { (1, 1) };
        assert_eq!(crashed(1, &records, kept).0, expected, "kept {kept:b}");
    }
}

proptest! {
    #![proptest_config(crate::test_sampling::cases(300))]

    /// A commit is atomic at any offset, with records of any size, and with values of zeros.
    #[test]
    fn d1_a_crash_never_parts_what_was_committed_together(
        before in 0_u64..12,
        bytes in 0_usize..3_000,
        byte in 0_u8..2,
        is_vote in any::<bool>(),
        kept in prop_oneof![Just(u64::MAX), any::<u64>()],
    ) {
        let raft = if is_vote { vote(2) } else { entry(before + 1) };
        let records = [Record::Raft(raft), Record::Causal(write(before + 1, vec![byte; bytes]))];
        let ((rafts, causals), _) = crashed(before, &records, kept);
        prop_assert_eq!(rafts, causals);
        prop_assert!(rafts as u64 == before || rafts as u64 == before + 1);
        prop_assert!(kept != u64::MAX || rafts as u64 == before + 1);
    }
}

/// R1: term and vote are found even after many commits without them that a snapshot covers; and
/// they do not keep old segments.
#[test]
fn r1_term_and_vote_outlive_the_frame_that_saved_them() {
    let mut storage = founded();
    save(&mut storage, &[Record::Raft(vote(5))]);
    for position in 1..=200 {
        save(&mut storage, &[Record::Causal(written(position))]);
        if position % 50 > 0 {
            continue;
        }
        storage.release(Kind::Causal, position).expect("removed");
        assert!(storage.wal_bytes() <= 2 * SEGMENT_BYTES, "{} bytes", storage.wal_bytes());
        // A node that has restarted, and has not voted since, still knows its vote.
        let found;
        (storage, found) = reopened(storage);
        assert_eq!(found.records, [vote(5)], "position {position}");
        assert_eq!(found.causal_records.last(), Some(&written(position)));
    }
    save(&mut storage, &[Record::Raft(vote(6)), Record::Causal(written(201))]);
    save(&mut storage, &[Record::Causal(written(202))]);
    let (_, found) = reopened(storage);
    assert_eq!(found.records, [vote(5), vote(6)]);
}

/// R1: even if the newest frame is torn, the previous one has term and vote.
#[test]
fn r1_a_torn_frame_takes_no_vote_with_it() {
    let mut storage = founded();
    save(&mut storage, &[Record::Raft(vote(5))]);
    for position in 1..=40 {
        save(&mut storage, &[Record::Causal(written(position))]);
    }
    storage.release(Kind::Causal, 40).expect("removed");
    storage.disk.set_syncs(false);
    save(&mut storage, &[Record::Causal(write(41, vec![3; 1_000]))]);
    let mut first = true;
    storage.disk.crash(|| std::mem::take(&mut first));
    storage.disk.set_syncs(true);
    let (_, found, _) = open(storage.disk).expect("torn is not damaged");
    assert_eq!((found.records, found.causal_records.last()), (vec![vote(5)], Some(&written(40))));
}

/// D7: a frame is deleted only when both snapshots cover it, in whatever order they are written,
/// even if one was written by an earlier process.
#[test]
fn d7_a_frame_goes_when_both_snapshots_have_it() {
    for kinds in [Kind::ALL, [Kind::Causal, Kind::Raft]] {
        let mut storage = founded();
        for n in 1..=30 {
            save(&mut storage, &[Record::Raft(entry(n))]);
            save(&mut storage, &[Record::Causal(written(n))]);
        }
        let bytes = storage.wal_bytes();
        storage.release(kinds[0], 30).expect("removed");
        assert_eq!(storage.wal_bytes(), bytes, "{kinds:?}");
        storage.release(kinds[1], 20).expect("removed");
        assert!(storage.wal_bytes() <= bytes / 2, "{kinds:?}");
        let (_, found) = reopened(storage);
        let first = found.causal_records[0].position;
        assert!((15..=21).contains(&first), "{kinds:?}: from {first}");
        assert_eq!(found.causal_records, (first..=30).map(written).collect::<Vec<_>>());
        assert_eq!(found.records.last(), Some(&entry(30)));
    }
}

/// D7: Raft entries without a snapshot keep all later segments, until they are written again.
#[test]
fn d7_what_was_saved_anew_holds_up_nothing_where_it_was() {
    for restarts in [false, true] {
        let mut storage = founded();
        for index in 1..=3 {
            save(&mut storage, &[Record::Raft(entry(index))]);
        }
        for position in 1..=60 {
            save(&mut storage, &[Record::Causal(written(position))]);
        }
        let bytes = storage.wal_bytes();
        storage.release(Kind::Causal, 60).expect("nothing to remove");
        assert_eq!(storage.wal_bytes(), bytes, "it has the only copy of entry 3");
        let entries = (1..=3).flat_map(|index| entry(index).tail.expect("a tail").entries);
        let tail = Tail { prev: EntryId::default(), entries: entries.collect() };
        let anew = raft_record::Record { tail: Some(tail), ..entry(3) };
        save(&mut storage, &[Record::Raft(anew.clone()), Record::Causal(written(61))]);
        if restarts {
            storage = reopened(storage).0;
        }
        storage.release(Kind::Causal, 61).expect("removed");
        assert!(storage.wal_bytes() <= 2 * SEGMENT_BYTES, "{} bytes", storage.wal_bytes());
        let (_, found) = reopened(storage);
        assert_eq!(found.records.last(), Some(&anew));
    }
}

/// D7: a restarted node knows again which log frames its snapshots cover.
#[test]
fn d7_a_snapshot_on_the_disk_counts_after_a_start() {
    for kinds in [Kind::ALL, [Kind::Causal, Kind::Raft]] {
        let mut storage = founded();
        for n in 1..=30 {
            save(&mut storage, &[Record::Raft(entry(n)), Record::Causal(written(n))]);
        }
        match kinds[0] {
            Kind::Raft => write_snapshot(&mut storage, &snapshot(30)),
            Kind::Causal => write_snapshot(&mut storage, &causal_tests::snapshot(30)),
        }
        let (mut storage, _) = reopened(storage);
        let bytes = storage.wal_bytes();
        storage.release(kinds[1], 20).expect("removed");
        assert!(storage.wal_bytes() <= bytes / 2, "{kinds:?}");
    }
}

/// D7: the newest snapshot of each kind is used, independent of the other kind. Older ones and
/// unfinished files are removed.
#[test]
fn d7_the_newest_of_each_kind_is_found_and_the_others_go() {
    let mut storage = founded();
    for n in 1..=30 {
        save(&mut storage, &[Record::Causal(written(n)), Record::Raft(entry(n))]);
    }
    for index in [5, 9] {
        write_snapshot(&mut storage, &snapshot(index));
    }
    for position in [7, 12, 20] {
        write_snapshot(&mut storage, &causal_tests::snapshot(position));
    }
    let leftover = "causal-000000000000000d.new";
    storage.disk.replace(leftover, b"half").expect("free space");
    let (mut storage, found) = reopened(storage);
    let read = found.causal_snapshot.expect("a snapshot");
    assert_eq!(causal_tests::parts(&read), causal_tests::parts(&causal_tests::snapshot(20)));
    assert_eq!(found.snapshot.map(|snapshot| snapshot.mark()), Some(9));
    let files = |storage: &Storage<MemoryDisk>| {
        let mut files = storage.disk.files().expect("names");
        files.retain(|file| file != RECORD && wal::number_of(file).is_none());
        files
    };
    assert_eq!(files(&storage), ["causal-0000000000000014", "snapshot-0000000000000009"]);
    write_snapshot(&mut storage, &causal_tests::snapshot(25));
    storage.release(Kind::Causal, 25).expect("removed");
    assert_eq!(files(&storage), ["causal-0000000000000019", "snapshot-0000000000000009"]);
}

/// D8: a causal snapshot that is damaged or foreign is not replaced by an older one.
#[test]
fn d8_a_damaged_causal_snapshot_is_refused() {
    let mut storage = founded();
    for position in [5, 12] {
        write_snapshot(&mut storage, &causal_tests::snapshot(position));
    }
    let file = Kind::Causal.name(12);
    for byte in (0..storage.disk.bytes(&file).len()).step_by(37) {
        let mut disk = storage.disk.clone();
        disk.flip(&file, byte, 3);
        let error = open(disk).expect_err("damaged");
        assert!(error.to_string().contains(&file), "byte {byte}: {error}");
    }
    let short = storage.disk.bytes(&Kind::Causal.name(5)).to_vec();
    storage.disk.replace(&file, &short).expect("free space");
    assert!(matches!(open(storage.disk), Err(StorageError::Damaged { .. })), "it goes up to 5");
}
