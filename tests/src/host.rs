//! A node with its disk and its process. Simulations and scripts both drive it.

mod jobs;
mod snapshots;

use std::io;
use std::time::Duration;

use common::config::{Config, Keeping, Policy, Seating};
use common::node::files::Storage;
use common::node::{Identity, Node, Record, Submitted};
use common::step::{Answer, Delegated, Effects, Input, Outbox, Protocol};
use common::storage::{Save, StorageError, is_full};
use distdb_protocol::identity::{ClusterId, NodeId, NodeName, PublicKey};
use distdb_protocol::modes::Mode;
use distdb_protocol::time::Time;

use crate::disk::SimulatedDisk;
use crate::host::jobs::BackgroundJobs;

/// A simulated machine that runs one node. The node's memory is lost when its process ends; the
/// disk stays.
#[derive(Debug)]
pub struct Host {
    name: NodeName,
    address: String,
    setup: Setup,
    /// The flags that differ between the machines of a cluster.
    policy: Policy,
    id: NodeId,
    /// Who the node is as long as nothing is on the disk: that of `distdbd --bootstrap`.
    founding: Option<Identity>,
    /// What the Lamport clock of the process before said: a trace goes on from there.
    clock: u64,
    /// How many there were.
    commits: u32,
    stalled_client: Option<u64>,
    /// How far its wall clock is ahead of where it began.
    wall_ahead: Duration,
    state: State,
}

/// Whether there is a process. The disk belongs to it while it is up.
#[derive(Debug)]
enum State {
    Down(SimulatedDisk),
    Up(Box<NodeProcess>),
}

#[derive(Debug)]
struct NodeProcess {
    node: Node,
    storage: Storage<SimulatedDisk>,
    jobs: BackgroundJobs,
}

/// Returns a fake public key that is derived from `number`.
pub fn key_of(number: u64) -> PublicKey {
    PublicKey(std::array::from_fn(|at| number.to_be_bytes()[at % 8]))
}

/// What an input takes on its way to a node.
fn bytes_of(input: &common::node::Input) -> usize {
    if let Input::Message { message, .. } = input {
        postcard::to_stdvec(message).expect("a message has no unsized part").len()
    } else if let Input::Request { call, .. } = input {
        call.to_line().len()
    } else {
        0
    }
}

/// The settings of a simulated node, which correspond to the daemon's flags.
#[derive(Debug, Clone, Copy)]
pub struct Setup {
    /// The heartbeat interval and election timeout.
    pub pace: HeartbeatTiming,
    /// The mode in which a new cluster is created.
    pub mode: Mode,
    /// The number of voters, and how soon an absent voter is replaced.
    pub seating: Seating,
    /// See [`Config::snapshot_every`].
    pub snapshot_every: u64,
    /// See [`Config::log_kept_bytes`].
    pub log_kept_bytes: usize,
    /// See [`Config::causal_log_bytes`].
    pub causal_log_bytes: usize,
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// See [`Config::is_traced`].
    pub is_traced: bool,
    /// Simulates slow clients: they read their watches only once in this many commits.
    pub reads_every: u32,
}

/// How often nodes send heartbeats, and how soon a silent node counts as failed.
#[derive(Debug, Clone, Copy)]
pub struct HeartbeatTiming {
    /// See [`Config::heartbeat_interval`].
    pub heartbeat_interval: Duration,
    /// See [`Config::election_timeout`].
    pub election_timeout: Duration,
}

/// The reason why a host can't start its node.
#[derive(Debug)]
pub enum StartError {
    /// The disk has no space for the files that the node must write at its start.
    Full,
    /// The node can't recover from its files. Crashes alone must never cause this.
    Broken(String),
}

/// Of the changes that a simulated node keeps.
const HISTORY_AGE: Duration = Duration::from_secs(60);

/// How many it keeps.
const HISTORY_EVENTS: u64 = 200;

/// What the wall clocks say at the beginning of time.
const EPOCH_MS: u64 = 1_700_000_000_000;

impl StartError {
    fn of(error: StorageError) -> Self {
        if let StorageError::Io { source, .. } = &error
            && is_full(source)
        {
            return Self::Full;
        }
        Self::Broken(error.to_string())
    }
}

impl Host {
    /// Creates a host with an empty disk and no running process.
    pub fn new(name: NodeName, address: String, setup: Setup) -> Self {
        let state = State::Down(SimulatedDisk::default());
        let id = NodeId(0);
        let stalled_client = None;
        Self {
            name,
            address,
            setup,
            policy: Policy::default(),
            id,
            founding: None,
            clock: 0,
            commits: 0,
            stalled_client,
            wall_ahead: Duration::ZERO,
            state,
        }
    }

    /// Sets the policy for the host's nodes, such as their zone and the timeouts for absent
    /// members.
    #[must_use]
    pub fn with_policy(self, policy: Policy) -> Self {
        Self { policy, ..self }
    }

    /// Returns whether the host's nodes run with `--observer`.
    pub fn is_observer(&self) -> bool {
        self.policy.profile.voting.is_observer
    }

    /// Returns the host's name, which every node that runs on it uses.
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// Returns the address at which peers dial this host.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Changes the host's address. A node reads the address when it starts.
    pub fn move_to(&mut self, address: String) {
        self.address = address;
    }

    /// Sets the host's wall clock to run `ahead` of its default reading.
    pub fn set_wall(&mut self, ahead: Duration) {
        self.wall_ahead = ahead;
    }

    /// Returns the id of the node that is running on this host, or last ran on it.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the node, or `None` while its process is down.
    pub fn node(&self) -> Option<&Node> {
        match &self.state {
            State::Up(process) => Some(&process.node),
            State::Down(_) => None,
        }
    }

    /// Sets the policy with which the host's next node starts.
    pub fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
    }

    /// Advances the running node's Lamport clock for a message that was sent at `clock`.
    pub fn hear(&mut self, clock: u64) {
        if let State::Up(process) = &mut self.state {
            process.node.hear(clock);
        }
    }

    /// Returns whether the disk has any files from which a node could restart.
    pub fn has_record(&self) -> bool {
        !self.disk().is_empty()
    }

    fn disk(&self) -> &SimulatedDisk {
        match &self.state {
            State::Up(process) => process.storage.disk(),
            State::Down(disk) => disk,
        }
    }

    /// Returns the host's disk, for example to inject a fault.
    pub fn disk_mut(&mut self) -> &mut SimulatedDisk {
        match &mut self.state {
            State::Up(process) => process.storage.disk_mut(),
            State::Down(disk) => disk,
        }
    }

    /// Makes the first start create a cluster, as `distdbd --bootstrap` does.
    pub fn bootstrap(&mut self, id: NodeId, cluster: ClusterId) {
        self.founding = Some(Identity::bootstrap(id, self.name.clone(), cluster, self.setup.mode));
    }

    /// Starts the node's process. On an empty disk, a new node starts with the id `fresh`, unless
    /// the host was told to bootstrap. Each start needs a different `seed`.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or the node can't recover from it. The host then stays down.
    pub fn start(&mut self, fresh: NodeId, seed: u64) -> Result<(), StartError> {
        let State::Down(disk) = &self.state else { panic!("a host has one process") };
        let opened = Storage::scan(disk.clone(), &self.name, self.setup.segment_bytes);
        let (storage, mut found, _) = opened.map_err(StartError::of)?;
        found.identity = found.identity.or_else(|| self.founding.clone());
        self.id = found.identity.as_ref().map_or(fresh, |identity| identity.broadcast.node);
        let Setup { pace, mode, snapshot_every, log_kept_bytes, causal_log_bytes, .. } = self.setup;
        // A short history: it is forgotten all the time.
        let mut keeping =
            Keeping { age: HISTORY_AGE, events: HISTORY_EVENTS, ..Keeping::default() };
        if log_kept_bytes > 0 {
            keeping.log_memory_bytes = log_kept_bytes;
        }
        // Without memory, a node keeps no log for members that catch up, and sends many snapshots.
        let mut memory_bytes = if log_kept_bytes > 0 { u64::MAX } else { 0 };
        // A host whose policy states its memory has the daemon's default quota.
        if self.policy.memory_bytes > 0 {
            memory_bytes = self.policy.memory_bytes;
            keeping.quota_bytes = Some(2 << 30);
            keeping.is_quota_default = true;
        }
        let config = Config {
            node: self.id,
            key: key_of(self.id.0),
            name: self.name.clone(),
            address: self.address.clone(),
            heartbeat_interval: pace.heartbeat_interval,
            election_timeout: pace.election_timeout,
            mode,
            seating: self.setup.seating,
            snapshot_every,
            log_kept_bytes,
            causal_log_bytes,
            keeping,
            seed,
            is_traced: self.setup.is_traced,
            policy: Policy {
                memory_bytes,
                replace_after: pace.election_timeout * 3,
                ..self.policy.clone()
            },
        };
        let mut node = Node::replay(config, found, &storage)
            .map_err(|error| StartError::Broken(error.to_string()))?;
        node.hear(self.clock);
        self.state =
            State::Up(Box::new(NodeProcess { node, storage, jobs: BackgroundJobs::new(seed) }));
        Ok(())
    }

    /// Kills the process, which loses its memory and its queued writes. Data that it has written
    /// stays on the disk, but is not synced.
    pub fn end(&mut self) {
        if let State::Up(process) = &mut self.state {
            self.clock = process.node.clock();
            let mut disk = std::mem::take(process.storage.disk_mut());
            disk.set_queueing(false);
            self.state = State::Down(disk);
        }
    }

    /// Kills the process during a sync, after the disk has performed `changes` of its queued
    /// operations.
    pub fn end_amid(&mut self, changes: usize) {
        let _ = self.disk_mut().work(changes); // A failure ends it a little earlier.
        self.end();
    }

    /// Kills the process by a power failure. `keep` decides for each unsynced change whether it
    /// survives.
    pub fn cut_power(&mut self, keep: impl FnMut() -> bool) {
        self.end();
        self.disk_mut().crash(keep);
    }

    /// Deletes the data directory, so that the next start is that of a new node.
    pub fn wipe(&mut self) {
        self.founding = None;
        self.disk_mut().wipe();
    }

    /// Makes the client on `connection` stop reading, so that its watches don't catch up. `None`
    /// lets all clients read again.
    pub fn set_stalled_client(&mut self, connection: Option<u64>) {
        self.stalled_client = connection;
    }

    /// Like [`Self::submit`], but completes all disk syncs at once. Returns everything that the
    /// node sends.
    ///
    /// # Errors
    ///
    /// Fails if the disk has failed. The caller must then end the process, which has sent nothing.
    pub fn submit_and_sync(
        &mut self,
        now: Time,
        inputs: impl IntoIterator<Item = common::node::Input>,
    ) -> io::Result<Outbox<Node>> {
        let (Submitted { mut outbox, mut group, .. }, _) = self.submit(now, inputs)?;
        while let Some(synced) = group {
            self.disk_mut().work(usize::MAX)?;
            let (next, _) = self.submit(now, [Input::Durable(synced)])?;
            outbox.append(next.outbox);
            group = next.group;
        }
        self.disk_mut().set_queueing(false);
        Ok(outbox)
    }

    /// Passes `inputs` to the node as one batch, as the daemon's event loop does. The returned
    /// records reach the disk when [`SimulatedDisk::work`] is called.
    ///
    /// # Errors
    ///
    /// Fails if the disk has failed. The caller must then end the process, which has sent nothing.
    ///
    /// # Panics
    ///
    /// Panics if a node with a log has accepted an input for which its disk has no space.
    pub fn submit(
        &mut self,
        now: Time,
        inputs: impl IntoIterator<Item = common::node::Input>,
    ) -> io::Result<(Submitted, Vec<Record>)> {
        let effects = self.take(now, inputs)?;
        let NodeProcess { node, storage, .. } = self.process();
        if !node.is_syncing() {
            storage.disk_mut().set_queueing(true);
        }
        let has_log = storage.wal_bytes() > 0;
        let mut copying = RecordingStorage { storage, records: Vec::new() };
        let mut submitted = expect_free_space(has_log, node.submit(now, effects, &mut copying))?;
        for Delegated { request, header, facts, .. } in submitted.delegated.drain(..) {
            let answer = Answer::Reply(header, Ok(facts.into_bare_reply()));
            submitted.outbox.answers.push((request, answer));
        }
        Ok((submitted, copying.records))
    }

    /// Starts the node's pending background jobs, each of which takes up to `longest`.
    pub fn take_jobs(&mut self, now: Time, longest: Duration) {
        let NodeProcess { node, jobs, .. } = self.process();
        jobs.take_from(node, now, longest);
    }

    /// Returns the time of the node's next timer or the end of a background job, whichever is
    /// first.
    pub fn deadline(&self) -> Option<Time> {
        let State::Up(process) = &self.state else { return None };
        process.node.deadline().into_iter().chain(process.jobs.deadline()).min()
    }

    fn take(
        &mut self,
        now: Time,
        inputs: impl IntoIterator<Item = common::node::Input>,
    ) -> io::Result<Effects<Node>> {
        // Every machine's clocks are set to another time, and run at another pace.
        let wall = now.0 + self.wall_ahead;
        let unix_ms = EPOCH_MS + u64::try_from(wall.as_millis()).unwrap_or(0);
        self.commits = self.commits.wrapping_add(1);
        let clients_read = self.commits.is_multiple_of(self.setup.reads_every);
        let stalled = self.stalled_client;
        let NodeProcess { node, storage, jobs } = self.process();
        jobs.end_due(now);
        let mut effects = Effects::default();
        node.step(now, Input::Wall(unix_ms), &mut effects);
        let mut inputs = inputs.into_iter().peekable();
        if let Some(start) = inputs.next_if(|input| matches!(input, Input::Start)) {
            node.step(now, start, &mut effects);
        }
        for input in inputs {
            node.check_free_space(now, storage, bytes_of(&input), &mut effects)?;
            node.step(now, input, &mut effects);
        }
        if clients_read {
            for connection in node.catching_up().filter(|connection| Some(*connection) != stalled) {
                node.step(now, Input::Writable { connection }, &mut effects);
            }
        }
        node.check_free_space(now, storage, 0, &mut effects)?;
        Ok(effects)
    }

    fn process(&mut self) -> &mut NodeProcess {
        match &mut self.state {
            State::Up(process) => process,
            State::Down(_) => panic!("only a running node is driven"),
        }
    }
}

fn expect_free_space<T>(has_log: bool, outcome: io::Result<T>) -> io::Result<T> {
    let is_surprised = has_log && outcome.as_ref().is_err_and(is_full);
    assert!(!is_surprised, "what a node takes finds space");
    outcome
}

/// Storage that shows its records to the checkers.
struct RecordingStorage<'a> {
    storage: &'a mut Storage<SimulatedDisk>,
    records: Vec<Record>,
}

impl Save<Record> for RecordingStorage<'_> {
    fn save(&mut self, records: &[Record]) -> io::Result<()> {
        self.records.extend_from_slice(records);
        self.storage.save(records)
    }
}
