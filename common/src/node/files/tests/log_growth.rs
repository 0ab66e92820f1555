//! The size of the log while one protocol is busy and the other is not.

use std::time::Duration;

use distdb_protocol::modes::{Resolver, Rule};
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::sizes::VALUE_BYTES_MAX;
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;

use super::*;
use crate::cluster::members::Member;
use crate::config::{Config, Keeping};
use crate::modes::causal::Causal;
use crate::modes::raft::RaftMode;
use crate::node::Node;
use crate::node::{Input, Snapshot, Task};
use crate::step::{Effects, Protocol, RequestId};

/// A snapshot is due after 20 entries.
fn config(mode: Mode) -> Config {
    Config {
        node: NodeId(2),
        key: Default::default(),
        name: name(),
        address: "node1:7101".to_owned(),
        heartbeat_interval: Duration::from_millis(100),
        election_timeout: Duration::from_secs(1),
        mode,
        seating: crate::config::Seating::ALL,
        snapshot_every: 20,
        log_kept_bytes: 0,
        causal_log_bytes: usize::MAX,
        keeping: Keeping::default(),
        seed: 1,
        is_traced: false,
        policy: Default::default(),
    }
}

/// A daemon without clients and peers, with a fast disk.
struct IsolatedDaemon {
    node: Node,
    storage: Storage<MemoryDisk>,
    requests: u64,
    now: Time,
    /// Snapshots that did not fit on the disk.
    lacking: Vec<Kind>,
}

impl IsolatedDaemon {
    fn start(config: Config, disk: MemoryDisk) -> Self {
        let (storage, mut found, _) = Storage::scan(disk, &name(), SEGMENT_BYTES).expect("sound");
        let Record::Identity(founder) = identity(config.mode) else { unreachable!() };
        found.identity = found.identity.or(Some(*founder));
        let node = Node::replay(config, found, &storage).expect("it belongs together");
        let mut daemon =
            Self { node, storage, requests: 0, now: Time::default(), lacking: Vec::new() };
        daemon.step(Input::Start);
        daemon
    }

    fn step(&mut self, input: Input) {
        let mut inputs = vec![input];
        while !inputs.is_empty() {
            let mut effects = Effects::default();
            let free_space =
                self.node.check_free_space(self.now, &mut self.storage, 1_000, &mut effects);
            free_space.expect("a full disk is no error");
            for input in inputs.drain(..) {
                self.node.step(self.now, input, &mut effects);
            }
            self.node.flush(self.now, &mut effects);
            let early = effects.take_early();
            let late = effects.commit(&mut self.storage).expect("free space");
            for task in early.tasks.into_iter().chain(late.tasks) {
                inputs.extend(self.carry_out(task));
            }
        }
    }

    fn carry_out(&mut self, task: Task) -> Option<Input> {
        match task {
            Task::WriteSnapshot(Snapshot::Raft(snapshot)) => self.write(&*snapshot),
            Task::WriteSnapshot(Snapshot::Causal(snapshot)) => self.write(&*snapshot),
            Task::Release(kind, mark) => {
                self.storage.release(kind, mark).expect("removed");
                None
            }
            Task::SendSnapshot(_)
            | Task::Verify(..)
            | Task::Receive(..)
            | Task::MakeKey
            | Task::Retire => {
                unreachable!("it is alone")
            }
        }
    }

    fn write<C: Content>(&mut self, snapshot: &C) -> Option<Input> {
        let written = try_to_write_snapshot(&mut self.storage, snapshot);
        if written.is_err() {
            self.lacking.push(C::KIND);
        }
        written.ok().map(|()| Input::written(C::KIND, Some(snapshot.mark())))
    }

    fn live(&mut self, heartbeats: u32) {
        for _ in 0..heartbeats {
            self.now = self.now + Duration::from_millis(100);
            self.step(Input::Tick);
            let lacking = std::mem::take(&mut self.lacking);
            for kind in lacking {
                self.step(Input::written(kind, None));
            }
        }
    }

    fn submit(&mut self, request: Request) {
        self.requests += 1;
        let id = RequestId { connection: 1, sequence: self.requests };
        self.step(Input::Request { id, call: Call::new(request).into() });
    }

    /// The numbers of keys in raft mode and in causal mode after a restart.
    fn keys(self, mode: Mode) -> (u64, u64) {
        let (_, found) = reopened(self.storage);
        let raft_mode = RaftMode::recover(config(mode), false, found.snapshot, found.records);
        let snapshot = found.causal_snapshot;
        let records = found.causal_records;
        let causal = Causal::recover(config(mode), false, snapshot, records);
        let raft_mode = raft_mode.expect("no gap");
        let causal = causal.expect("no gap");
        (raft_mode.state().store.keys(), causal.store().keys())
    }

    /// How many keys there are in all.
    fn stored(&self) -> u64 {
        let raft_mode = self.node.raft_mode();
        let causal = self.node.causal();
        raft_mode.map_or(0, |raft_mode| raft_mode.state().store.keys())
            + causal.map_or(0, |causal| causal.store().keys())
    }

    fn put(&mut self, key: &str, bytes: usize) {
        let key = Key::try_from(key).expect("a key");
        self.submit(Request::put(key, Value::try_from(vec![1; bytes]).expect("short")));
    }
}

/// D7: the log stays limited whichever protocol is busy, although the other one has records that
/// are in no snapshot; and these are not lost.
#[test]
fn d7_a_protocol_that_rests_does_not_hold_up_the_log() {
    for (mode, other) in
        [(Mode::Causal, Rule::Raft), (Mode::Raft, Rule::Causal(Resolver::Siblings))]
    {
        let mut daemon = IsolatedDaemon::start(config(mode), MemoryDisk::default());
        let prefix = "rests/".to_owned();
        daemon.submit(Request::ModeSet(ModeSet { dry_run: false, ..ModeSet::new(prefix, other) }));
        daemon.live(3);
        daemon.put("rests/a", 100);
        for round in 0..20 {
            for key in 0..25 {
                daemon.put(&format!("busy/{key}"), 100);
            }
            // Between two snapshots of either there are at most 60 frames of some 250 bytes.
            let bytes = daemon.storage.wal_bytes();
            assert!(bytes <= 8 * SEGMENT_BYTES, "{mode:?}, round {round}: {bytes} bytes");
            if round == 10 {
                daemon = IsolatedDaemon::start(config(mode), daemon.storage.disk);
            }
        }
        let keys = daemon.keys(mode);
        assert_eq!(keys, if mode == Mode::Causal { (1, 25) } else { (25, 1) });
    }
}

/// A restart from a long log ends with the state that `Node::recover` makes of it, but without the
/// old entries and the compacted history. Only a member without free space for a snapshot keeps the
/// log.
#[test]
fn a_restart_holds_no_more_than_the_running_node() {
    let keeping = Keeping { events: 10, log_memory_bytes: 2_000, ..Keeping::default() };
    let config = Config { snapshot_every: 100_000, keeping, ..config(Mode::Raft) };
    let mut daemon = IsolatedDaemon::start(config.clone(), MemoryDisk::default());
    for key in 0..100 {
        daemon.put(&key.to_string(), 100);
        daemon.live(1);
    }
    let (storage, found) = reopened(daemon.storage);
    let mut identity = found.identity.clone().expect("it has run");
    let recovered = Node::recover(config.clone(), found).expect("no gap");
    let (mut storage, ..) = Storage::scan(storage.disk, &name(), SEGMENT_BYTES).expect("sound");
    let replay = |storage: &Storage<_>, identity: &Identity| {
        let scanned = Scanned { identity: Some(identity.clone()), ..Scanned::default() };
        Node::replay(config.clone(), scanned, storage).expect("no gap")
    };
    let replayed = replay(&storage, &identity);
    let [recovered, replayed] =
        [&recovered, &replayed].map(|node| node.raft_mode().expect("raft mode"));
    assert_eq!(replayed.state(), recovered.state());
    assert_eq!(replayed.raft().log().last(), recovered.raft().log().last());
    // The last entries are not known to be committed, and come on top of the limit.
    let held = (replayed.raft().log().bytes(), replayed.state().history.len());
    assert!(held.0 < 3_000 && held.1 < 20, "{held:?}");

    let own = identity.broadcast.members.named(&name()).expect("a member").clone();
    let other = Member { id: NodeId(3), name: "node2".parse().expect("a name"), ..own };
    identity.broadcast.members.merge(other);
    let base = |storage: &Storage<_>| replay(storage, &identity).raft().expect("raft").log().base();
    assert_eq!(base(&storage), replayed.raft().log().base());
    storage.disk.set_free_bytes(1_000);
    assert_eq!(base(&storage), EntryId::default());
}

/// D7: a few large values limit the log just as many small ones do.
#[test]
fn d7_one_large_value_that_is_written_again_does_not_fill_the_disk() {
    const MIB: u64 = 1024 * 1024;
    for mode in [Mode::Causal, Mode::Raft] {
        let keeping = Keeping { bytes: MIB, ..Keeping::default() };
        let config = Config { snapshot_every: 100_000, keeping, ..config(mode) };
        let mut daemon = IsolatedDaemon::start(config, MemoryDisk::default());
        for round in 0..90 {
            daemon.put("large", VALUE_BYTES_MAX);
            daemon.live(1);
            let bytes = daemon.storage.wal_bytes();
            assert!(bytes <= 80 * MIB, "{mode:?}, round {round}: {bytes} bytes");
        }
    }
}

/// D5: a disk that is full of old writes frees space without help, whichever protocol is busy.
#[test]
fn d5_a_log_that_fills_the_disk_frees_space() {
    const DISK_BYTES: u64 = 10 * SEGMENT_BYTES;
    for (mode, other) in
        [(Mode::Causal, Rule::Raft), (Mode::Raft, Rule::Causal(Resolver::Siblings))]
    {
        let keeping = Keeping { events: 5, ..Keeping::default() }.on(DISK_BYTES);
        let config =
            Config { snapshot_every: 100_000, causal_log_bytes: 0, keeping, ..config(mode) };
        let mut daemon = IsolatedDaemon::start(config, MemoryDisk::default());
        let prefix = "rests/".to_owned();
        daemon.submit(Request::ModeSet(ModeSet { dry_run: false, ..ModeSet::new(prefix, other) }));
        daemon.live(3);
        daemon.put("rests/a", 100);
        daemon.storage.disk_mut().set_free_bytes(DISK_BYTES);
        for key in 0..500 {
            daemon.put(&format!("busy/{}", key % 10), 100);
            daemon.live(1);
        }
        daemon.put("busy/last", 100);
        daemon.live(1);
        assert_eq!(daemon.keys(mode), if mode == Mode::Causal { (1, 11) } else { (11, 1) });
    }
}

/// D5: keys without values take space as well. A disk full of them still accepts deletions, and
/// then writes.
#[test]
fn d5_a_disk_full_of_small_keys_can_be_emptied() {
    const DISK_BYTES: u64 = 100 * SEGMENT_BYTES;
    for mode in [Mode::Causal, Mode::Raft] {
        let keeping = Keeping::default().on(DISK_BYTES);
        let config =
            Config { snapshot_every: 100_000, causal_log_bytes: 0, keeping, ..config(mode) };
        let mut daemon = IsolatedDaemon::start(config, MemoryDisk::default());
        daemon.live(3);
        daemon.storage.disk_mut().set_free_bytes(DISK_BYTES);
        for key in 0..8_000 {
            daemon.put(&format!("k{key}"), 0);
            daemon.now = daemon.now + Duration::from_millis(1);
        }
        assert!((1_000..8_000).contains(&daemon.stored()), "{mode:?}: {}", daemon.stored());
        daemon.submit(Request::delete(Selection::Prefix("k".to_owned())));
        for _ in 0..3_000 {
            daemon.now = daemon.now + Duration::from_millis(1);
            daemon.step(Input::Tick);
        }
        daemon.put("last", 100);
        daemon.live(1);
        let keys = daemon.keys(mode);
        assert_eq!(keys, if mode == Mode::Causal { (0, 1) } else { (1, 0) });
    }
}
