//! Finds or creates the cluster of a node with `--secret-file`. While the node is empty, a single
//! task does both, so joining and creating a cluster never overlap.

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::cluster::forming::{BootstrapIntent, BootstrapWaitReason, Round, Step, Verdict};
use common::cluster::joining::NAME_IN_USE;
use distdb_protocol::identity::ClusterId;
use distdb_protocol::invitation::secret::ClusterSecret;
use distdb_protocol::invitation::token::Token;
use distdb_protocol::ops::forming::Initialized;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use crate::disk::other_data;
use crate::join::seeds::JoinSeeds;
use crate::join::{self, node_inquiry, proof, seed_watch};
use crate::peers::handshake::HandshakeError;
use crate::peers::{PeerInput, PeerLinkClusterView, SharedPeerState, address};

/// The capacity of the queue of `init` requests (requests to create the cluster). The discovery
/// task also handles at most this many at a time.
const REQUESTS_MAX: usize = 64;

/// The maximum number of addresses that are queried concurrently.
const QUERIES_MAX: usize = 32;

/// The pause between rounds of discovery while some node is trying to create the cluster.
const REPEAT_PAUSE: Duration = Duration::from_millis(50);
/// The pause between rounds of discovery while no node is trying to create the cluster.
const WAIT_PAUSE: Duration = Duration::from_millis(400);

/// While a node looks for its cluster, it queries all seed addresses repeatedly. Between two
/// rounds, it pauses for [`WAIT_PAUSE`] plus this much per address. Every node does the same, so
/// with many nodes a fixed pause would cause too much load.
const PAUSE_PER_ADDRESS: Duration = Duration::from_millis(20);

/// How long the node keeps trying to create the cluster for an `init` request, before the request
/// fails. The other nodes may have only just been started.
const INIT_RETRY_TIME: Duration = Duration::from_millis(1_500);

/// The longest pause between attempts to make the cluster adopt the secret in this node's
/// `--secret-file`.
const OFFER_PAUSE_MAX: Duration = Duration::from_secs(2);

/// A client's `init` request that waits for its outcome.
#[derive(Debug)]
pub(crate) struct PendingClusterInit {
    pub(crate) intent: BootstrapIntent,
    pub(crate) since: Instant,
    pub(crate) answer: oneshot::Sender<Result<Initialized, BootstrapWaitReason>>,
}

/// If the node has `--secret-file`, starts the task that finds or creates its cluster. Returns the
/// sender that passes `init` requests to that task. Returns `None` if the node has no secret, or
/// joins with a token instead.
///
/// If the node must give up, because the member of its name is alive, `denial` gets the reason.
pub(crate) fn start(
    seeds: &JoinSeeds,
    shared: &SharedPeerState,
    data_dir: &Path,
    denial: mpsc::Sender<String>,
) -> Option<mpsc::Sender<PendingClusterInit>> {
    let (sender, queue) = mpsc::channel(REQUESTS_MAX);
    let needs_discovery = seeds.joins_by_secret();
    let mut discovery = ClusterDiscovery {
        secret: seeds.secret?,
        seeds: seeds.addresses.clone(),
        data_dir: data_dir.to_owned(),
        shared: shared.clone(),
        queue,
        denial,
        requests: Vec::new(),
        logged_reason: String::new(),
    };
    tokio::spawn(async move {
        let cluster = if needs_discovery {
            discovery.find_or_create_cluster().await
        } else {
            wait_for_cluster(&discovery.shared).await
        };
        discovery.answer_requests(cluster, false);
        let ClusterDiscovery { seeds, secret, shared, queue, .. } = &mut discovery;
        let watching = seed_watch::watch_seeds(seeds, *secret, shared);
        tokio::join!(offer_secret(shared), watching, answer_queued_requests(queue, cluster));
    });
    needs_discovery.then_some(sender)
}

struct ClusterDiscovery {
    secret: ClusterSecret,
    seeds: Vec<String>,
    data_dir: PathBuf,
    shared: SharedPeerState,
    queue: mpsc::Receiver<PendingClusterInit>,
    denial: mpsc::Sender<String>,
    /// The `init` requests that the current round of discovery will answer.
    requests: Vec<PendingClusterInit>,
    /// The last logged reason why this node can't join or create a cluster yet. It is kept so that
    /// the same reason is not logged twice in a row.
    logged_reason: String,
}

impl ClusterDiscovery {
    /// Runs rounds of discovery until this node has joined or created a cluster, and returns its
    /// id.
    async fn find_or_create_cluster(&mut self) -> ClusterId {
        let mut pause = Duration::ZERO;
        let reason = self.look_for_other_data().await;
        let reason = reason.map_or(BootstrapWaitReason::Init(None), BootstrapWaitReason::OtherData);
        let _ = self.shared.inputs.send(waiting(&reason)).await;
        loop {
            if let Some(cluster) = self.shared.view().hello.cluster {
                return cluster;
            }
            // A stopped node's data next to the data directory may be this node's own, under a
            // former host name. So it blocks creating a cluster, unless `init` is forced. Look
            // again in each round, because another node may have started with that data since.
            let has_other_data = self.shared.formation.lock().other_data.is_some();
            if has_other_data {
                self.look_for_other_data().await;
            }
            self.requests.retain(|request| !request.answer.is_closed());
            let intent = self.requests.iter().map(|request| request.intent).max();
            let querying = async {
                sleep(std::mem::take(&mut pause)).await;
                let intent = intent.unwrap_or(BootstrapIntent::Unattended);
                query_all_nodes(intent, &self.seeds, self.secret, &self.shared).await
            };
            let round = tokio::select! {
                round = querying => round,
                Some(request) = self.queue.recv(), if self.requests.len() < REQUESTS_MAX => {
                    self.requests.push(request);
                    self.look_for_other_data().await;
                    continue;
                }
            };
            // Discard this round's results if a client that requested `init` has disconnected
            // meanwhile. Acting on them could create a cluster that nobody wants any more.
            if self.requests.iter().all(|request| !request.answer.is_closed()) {
                pause = self.act_on_round(&round).await;
            }
        }
    }

    /// Looks for a data directory that this node may have used under a former host name. Stores and
    /// returns a description if there is one.
    ///
    /// A directory that is not named after the node does not change with the host name. Its
    /// neighbours may be a test cluster's, and stop only an `init` on this node.
    async fn look_for_other_data(&self) -> Option<String> {
        let directory = self.data_dir.clone();
        let own = self.shared.view().hello;
        if own.cluster.is_some() {
            return None;
        }
        let counts = directory.ends_with(own.name.as_str()) || !self.requests.is_empty();
        let look = move || counts.then(|| other_data::describe(&directory, &own.name))?;
        let found = spawn_blocking(look).await;
        let found = found.ok().flatten();
        self.shared.formation.lock().other_data.clone_from(&found);
        found
    }

    /// Acts on the other nodes' answers in one round of discovery: joins a cluster, creates one, or
    /// waits. Returns the pause before the next round.
    async fn act_on_round(&mut self, round: &Round) -> Duration {
        let verdict = self.shared.formation.lock().decide(round);
        match verdict {
            Verdict::Repeat => return REPEAT_PAUSE,
            Verdict::Create => self.create().await,
            Verdict::Join(cluster, addresses) => self.join(cluster, &addresses).await,
            Verdict::Wait(wait_reason) => self.wait(&wait_reason).await,
        }
        WAIT_PAUSE + PAUSE_PER_ADDRESS * u32::try_from(round.size()).expect("a round is limited")
    }

    async fn create(&mut self) {
        let proposed = ClusterId(rand::random());
        let _ = self.shared.inputs.send(PeerInput::Forming(Step::Create(proposed))).await;
        // `cluster` may differ from `proposed`: the node may have joined another cluster just
        // before, and was still saving that to disk.
        let cluster = wait_for_cluster(&self.shared).await;
        if cluster == proposed {
            tracing::info!(%cluster, "created a new cluster");
        }
        let _ = timeout(INIT_RETRY_TIME, offer_secret(&self.shared)).await;
        self.answer_requests(cluster, cluster == proposed);
    }

    async fn join(&mut self, cluster: ClusterId, addresses: &[String]) {
        self.answer_requests(cluster, false);
        let secret = self.secret.0;
        let invitation = proof::verifier(&self.secret.0).id();
        let token = Token {
            secret,
            cluster,
            invitation,
            index: 0,
            addresses: Vec::new(),
            is_for_agents: None,
        };
        let seeds = JoinSeeds { token: Some(token), ..JoinSeeds::default() };
        // Pick a member at random, because any single one may be cut off from the leader.
        let address = &addresses[rand::random_range(0..addresses.len())];
        let outcome = tokio::select! {
            outcome = join::request(address, &seeds, &self.shared) => outcome,
            () = answer_queued_requests(&mut self.queue, cluster) => return,
        };
        if let Err(HandshakeError::Denied(reason)) = &outcome
            && reason.starts_with(NAME_IN_USE)
        {
            let _ = self.denial.send(reason.clone()).await; // The process may be ending.
        } else if let Err(error) = outcome {
            self.report_wait_reason(format!("can't join the cluster {cluster}: {error}"), false)
                .await;
        }
    }

    async fn wait(&mut self, wait_reason: &BootstrapWaitReason) {
        if let BootstrapWaitReason::UnknownSecret(cluster) = wait_reason {
            self.answer_requests(*cluster, false);
        }
        for request in
            self.requests.extract_if(.., |request| request.since.elapsed() >= INIT_RETRY_TIME)
        {
            let _ = request.answer.send(Err(wait_reason.clone())); // Its client may be gone.
        }
        self.report_wait_reason(wait_reason.to_string(), wait_reason.is_expected()).await;
    }

    async fn report_wait_reason(&mut self, reason: String, is_expected: bool) {
        match std::mem::replace(&mut self.logged_reason, reason.clone()) {
            before if before == reason => {}
            _ if is_expected => tracing::info!("{reason}"),
            _ => tracing::warn!("{reason}"),
        }
        let _ = self.shared.inputs.send(waiting(&reason)).await;
    }

    /// Answers all pending `init` requests with the id `cluster`. If `changed` is set, the cluster
    /// was just created. Then the first client that is still connected is told that its request
    /// created it, and the others that it already exists.
    fn answer_requests(&mut self, cluster: ClusterId, mut changed: bool) {
        for request in self.requests.drain(..) {
            changed &= request.answer.send(Ok(Initialized::from_fields(cluster, changed))).is_err();
        }
    }
}

fn waiting(reason: &impl ToString) -> PeerInput {
    PeerInput::Forming(Step::Wait(reason.to_string()))
}

/// Runs one round of discovery: queries each address of each seed, and the addresses that their
/// answers name.
async fn query_all_nodes(
    intent: BootstrapIntent,
    seeds: &[String],
    secret: ClusterSecret,
    shared: &SharedPeerState,
) -> Round {
    let own = shared.view().hello;
    let mut round = shared.formation.lock().begin(&own, intent);
    for seed in seeds {
        match address::each_of(&own.address, seed).await {
            Ok(addresses) => {
                for address in addresses {
                    round.add_seed(address);
                }
            }
            Err(error) => round.add_unresolved(seed.clone(), error.to_string()),
        }
    }
    let mut queries = JoinSet::new();
    loop {
        while queries.len() < QUERIES_MAX
            && let Some(address) = round.take_unasked()
        {
            let info = round.card().clone();
            let shared = shared.clone();
            queries.spawn(async move {
                (node_inquiry::query(&address, info, secret, &shared).await, address)
            });
        }
        match queries.join_next().await {
            Some(Ok((result, address))) => round.record(&address, result),
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Some(Err(_)) => std::future::pending().await, // The process is ending.
            None => return round,
        }
    }
}

/// Waits until this node has saved its membership of a cluster, and returns the cluster's id.
async fn wait_for_cluster(shared: &SharedPeerState) -> ClusterId {
    let mut views = shared.views();
    let found =
        views.wait_for(|view| view.hello.cluster.is_some()).await.map(|view| view.hello.cluster);
    match found {
        Ok(Some(cluster)) => cluster,
        Ok(None) | Err(_) => std::future::pending().await, // The process is ending.
    }
}

/// Answers every `init` request in `queue` by saying that `cluster` already exists.
async fn answer_queued_requests(
    queue: &mut mpsc::Receiver<PendingClusterInit>,
    cluster: ClusterId,
) {
    while let Some(request) = queue.recv().await {
        let _ = request.answer.send(Ok(Initialized::from_fields(cluster, false)));
    }
}

/// Proposes the secret from this node's `--secret-file` as the cluster's secret. Retries until the
/// cluster has any secret, or has withdrawn this one.
///
/// Retries are needed because a proposal is ignored while there is no leader.
async fn offer_secret(shared: &SharedPeerState) {
    let Some(secret) = shared.formation.secret else { return };
    let is_settled = |view: &PeerLinkClusterView| !view.invitations.would_adopt(secret.id());
    let mut views = shared.views();
    let mut pause = REPEAT_PAUSE;
    while shared.inputs.send(PeerInput::Forming(Step::Offer(secret))).await.is_ok() {
        if timeout(pause, views.wait_for(is_settled)).await.is_ok() {
            return;
        }
        pause = (2 * pause).min(OFFER_PAUSE_MAX);
    }
}
