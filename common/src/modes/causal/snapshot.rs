//! The file format of the snapshots of causal mode, which replace the beginning of the write-ahead
//! log (WAL). A snapshot holds the keys, the clocks, and the recent writes that members may still
//! need.

use std::io::Read;
use std::sync::Arc;

use distdb_protocol::clock::{NODES_MAX, VectorClock};
use distdb_protocol::key::Key;
use distdb_protocol::sizes::{DOT_BYTES, ITEM_BYTES_MAX};
use distdb_store::causal::Snapshot;
use distdb_store::causal::hybrid::Timestamp;
use distdb_store::causal::store::Store;
use distdb_store::causal::version::Version;
use distdb_store::causal::write::{WRITE_BYTES_MAX, Write};
use distdb_store::kv::session::{self, Sessions};
use serde::{Deserialize, Serialize};

use crate::storage::snapshot::{self, Content, Kind, SnapshotError};

/// The header of a snapshot file. Its counts and its hash are used to verify the rest of the file.
#[derive(Debug, Serialize, Deserialize)]
struct CausalSnapshotHead {
    position: u64,
    clock: VectorClock,
    lamport: u64,
    time: Timestamp,
    ready: bool,
    writes: u64,
    keys: u64,
    hash: u64,
}

/// An item in the body of a snapshot file. Recent writes come first, then the keys' versions, then
/// the stored request results.
///
/// Each version is a separate item, because a key's versions together may exceed the file's frame
/// size. The type parameters are references when writing, and owned values when reading.
#[derive(Serialize, Deserialize)]
enum CausalSnapshotItem<W, K, V> {
    Write(W),
    Version(K, V),
    Session(session::Row),
}

const _: () =
    assert!(WRITE_BYTES_MAX < ITEM_BYTES_MAX && NODES_MAX * DOT_BYTES < ITEM_BYTES_MAX / 2);

impl Content for Snapshot {
    const KIND: Kind = Kind::Causal;

    fn mark(&self) -> u64 {
        self.position
    }

    fn frames(&self) -> impl Iterator<Item = Vec<u8>> {
        let head = CausalSnapshotHead {
            position: self.position,
            clock: self.clock.clone(),
            lamport: self.lamport,
            time: self.time,
            ready: self.ready,
            writes: self.log.len() as u64,
            keys: self.store.keys(),
            hash: self.store.hash(),
        };
        let keys = self.store.iter();
        let versions = keys.flat_map(|(key, all)| all.iter().map(move |version| (key, version)));
        let versions = versions.map(|(key, version)| CausalSnapshotItem::Version(key, version));
        let sessions = self.sessions.rows().map(CausalSnapshotItem::Session);
        snapshot::frames(
            head,
            self.log.iter().map(CausalSnapshotItem::Write).chain(versions).chain(sessions),
        )
    }

    fn read(input: &mut impl Read) -> Result<Self, SnapshotError> {
        let mut parts = DecodedSnapshot { is_valid: true, ..DecodedSnapshot::default() };
        let head: CausalSnapshotHead = snapshot::read(input, |item| match item {
            CausalSnapshotItem::Write(write) => parts.log.push(write),
            CausalSnapshotItem::Version(key, version) => parts.add(key, version),
            CausalSnapshotItem::Session(row) => parts.is_valid &= parts.sessions.load(row),
        })?;
        parts.assemble(head).ok_or(SnapshotError::Damaged("its parts are inconsistent"))
    }
}

/// Collects the items of a snapshot file while they are read.
#[derive(Default)]
struct DecodedSnapshot {
    log: Vec<Arc<Write>>,
    store: Store,
    /// The key that is currently being decoded, and its versions so far. They move to `store` when
    /// the next key begins.
    open: Option<(Key, Vec<Version>)>,
    sessions: Sessions,
    /// Whether the snapshot's stored request results (`sessions`) were all in a valid order so far.
    /// If not, the snapshot is rejected as damaged.
    is_valid: bool,
}

impl DecodedSnapshot {
    fn add(&mut self, key: Key, version: Version) {
        match &mut self.open {
            Some((open, versions)) if *open == key => versions.push(version),
            Some(_) | None => {
                self.close();
                self.open = Some((key, vec![version]));
            }
        }
    }

    fn close(&mut self) {
        if let Some((key, versions)) = self.open.take() {
            self.store.load(key, versions);
        }
    }

    /// Builds the snapshot. Returns `None` if the items are invalid, or do not match the counts and
    /// the hash in `head`.
    fn assemble(mut self, head: CausalSnapshotHead) -> Option<Snapshot> {
        self.close();
        let Self { log, store, open: _, sessions, is_valid } = self;
        let counts = (log.len() as u64, store.keys(), store.hash());
        if !is_valid || counts != (head.writes, head.keys, head.hash) {
            return None;
        }
        let CausalSnapshotHead { position, clock, lamport, time, ready, .. } = head;
        Some(Snapshot { position, clock, lamport, time, ready, log, sessions, store })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use distdb_protocol::clock::Dot;
    use distdb_protocol::identity::NodeId;
    use distdb_protocol::value::Value;
    use distdb_store::kv::command::Tag;
    use distdb_store::kv::outcome::Outcome;

    use super::*;

    /// A write of node `node`.
    pub(crate) fn write(node: u64, counter: u64, key: &str, value: Vec<u8>) -> Write {
        Write {
            dot: Dot { node: NodeId(node), counter },
            past: Vec::new(),
            lamport: counter,
            time: Timestamp::of_ms(counter),
            key: Key::try_from(key).expect("a key"),
            replaces: Vec::new(),
            value: Some(Value::try_from(value).expect("short")),
            created: counter,
            writes: 1,
            request: None,
            actor: None,
        }
    }

    /// Builds a test snapshot that holds `position` writes of two nodes, some of them concurrent.
    pub(crate) fn snapshot(position: u64) -> Snapshot {
        let mut clock = VectorClock::default();
        let mut store = Store::default();
        let mut sessions = Sessions::default();
        let mut log = Vec::new();
        for n in 1..=position {
            let write = write(1 + n % 2, n.div_ceil(2), &format!("key{}", n / 3), vec![5; 100]);
            clock.advance(write.dot);
            store.apply(&write);
            let tag = Tag { client: 7, seq: n };
            sessions.remember(n, tag, n, Outcome::Put { revision: n, previous: None, lease: None });
            if n % 4 == 0 {
                log.push(Arc::new(write));
            }
        }
        let time = Timestamp::of_ms(position);
        Snapshot { position, clock, lamport: position, time, ready: true, log, sessions, store }
    }

    /// The contents of a snapshot in a form that can be compared.
    pub(crate) fn parts(snapshot: &Snapshot) -> impl PartialEq + std::fmt::Debug + use<> {
        let Snapshot { position, clock, lamport, time, ready, log, sessions, store } =
            snapshot.clone();
        let keys: Vec<(Key, Vec<Version>)> =
            store.iter().map(|(key, versions)| (key.clone(), versions.to_vec())).collect();
        (position, clock, lamport, time, ready, log, sessions, keys)
    }

    fn bytes(snapshot: &Snapshot) -> Vec<u8> {
        snapshot.frames().flatten().collect()
    }

    #[test]
    fn a_snapshot_comes_back_whole_or_not_at_all() {
        for position in [0, 1_000] {
            let sent = snapshot(position);
            let bytes = bytes(&sent);
            let read = Snapshot::read(&mut &*bytes).expect("sound");
            assert_eq!(parts(&read), parts(&sent));
            for length in (0..bytes.len()).step_by(1_009) {
                assert!(Snapshot::read(&mut &bytes[..length]).is_err(), "{length} bytes");
            }
            for at in (0..bytes.len()).step_by(499) {
                let mut damaged = bytes.clone();
                damaged[at] ^= 4;
                assert!(Snapshot::read(&mut &*damaged).is_err(), "byte {at}");
            }
        }
    }

    /// All versions of one key together may exceed the size limit of a frame, so a snapshot must be
    /// able to split them over several frames.
    #[test]
    fn a_key_with_many_versions_goes_over_several_frames() {
        let mut sent = snapshot(1);
        for node in 1..=40 {
            sent.store.apply(&write(node, 1, "many", vec![1; 10_000]));
        }
        let frames: Vec<Vec<u8>> = sent.frames().collect();
        assert!(frames.len() > 6 && frames.iter().all(|frame| frame.len() < 80_000));
        let read = Snapshot::read(&mut &*frames.concat()).expect("sound");
        assert_eq!(parts(&read), parts(&sent));
    }

    /// A file that combines the head of one snapshot with the body of another is rejected, although
    /// each frame is valid by itself.
    #[test]
    fn parts_of_two_snapshots_are_none() {
        let [one, other] = [snapshot(10), snapshot(20)];
        let head = one.frames().next().expect("a head");
        let mixed: Vec<u8> = [head].into_iter().chain(other.frames().skip(1)).flatten().collect();
        let outcome = Snapshot::read(&mut &*mixed);
        assert!(
            matches!(outcome, Err(SnapshotError::Damaged(what)) if what.contains("inconsistent"))
        );
    }
}
