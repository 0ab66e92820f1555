//! A node with its disk and its process. Simulations and scripts both drive it.

mod jobs;
mod snapshots;

use std::io;
use std::time::Duration;

use common::broadcast;
use common::config::{Config, Keeping, Policy, Seating};
use common::identity::{ClusterId, NodeId, NodeName, PublicKey};
use common::modes::Mode;
use common::node::files::Storage;
use common::node::{Identity, Node, Record, Submitted};
use common::protocol::{Effects, Input, Outbox, Protocol};
use common::storage::{Save, StorageError, is_full};
use common::time::Time;

use crate::disk::SimulatedDisk;
use crate::host::jobs::BackgroundJobs;

/// A place where a node can run. The node in it dies with its process; the disk stays.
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
    /// Whether this node and a peer, given in that order, both announce incremental repairs.
    repairs_incrementally: fn(NodeId, NodeId) -> bool,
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

/// A key for each number.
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

/// How nodes are set up: the daemon's flags.
#[derive(Debug, Clone, Copy)]
pub struct Setup {
    /// Heartbeats.
    pub pace: HeartbeatTiming,
    /// In which mode a cluster is founded.
    pub mode: Mode,
    /// How many vote.
    pub seating: Seating,
    /// See [`Config::snapshot_every`].
    pub snapshot_every: u64,
    /// See [`Config::log_kept_bytes`].
    pub log_kept_bytes: usize,
    /// See [`Config::causal_log_bytes`].
    pub causal_log_bytes: usize,
    /// Of a segment of the log.
    pub segment_bytes: u64,
    /// See [`Config::is_traced`].
    pub is_traced: bool,
    /// The node's clients read their answers after one in so many commits.
    pub reads_every: u32,
}

/// How often nodes say that they live, and when they are taken for dead.
#[derive(Debug, Clone, Copy)]
pub struct HeartbeatTiming {
    /// See [`Config::heartbeat_interval`].
    pub heartbeat_interval: Duration,
    /// See [`Config::election_timeout`].
    pub election_timeout: Duration,
}

/// Why a process can't start.
#[derive(Debug)]
pub enum StartError {
    /// There is no space for what it must write before.
    Full,
    /// What its disk has can't be read: a disk that only crashes makes no such thing.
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
    /// An empty one: nothing on disk, no process.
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
            repairs_incrementally: |_, _| true,
            state,
        }
    }

    /// This host with a zone, and with times for members that leave.
    #[must_use]
    pub fn with_policy(self, policy: Policy) -> Self {
        Self { policy, ..self }
    }

    /// This host with a rule for the pairs of nodes that repair incrementally. By default, all do.
    #[must_use]
    pub fn with_incremental_repair(
        self,
        repairs_incrementally: fn(NodeId, NodeId) -> bool,
    ) -> Self {
        Self { repairs_incrementally, ..self }
    }

    /// Whether its nodes run with `--observer`.
    pub fn is_observer(&self) -> bool {
        self.policy.profile.voting.is_observer
    }

    /// The host's name, which is that of every node that ever runs here.
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// Where peers dial it.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The next process is dialled there.
    pub fn move_to(&mut self, address: String) {
        self.address = address;
    }

    /// Somebody sets its wall clock.
    pub fn set_wall(&mut self, ahead: Duration) {
        self.wall_ahead = ahead;
    }

    /// The id of the node that runs here, or was the last to.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The node, while the process is up.
    pub fn node(&self) -> Option<&Node> {
        match &self.state {
            State::Up(process) => Some(&process.node),
            State::Down(_) => None,
        }
    }

    /// Gives the running node its zone and its times for members that leave.
    pub fn set_policy(&mut self, policy: Policy) {
        if let State::Up(process) = &mut self.state {
            process.node.set_policy(policy);
        }
    }

    /// What was sent at `clock` has come.
    pub fn hear(&mut self, clock: u64) {
        if let State::Up(process) = &mut self.state {
            process.node.hear(clock);
        }
    }

    /// Whether a restart would find something.
    pub fn has_record(&self) -> bool {
        !self.disk().is_empty()
    }

    fn disk(&self) -> &SimulatedDisk {
        match &self.state {
            State::Up(process) => process.storage.disk(),
            State::Down(disk) => disk,
        }
    }

    /// The disk, to do something to it.
    pub fn disk_mut(&mut self) -> &mut SimulatedDisk {
        match &mut self.state {
            State::Up(process) => process.storage.disk_mut(),
            State::Down(disk) => disk,
        }
    }

    /// Lets the first start found a cluster, as `distdbd --bootstrap` does. One without a log
    /// begins at version 1, so that it can be finalized.
    pub fn bootstrap(&mut self, id: NodeId, cluster: ClusterId) {
        let broadcast = broadcast::Record::bootstrap(id, self.name.clone(), cluster);
        self.founding = Some(Identity { broadcast, mode: self.setup.mode, founder: true });
    }

    /// Like [`Self::bootstrap`], but every cluster begins at the newest version.
    pub fn bootstrap_at_newest_version(&mut self, id: NodeId, cluster: ClusterId) {
        self.founding = Some(Identity::bootstrap(id, self.name.clone(), cluster, self.setup.mode));
    }

    /// Starts a process. Where nothing is on the disk it is a new node under the id `fresh`. No
    /// two starts have the same `seed`.
    ///
    /// # Errors
    ///
    /// [`StartError`]; there is no process then.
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
        };
        let mut node = Node::replay(config, found, &storage)
            .map_err(|error| StartError::Broken(error.to_string()))?
            .replacing_after(pace.election_timeout * 3);
        node.hear(self.clock);
        // Without memory, a node keeps no log for members that catch up, and sends many snapshots.
        let memory_bytes = if log_kept_bytes > 0 { u64::MAX } else { 0 };
        node.set_policy(Policy { memory_bytes, ..self.policy.clone() });
        self.state =
            State::Up(Box::new(NodeProcess { node, storage, jobs: BackgroundJobs::new(seed) }));
        Ok(())
    }

    /// Ends the process, and with it all that was in memory. What it has written stays, but is no
    /// more durable than it was.
    pub fn end(&mut self) {
        if let State::Up(process) = &mut self.state {
            self.clock = process.node.clock();
            let mut disk = std::mem::take(process.storage.disk_mut());
            disk.set_queueing(false);
            self.state = State::Down(disk);
        }
    }

    /// Ends the process amid a sync: after so many of the queued changes of the disk.
    pub fn end_amid(&mut self, changes: usize) {
        let _ = self.disk_mut().work(changes); // A failure ends it a little earlier.
        self.end();
    }

    /// Cuts the power: `keep` is asked for each sector that was not synced whether it survives.
    pub fn cut_power(&mut self, keep: impl FnMut() -> bool) {
        self.end();
        self.disk_mut().crash(keep);
    }

    /// Loses the data directory.
    pub fn wipe(&mut self) {
        self.founding = None;
        self.disk_mut().wipe();
    }

    /// The client of this connection reads nothing, so its watches do not catch up.
    pub fn set_stalled_client(&mut self, connection: Option<u64>) {
        self.stalled_client = connection;
    }

    /// [`Self::submit`] with a disk whose syncs take no time. Returns all that leaves the node.
    ///
    /// # Errors
    ///
    /// The disk has failed. The process must end, and nothing has left it.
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

    /// Steps the node through `inputs`, as the daemon does with all that has arrived. The records
    /// that it returns are on the disk after [`SimulatedDisk::work`].
    ///
    /// # Errors
    ///
    /// The disk has failed. The process must end, and nothing has left it.
    ///
    /// # Panics
    ///
    /// A node that has a log took something for which there is no space.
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
        let outcome = expect_free_space(has_log, node.submit(now, effects, &mut copying));
        outcome.map(|submitted| (submitted, copying.records))
    }

    /// Lets the node's long work run beside its steps.
    pub fn take_jobs(&mut self, now: Time, longest: Duration) {
        let NodeProcess { node, jobs, .. } = self.process();
        jobs.take_from(node, now, longest);
    }

    /// When the node has a timer, or a job ends.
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
        let own = self.id;
        let repairs_incrementally = self.repairs_incrementally;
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
            let new_peer = if let Input::PeerUp(hello) = &input { Some(hello.node) } else { None };
            node.step(now, input, &mut effects);
            if let Some(peer) = new_peer.filter(|peer| repairs_incrementally(own, *peer)) {
                node.allow_incremental_repair(peer);
            }
        }
        if clients_read {
            for connection in node.catching_up().filter(|it| Some(*it) != stalled) {
                node.step(now, Input::Room { connection }, &mut effects);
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
