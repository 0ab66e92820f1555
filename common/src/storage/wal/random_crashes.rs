//! Random histories of a log, with crashes.

use distdb_protocol::identity::{ClusterId, NodeId};
use proptest::prelude::*;

use super::*;
use crate::storage::memory::MemoryDisk;
use crate::storage::snapshot::Kind;

const OWNER: Owner = Owner { cluster: ClusterId(1), node: NodeId(2) };
const SEGMENT_BYTES: u64 = 4_096;

/// A test record for the write-ahead log. Its fields are:
/// 1. A position in the Raft log.
/// 2. A position in causal mode's log. Each record advances at least one of the two positions, so
///    no two records are equal.
/// 3. `Some(index)` if the test pretends that the record holds all Raft entries after `index`.
/// 4. The payload.
type WalTestRecord = (u64, u64, Option<u64>, Vec<u8>);

#[derive(Debug, Clone)]
enum WalCrashTestStep {
    Append(ProtocolsInWalCommit, Vec<u8>),
    Reserve,
    Release(Kind),
    /// The power fails during an append, and again while the restart repairs the log. Each bit of
    /// `kept` decides whether one unsynced sector survives.
    Crash {
        of: ProtocolsInWalCommit,
        value: Vec<u8>,
        kept: Vec<u64>,
    },
}

/// Which replication protocols (Raft, causal mode) have data in a generated WAL record.
#[derive(Debug, Clone, Copy)]
enum ProtocolsInWalCommit {
    One(Kind),
    Both,
    /// The generated WAL record holds a fresh copy of all Raft entries since the last snapshot. It
    /// also advances causal mode's position by one, so that it differs from all earlier records.
    Anew,
}

fn step() -> impl Strategy<Value = WalCrashTestStep> {
    let byte = prop_oneof![4 => Just(0_u8), 1 => any::<u8>()];
    let varied = prop::collection::vec(byte, 0..2_500);
    let blank = (0_usize..6_000).prop_map(|length| vec![0; length]);
    let value = prop_oneof![varied, blank];
    let kept = prop::collection::vec(any::<u64>(), 1..4);
    let kind = prop::sample::select(Kind::ALL.as_slice());
    let of = prop_oneof![
        4 => kind.clone().prop_map(ProtocolsInWalCommit::One),
        2 => Just(ProtocolsInWalCommit::Both),
        1 => Just(ProtocolsInWalCommit::Anew)
    ];
    prop_oneof![
        6 => (of.clone(), value.clone()).prop_map(|(of, value)| WalCrashTestStep::Append(of, value)),
        1 => Just(WalCrashTestStep::Reserve),
        2 => kind.prop_map(WalCrashTestStep::Release),
        4 => (of, value, kept).prop_map(|(of, value, kept)| WalCrashTestStep::Crash { of, value, kept }),
    ]
}

/// The write-ahead log under test, on a simulated disk, and the records that it is expected to
/// contain.
struct WalModel {
    disk: MemoryDisk,
    wal: Wal,
    synced: Vec<WalTestRecord>,
    count: SnapshotCoverage,
    /// The log positions that snapshots cover. The WAL may delete the records up to these
    /// positions.
    released: SnapshotCoverage,
}

impl WalModel {
    fn new() -> Self {
        let mut disk = MemoryDisk::default();
        let wal = Wal::create(&mut disk, OWNER, SEGMENT_BYTES).expect("free space");
        Self {
            disk,
            wal,
            synced: Vec::new(),
            count: SnapshotCoverage::default(),
            released: SnapshotCoverage::default(),
        }
    }

    fn append(&mut self, of: ProtocolsInWalCommit, value: Vec<u8>) -> WalTestRecord {
        let next = SnapshotCoverage { raft: self.count.raft + 1, causal: self.count.causal + 1 };
        let marks = match of {
            ProtocolsInWalCommit::One(Kind::Raft) => SnapshotCoverage { causal: 0, ..next },
            ProtocolsInWalCommit::One(Kind::Causal) => SnapshotCoverage { raft: 0, ..next },
            ProtocolsInWalCommit::Both => next,
            ProtocolsInWalCommit::Anew => SnapshotCoverage { raft: self.count.raft, ..next },
        };
        self.count.raise(marks);
        let behind = match of {
            ProtocolsInWalCommit::One(Kind::Raft) | ProtocolsInWalCommit::Both => {
                Some(marks.raft - 1)
            }
            ProtocolsInWalCommit::One(Kind::Causal) => None,
            ProtocolsInWalCommit::Anew => Some(self.released.raft),
        };
        let record = (marks.raft, marks.causal, behind, value);
        self.wal.append(&mut self.disk, &record, extent(&record)).expect("free space");
        record
    }

    fn open(&mut self) -> Vec<WalTestRecord> {
        let mut records = Vec::new();
        let each = &mut |payload: &[u8]| {
            let record: WalTestRecord = postcard::from_bytes(payload).ok()?;
            let extent = extent(&record);
            records.push(record);
            Some(extent)
        };
        let opened = Wal::open(&mut self.disk, OWNER, SEGMENT_BYTES, self.released, each);
        self.wal = opened.expect("no damage").0;
        records
    }

    fn step(&mut self, step: WalCrashTestStep) {
        match step {
            WalCrashTestStep::Append(of, value) => {
                let record = self.append(of, value);
                self.synced.push(record);
            }
            WalCrashTestStep::Reserve => {
                assert_eq!(
                    self.wal.reserve(&mut self.disk, 0, u64::MAX).expect("free space"),
                    FreeSpace::Free
                );
            }
            WalCrashTestStep::Release(kind) => {
                let half = match kind {
                    Kind::Raft => self.count.raft / 2,
                    Kind::Causal => self.count.causal / 2,
                };
                self.released.raise(SnapshotCoverage::of(kind, half));
                self.wal.release(&mut self.disk, kind, half).expect("removed");
            }
            WalCrashTestStep::Crash { of, value, kept } => self.crash(of, value, kept),
        }
    }

    fn crash(&mut self, of: ProtocolsInWalCommit, value: Vec<u8>, kept: Vec<u64>) {
        self.disk.set_syncs(false);
        let record = self.append(of, value);
        for (n, kept) in kept.into_iter().enumerate() {
            if n > 0 {
                self.open();
            }
            let mut sector = 0;
            self.disk.crash(|| {
                sector += 1;
                kept.rotate_right(sector) & 1 == 1
            });
        }
        self.disk.set_syncs(true);
        let records = self.open();
        if records.last() == Some(&record) {
            self.synced.push(record);
        }
        assert!(self.synced.ends_with(&records), "what was synced, and nothing else");
        assert!(self.synced.is_empty() || !records.is_empty(), "the last frame tells the vote");
        let count = self.synced.len() - records.len();
        let (missing, rest) = self.synced.split_at(count);
        let has_all = |(_, _, behind, _): &WalTestRecord| {
            behind.is_some_and(|index| index <= self.released.raft)
        };
        let is_raft_anew = rest.iter().any(has_all);
        let is_needed = |(raft, causal, ..): &&WalTestRecord| {
            *causal > self.released.causal || *raft > self.released.raft && !is_raft_anew
        };
        assert_eq!(missing.iter().find(is_needed), None, "it was synced");
    }
}

fn extent((raft, causal, raft_behind, _): &WalTestRecord) -> WalIndexCoverage {
    let marks = SnapshotCoverage { raft: *raft, causal: *causal };
    WalIndexCoverage { marks, raft_behind: *raft_behind }
}

proptest! {
    #![proptest_config(crate::test_sampling::cases(150))]

    /// D1, D3: recovery finds every synced record, in order, whichever unsynced sectors a crash
    /// destroys, even during a repair. A record may be missing only if the snapshots of Raft and
    /// causal mode cover it. The only extra record allowed is the interrupted append.
    #[test]
    fn d1_what_was_synced_is_found_again(steps in prop::collection::vec(step(), 1..40)) {
        let mut history = WalModel::new();
        for step in steps {
            history.step(step);
        }
    }
}
