//! The task of a node with `--secret-file`. While the node is empty, only this task joins or
//! creates a cluster, so the two never overlap.

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::cluster::forming::{BootstrapIntent, BootstrapWaitReason, Round, Step, Verdict};
use common::identity::ClusterId;
use common::invitation::secret::ClusterSecret;
use common::invitation::token::Token;
use common::ops::forming::Initialized;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use crate::disk::other_data;
use crate::join::seeds::JoinSeeds;
use crate::join::{self, node_inquiry, proof, seed_watch};
use crate::peers::{PeerInput, PeerLinkClusterView, SharedPeerState, address};

/// The most `init` requests in the queue, and the most that a round serves.
const REQUESTS_MAX: usize = 64;

/// The most addresses that are queried at the same time.
const QUERIES_MAX: usize = 32;

/// The pause between rounds while a candidate is at work, and otherwise.
const REPEAT_PAUSE: Duration = Duration::from_millis(50);
const WAIT_PAUSE: Duration = Duration::from_millis(400);

/// Each address lengthens the second pause: all nodes query all seeds.
const ADDRESS_PAUSE: Duration = Duration::from_millis(20);

/// How long `init` tries before it refuses: the seeds may have been started a moment ago.
const INIT_RETRY_TIME: Duration = Duration::from_millis(1_500);

/// The longest pause before the secret is offered again.
const OFFER_PAUSE_MAX: Duration = Duration::from_secs(2);

/// An `init` that waits for its outcome.
#[derive(Debug)]
pub(crate) struct PendingClusterInit {
    pub(crate) intent: BootstrapIntent,
    pub(crate) since: Instant,
    pub(crate) answer: oneshot::Sender<Result<Initialized, BootstrapWaitReason>>,
}

/// Starts the task, if the node has a secret. Returns where `init` goes, if the task seeks a cluster.
pub(crate) fn start(
    seeds: &JoinSeeds,
    shared: &SharedPeerState,
    data_dir: &Path,
) -> Option<mpsc::Sender<PendingClusterInit>> {
    let (sender, queue) = mpsc::channel(REQUESTS_MAX);
    let seeks = seeds.joins_by_secret();
    let mut discovery = ClusterDiscovery {
        secret: seeds.secret?,
        seeds: seeds.addresses.clone(),
        data_dir: data_dir.to_owned(),
        shared: shared.clone(),
        queue,
        requests: Vec::new(),
        logged: String::new(),
    };
    tokio::spawn(async move {
        let cluster = if seeks { discovery.seek().await } else { joined(&discovery.shared).await };
        discovery.report(cluster, false);
        let ClusterDiscovery { seeds, secret, shared, queue, .. } = &mut discovery;
        let watching = seed_watch::watch_seeds(seeds, *secret, shared);
        tokio::join!(offer_secret(shared), watching, report_all(queue, cluster));
    });
    seeks.then_some(sender)
}

struct ClusterDiscovery {
    secret: ClusterSecret,
    seeds: Vec<String>,
    data_dir: PathBuf,
    shared: SharedPeerState,
    queue: mpsc::Receiver<PendingClusterInit>,
    /// The requests that the current round serves.
    requests: Vec<PendingClusterInit>,
    /// The last reason for waiting, to log it only once.
    logged: String,
}

impl ClusterDiscovery {
    /// Runs rounds until the node has a cluster.
    async fn seek(&mut self) -> ClusterId {
        let mut pause = Duration::ZERO;
        let reason = self.look_for_other_data().await;
        let reason = reason.map_or(BootstrapWaitReason::Init(None), BootstrapWaitReason::OtherData);
        let _ = self.shared.inputs.send(waiting(&reason)).await;
        loop {
            if let Some(cluster) = self.shared.view().hello.cluster {
                return cluster;
            }
            // The other node may only have been slower to start.
            let has_other_data = self.shared.formation.lock().other_data.is_some();
            if has_other_data {
                self.look_for_other_data().await;
            }
            self.requests.retain(|request| !request.answer.is_closed());
            let intent = self.requests.iter().map(|it| it.intent).max();
            let canvassing = async {
                sleep(std::mem::take(&mut pause)).await;
                let intent = intent.unwrap_or(BootstrapIntent::Unattended);
                canvass(intent, &self.seeds, self.secret, &self.shared).await
            };
            let round = tokio::select! {
                round = canvassing => round,
                Some(request) = self.queue.recv(), if self.requests.len() < REQUESTS_MAX => {
                    self.requests.push(request);
                    self.look_for_other_data().await;
                    continue;
                }
            };
            // A client that has given up no longer wants a cluster.
            if self.requests.iter().all(|request| !request.answer.is_closed()) {
                pause = self.conclude(&round).await;
            }
        }
    }

    /// Only a default directory changes with the host name.
    async fn look_for_other_data(&self) -> Option<String> {
        let directory = self.data_dir.clone();
        let own = self.shared.view().hello;
        if own.cluster.is_some() || !self.shared.formation.has_default_directory {
            return None;
        }
        let found = spawn_blocking(move || other_data::describe(&directory, &own.name)).await;
        let found = found.ok().flatten();
        self.shared.formation.lock().other_data.clone_from(&found);
        found
    }

    /// Carries out the verdict. Returns the pause before the next round.
    async fn conclude(&mut self, round: &Round) -> Duration {
        let verdict = self.shared.formation.lock().decide(round);
        match verdict {
            Verdict::Repeat => return REPEAT_PAUSE,
            Verdict::Create => self.create().await,
            Verdict::Join(cluster, addresses) => self.join(cluster, &addresses).await,
            Verdict::Wait(wait_reason) => self.wait(&wait_reason).await,
        }
        WAIT_PAUSE + ADDRESS_PAUSE * u32::try_from(round.size()).expect("a round is limited")
    }

    async fn create(&mut self) {
        let drawn = ClusterId(rand::random());
        let _ = self.shared.inputs.send(PeerInput::Forming(Step::Create(drawn))).await;
        // An earlier join may still have been on its way to the disk.
        let cluster = joined(&self.shared).await;
        if cluster == drawn {
            tracing::info!(%cluster, "created a new cluster");
        }
        let _ = timeout(INIT_RETRY_TIME, offer_secret(&self.shared)).await;
        self.report(cluster, cluster == drawn);
    }

    async fn join(&mut self, cluster: ClusterId, addresses: &[String]) {
        self.report(cluster, false);
        let secret = self.secret.0;
        let invitation = proof::verifier(&self.secret.0).id();
        let token = Token { secret, cluster, invitation, index: 0, addresses: Vec::new() };
        let seeds = JoinSeeds { token: Some(token), ..JoinSeeds::default() };
        // Any one member may be cut off from the leader.
        let address = &addresses[rand::random_range(0..addresses.len())];
        let outcome = tokio::select! {
            outcome = join::request(address, &seeds, &self.shared) => outcome,
            () = report_all(&mut self.queue, cluster) => return,
        };
        if let Err(error) = outcome {
            self.announce(format!("can't join the cluster {cluster}: {error}"), false).await;
        }
    }

    async fn wait(&mut self, wait_reason: &BootstrapWaitReason) {
        if let BootstrapWaitReason::UnknownSecret(cluster) = wait_reason {
            self.report(*cluster, false);
        }
        for request in self.requests.extract_if(.., |it| it.since.elapsed() >= INIT_RETRY_TIME) {
            let _ = request.answer.send(Err(wait_reason.clone())); // Its client may be gone.
        }
        self.announce(wait_reason.to_string(), wait_reason.is_expected()).await;
    }

    async fn announce(&mut self, reason: String, is_expected: bool) {
        match std::mem::replace(&mut self.logged, reason.clone()) {
            before if before == reason => {}
            _ if is_expected => tracing::info!("{reason}"),
            _ => tracing::warn!("{reason}"),
        }
        let _ = self.shared.inputs.send(waiting(&reason)).await;
    }

    /// Answers the requests of the round. Only one of them has made the change.
    fn report(&mut self, cluster: ClusterId, mut changed: bool) {
        for request in self.requests.drain(..) {
            changed &= request.answer.send(Ok(Initialized::from_fields(cluster, changed))).is_err();
        }
    }
}

fn waiting(reason: &impl ToString) -> PeerInput {
    PeerInput::Forming(Step::Wait(reason.to_string()))
}

/// Queries each address of each seed, and those that they name.
async fn canvass(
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

/// Waits until the node's cluster is on its disk.
async fn joined(shared: &SharedPeerState) -> ClusterId {
    let mut views = shared.views();
    let found = views.wait_for(|it| it.hello.cluster.is_some()).await.map(|it| it.hello.cluster);
    match found {
        Ok(Some(cluster)) => cluster,
        Ok(None) | Err(_) => std::future::pending().await, // The process is ending.
    }
}

/// Answers each `init` with an existing cluster, until the process ends.
async fn report_all(queue: &mut mpsc::Receiver<PendingClusterInit>, cluster: ClusterId) {
    while let Some(request) = queue.recv().await {
        let _ = request.answer.send(Ok(Initialized::from_fields(cluster, false)));
    }
}

/// Offers the node's secret until the cluster has one. It may lack a leader, or version 3.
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
