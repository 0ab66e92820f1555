use distdb_protocol::identity::{ClusterId, NodeId};

use super::*;
use crate::storage::frame::SECTOR_BYTES;
use crate::storage::memory::MemoryDisk;
use crate::storage::snapshot::Kind;

const OWNER: Owner = Owner { cluster: ClusterId(1), node: NodeId(2) };
const SEGMENT_BYTES: u64 = 4_096;

type OpenedWal = (Wal, Vec<Vec<u8>>, Option<TornWalFrame>);

fn open(disk: &mut MemoryDisk) -> Result<OpenedWal, StorageError> {
    let mut frames = Vec::new();
    let (wal, torn) =
        Wal::open(disk, OWNER, SEGMENT_BYTES, SnapshotCoverage::default(), &mut |payload| {
            frames.push(postcard::from_bytes(payload).ok()?);
            Some(WalIndexCoverage::default())
        })?;
    Ok((wal, frames, torn))
}

fn created() -> (MemoryDisk, Wal) {
    let mut disk = MemoryDisk::default();
    let wal = Wal::create(&mut disk, OWNER, SEGMENT_BYTES).expect("free space");
    (disk, wal)
}

fn filled(frames: u64) -> (MemoryDisk, Wal) {
    let (mut disk, mut wal) = created();
    for n in 1..=frames {
        wal.append(&mut disk, &payload(n), raft(n)).expect("free space");
    }
    (disk, wal)
}

fn raft(mark: u64) -> WalIndexCoverage {
    WalIndexCoverage { marks: SnapshotCoverage::of(Kind::Raft, mark), raft_behind: None }
}

fn payload(n: u64) -> Vec<u8> {
    vec![u8::try_from(n % 251).expect("small") | 1; 700]
}

/// The disk after a crash during the last append. `keep` decides for each of its sectors whether it
/// survived.
fn crashed_in_append(
    frames: u64,
    record: &Vec<u8>,
    keep: impl FnMut() -> bool,
) -> (MemoryDisk, u64) {
    let (mut disk, mut wal) = filled(frames);
    disk.set_syncs(false);
    wal.append(&mut disk, record, raft(0)).expect("free space");
    disk.crash(keep);
    disk.set_syncs(true);
    (disk, frames)
}

#[test]
fn frames_come_back_in_order_over_segments() {
    let (mut disk, _) = filled(30);
    let (_, frames, torn) = open(&mut disk).expect("sound");
    assert_eq!(torn, None);
    assert_eq!(frames, (1..=30).map(payload).collect::<Vec<_>>());
    assert!(disk.files().expect("names").len() > 3);
}

/// D3: whatever is missing of an unsynced last frame, it is removed with a warning, and the log
/// continues there.
#[test]
fn d3_a_torn_tail_is_cut_and_written_over() {
    for kept in 0_u32..8 {
        let mut sector = 0;
        let keep = || {
            sector += 1;
            kept & (1 << (sector - 1)) != 0
        };
        let (mut disk, _) = crashed_in_append(1, &payload(2), keep);
        let (mut wal, frames, torn) = open(&mut disk).expect("torn is not damaged");
        assert_eq!(frames.len(), if kept == 3 || kept == 7 { 2 } else { 1 }, "kept {kept:b}");
        let is_in_part = kept & 3 != 0 && kept & 3 != 3;
        assert_eq!(torn.is_some(), is_in_part, "kept {kept:b}");
        wal.append(&mut disk, &payload(5), raft(5)).expect("free space");
        let (_, frames, _) = open(&mut disk).expect("sound");
        assert_eq!(frames.last(), Some(&payload(5)));
    }
}

/// D3: a flipped bit in synced data is never taken for a torn frame, even if the value is full of
/// zeros. The log is not changed then, and the error names the position.
#[test]
fn d3_every_flipped_bit_is_damage() {
    let (mut disk, mut wal) = filled(1);
    wal.append(&mut disk, &vec![0_u8; 2_000], raft(2)).expect("free space");
    let written = usize::try_from(wal.offset).expect("small");
    for byte in 0..written {
        let mut damaged = disk.clone();
        damaged.flip(&name(1), byte, byte % 8);
        let before = damaged.clone();
        let error = open(&mut damaged).expect_err("damaged");
        assert!(error.to_string().contains(&name(1)), "byte {byte}: {error}");
        assert_eq!(damaged, before, "byte {byte}");
    }
}

/// D3: if there are later frames, in the same segment or the next, no sector of a synced frame may
/// be missing. The error names the position.
#[test]
fn d3_a_missing_sector_in_the_middle_is_damage() {
    for (frames, segment, sectors) in [(4, 1, 5), (9, 2, 5), (11, 1, 8), (11, 2, 8)] {
        let (disk, _) = filled(frames);
        for sector in 0..sectors {
            let mut damaged = disk.clone();
            let offset = sector * SECTOR_BYTES as u64;
            damaged.write(&name(segment), offset, &[0; SECTOR_BYTES]).expect("a file");
            if damaged.bytes(&name(segment)) == disk.bytes(&name(segment)) {
                continue;
            }
            let error = open(&mut damaged).expect_err("damaged");
            let is_there = error.to_string().starts_with(&format!("{}: damaged", name(segment)));
            assert!(is_there, "{frames} frames, sector {sector}: {error}");
        }
    }
}

/// D3: the same if the head is missing, so that the end of the frame is unknown.
#[test]
fn d3_a_missing_head_in_the_middle_is_damage() {
    let (mut disk, mut wal) = created();
    wal.append(&mut disk, &vec![1_u8; 414], raft(1)).expect("free space");
    assert_eq!(wal.offset, SECTOR_BYTES as u64);
    wal.append(&mut disk, &payload(2), raft(2)).expect("free space");
    wal.append(&mut disk, &payload(3), raft(3)).expect("free space");
    disk.write(&name(1), SECTOR_BYTES as u64, &[0; SECTOR_BYTES]).expect("a file");
    let outcome = open(&mut disk);
    assert!(matches!(outcome, Err(StorageError::Damaged { offset: 512, .. })));
}

/// D3: a value may contain the bytes of frames, such as a copy of a log. They are not taken for
/// frames after a torn one.
#[test]
fn d3_frames_inside_a_torn_value_are_no_frames() {
    let (old, _) = filled(3);
    let mut value = old.bytes(&name(1)).to_vec();
    value.truncate(2_400);
    for shift in 0..8 {
        let record = [vec![7; shift], value.clone()].concat();
        let mut sectors = 0;
        let keep = || {
            sectors += 1;
            sectors != 1
        };
        let (mut disk, _) = crashed_in_append(1, &record, keep);
        let (_, frames, torn) = open(&mut disk).expect("torn is not damaged");
        assert_eq!((frames.len(), torn.is_some()), (1, true), "shift {shift}");
    }
}

/// After a crash between the allocation of a segment and the sync of its first frame, any part of
/// both may be missing. The segment was then never begun, or its first frame is torn or complete.
#[test]
fn a_segment_that_was_begun_in_part_is_no_damage() {
    for kept in 0_u32..4 {
        let mut sector = 0;
        let keep = || {
            sector += 1;
            kept & (1 << (sector - 1)) != 0
        };
        let (mut disk, before) = crashed_in_append(5, &payload(6), keep);
        assert!(disk.has(&name(2)));
        let (mut wal, frames, torn) = open(&mut disk).expect("no damage");
        assert_eq!(frames.len() as u64, before + u64::from(kept == 3));
        assert_eq!(torn.is_some(), kept == 1 || kept == 2, "kept {kept:b}");
        wal.append(&mut disk, &payload(7), raft(7)).expect("free space");
        let (_, frames, _) = open(&mut disk).expect("sound");
        assert_eq!(frames.last(), Some(&payload(7)));
    }
}

/// R23, D2: everything read at a start is made durable before the node uses it. It may have been
/// only in memory, because the process died before the sync, or the sync failed.
#[test]
fn r23_what_was_read_is_durable_after_opening() {
    for frames in 3..8 {
        for has_failed in [false, true] {
            let (mut disk, mut wal) = filled(frames - 1);
            disk.set_syncs(false);
            wal.append(&mut disk, &payload(frames), raft(frames)).expect("free space");
            if has_failed {
                disk.fail_sync();
            }
            disk.set_syncs(true);
            let (_, read, _) = open(&mut disk).expect("sound");
            assert_eq!(read.len() as u64, frames);
            disk.crash(|| false);
            let (_, read, _) = open(&mut disk).expect("sound");
            assert_eq!(read.len() as u64, frames, "has failed: {has_failed}");
        }
    }
}

#[test]
fn a_frame_longer_than_a_segment_gets_one_of_its_own() {
    let (mut disk, mut wal) = filled(3);
    assert_eq!(wal.reserve(&mut disk, 0, u64::MAX).expect("free space"), FreeSpace::Free);
    let long = vec![3_u8; 20_000];
    wal.append(&mut disk, &long, raft(4)).expect("free space");
    wal.append(&mut disk, &payload(5), raft(5)).expect("free space");
    let (_, frames, _) = open(&mut disk).expect("sound");
    assert_eq!(frames[3..], [long, payload(5)]);
}

#[test]
fn a_long_frame_has_the_same_bytes_whoever_encodes_it() {
    assert_eq!(long_length(&payload(1)), None);
    for bytes in SHORT_BYTES_MAX..SHORT_BYTES_MAX + ALIGNMENT {
        let long = vec![7_u8; bytes];
        let [mut at_once, mut later] = [filled(1), filled(1)];
        at_once.1.append(&mut at_once.0, &long, raft(2)).expect("free space");
        let length = long_length(&long).expect("it is long");
        later.1.append_long(&mut later.0, long, length, raft(2)).expect("free space");
        let [at_once, later] = [at_once, later].map(|(mut disk, mut wal)| {
            wal.append(&mut disk, &payload(3), raft(3)).expect("free space");
            let read = |file: &String| {
                let mut bytes = Vec::new();
                disk.reader(file)
                    .and_then(|mut reader| reader.read_to_end(&mut bytes))
                    .map(|_| bytes)
            };
            let files = disk.files().expect("listed");
            files.iter().map(read).collect::<io::Result<Vec<_>>>().expect("read")
        });
        assert!(at_once == later && later.concat().len() > bytes);
    }
}

/// D7: segments that snapshots cover are deleted, and the rest is found again.
#[test]
fn d7_segments_behind_the_mark_go_and_the_rest_is_found_again() {
    let (mut disk, mut wal) = filled(30);
    wal.release(&mut disk, Kind::Raft, 20).expect("removed");
    let (_, frames, _) = open(&mut disk).expect("sound");
    let kept = (1..=30).position(|n| payload(n) == frames[0]).expect("one of them");
    assert!((10..=20).contains(&kept), "kept from {kept}");
    assert_eq!(frames.last(), Some(&payload(30)));
    wal.release(&mut disk, Kind::Raft, 30).expect("removed");
    let (_, frames, _) = open(&mut disk).expect("sound");
    assert_eq!(frames.last(), Some(&payload(30)), "it tells the vote");
}

/// R1: the last frame has the vote. It stays while the next segment has no frame yet.
#[test]
fn r1_the_last_frame_is_never_released() {
    let (mut disk, mut wal) = filled(5);
    wal.space_for(&mut disk, 4_000).expect("free space");
    wal.release(&mut disk, Kind::Raft, 99).expect("removed");
    let (_, frames, _) = open(&mut disk).expect("sound");
    assert_eq!(frames.last(), Some(&payload(5)));
}

/// D8, M4: the log of another node or a later version is refused, and not changed.
#[test]
fn d8_a_foreign_log_is_refused_untouched() {
    let (mut disk, _) = filled(1);
    let before = disk.clone();
    let stranger = Owner { node: NodeId(3), ..OWNER };
    let outcome =
        Wal::open(&mut disk, stranger, SEGMENT_BYTES, SnapshotCoverage::default(), &mut |_| None);
    assert!(matches!(outcome, Err(StorageError::Foreign { .. })));
    assert_eq!(disk, before);
    for format in [0, KIND.format + 1] {
        disk.write(&name(1), 7, &[format]).expect("a file");
        let before = disk.clone();
        assert!(matches!(open(&mut disk), Err(StorageError::Foreign { .. })));
        assert_eq!(disk, before);
    }
}

/// D4: a full disk is noticed while there is still space for what must be written. It is also
/// noticed when there is free space again.
#[test]
fn d4_a_full_disk_is_noticed_before_the_segment_is() {
    let (mut disk, mut wal) = filled(3);
    disk.set_free_bytes(0);
    assert!(wal.reserve(&mut disk, 0, u64::MAX).expect("full is no failure").is_full());
    wal.append(&mut disk, &b"a vote".to_vec(), raft(0)).expect("there is space for this");
    assert!(wal.reserve(&mut disk, 0, u64::MAX).expect("full is no failure").is_full());
    disk.set_free_bytes(1 << 20);
    assert_eq!(wal.reserve(&mut disk, 0, u64::MAX).expect("free space again"), FreeSpace::Free);
    assert!(disk.has(&name(2)));
    let (wal, ..) = open(&mut disk).expect("sound");
    assert_eq!(wal.spare_bytes, SEGMENT_BYTES);
}

/// D4: a frame is announced before anything depends on it. Then either there is space for it, and
/// for votes after it, or the disk is reported as full.
#[test]
fn d4_what_was_announced_finds_space() {
    for (announced, space) in [(700, 0), (3_000, 5_000), (20_000, 21_000), (20_000, 19_000)] {
        let (mut disk, mut wal) = filled(1);
        disk.set_free_bytes(space);
        let free_space = wal.reserve(&mut disk, announced, u64::MAX).expect("full is no failure");
        assert_eq!(free_space.is_full(), space == 19_000, "{announced} bytes");
        // A smaller frame does not have to wait because a larger one was refused.
        assert!(!wal.reserve(&mut disk, 0, u64::MAX).expect("less").is_full());
        disk.set_free_bytes(0);
        if !free_space.is_full() {
            let long = vec![3_u8; usize::try_from(announced).expect("short")];
            wal.append(&mut disk, &long, raft(2)).expect("it was announced");
        }
        wal.append(&mut disk, &b"a vote".to_vec(), raft(0)).expect("there is space for this");
    }
}

/// A file with almost the name of a segment is neither read nor in the way.
#[test]
fn a_stray_file_is_left_alone() {
    for stray in ["wal-2", "wal-+000000000000002", "wal-000000000000000A", "wal-"] {
        let (mut disk, _) = filled(3);
        disk.create(stray, 10).expect("free space");
        let (_, frames, torn) = open(&mut disk).expect("sound");
        assert_eq!((frames.len(), torn), (3, None), "{stray}");
        assert!(disk.has(stray));
    }
}

/// D4: deletions on a full disk leave free space for votes.
#[test]
fn d4_what_was_reserved_is_given_out_but_for_the_votes() {
    let (mut disk, mut wal) = filled(1);
    disk.set_free_bytes(0);
    while let FreeSpace::Reserve(left) = wal.reserve(&mut disk, 0, u64::MAX).expect("no failure")
        && let Some(bytes) = usize::try_from(left).expect("short").checked_sub(100)
    {
        wal.append(&mut disk, &vec![1_u8; bytes], raft(0)).expect("it was given out");
    }
    for _ in 0..5 {
        wal.append(&mut disk, &b"a vote".to_vec(), raft(0)).expect("there is space for this");
    }
}

/// D5: above its limit there would be no free space for the snapshot that shortens the log.
#[test]
fn d5_the_log_does_not_pass_its_bound() {
    const BYTES_MAX: u64 = 5 * SEGMENT_BYTES;
    let (mut disk, mut wal) = created();
    while !wal.reserve(&mut disk, 3_000, BYTES_MAX).expect("no failure").is_full() {
        wal.append(&mut disk, &vec![1_u8; 3_000], raft(1)).expect("it was announced");
    }
    assert!((3 * SEGMENT_BYTES..=BYTES_MAX).contains(&wal.bytes()), "{} bytes", wal.bytes());
}

/// If snapshots leave no space for a next segment, the current one must not be written to its end:
/// nothing would be left for the writes that can't be refused.
#[test]
fn d4_a_log_that_gets_no_next_segment_keeps_a_reserve() {
    let (mut disk, mut wal) = filled(1);
    let bytes_max = SEGMENT_BYTES + SEGMENT_BYTES / 2;
    let left = loop {
        match wal.reserve(&mut disk, 0, bytes_max).expect("full is no failure") {
            FreeSpace::Reserve(left) => break left,
            FreeSpace::Free | FreeSpace::Tight => {
                wal.append(&mut disk, &[7_u8; 16], raft(1)).expect("there is space");
            }
        }
    };
    assert!(left > SEGMENT_BYTES / 8, "{left}");
}

/// A log that snapshots cover gets a next segment even if the next snapshots may need all of the
/// disk. Otherwise nothing could be deleted, although half of the disk is free.
#[test]
fn d5_a_log_that_snapshots_cover_goes_on_whatever_its_bound() {
    let (mut disk, mut wal) = filled(1);
    for mark in 1..200 {
        let space = wal.reserve(&mut disk, 100, 0).expect("no failure");
        assert!(space.is_full() && space.takes(100), "only for deletions: {space:?} at {mark}");
        wal.append(&mut disk, &vec![1_u8; 100], raft(mark)).expect("it was announced");
        wal.release(&mut disk, snapshot::Kind::Raft, mark).expect("no failure");
    }
    assert!(wal.bytes() <= 2 * SEGMENT_BYTES, "{} bytes", wal.bytes());
}
