//! Fences the writes of the tokio client, and so those of Python.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use distdb_protocol::client::fence::{self, FenceDriver};
use distdb_protocol::client::{Error, Policy};
use distdb_protocol::identity::ClusterId;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::Call;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::raw::{Deadline, WriteFences, parse_answer};
use crate::tokio::Client;
use crate::tokio::pool::ConnectionPool;

/// How long to wait for a node to name its cluster, if the client can do without the answer.
const CLUSTER_WAIT_MAX: Duration = Duration::from_secs(1);

/// The cluster that [`Client::remember_cluster`] has found.
#[derive(Debug, Default)]
pub(super) struct RememberedCluster {
    id: OnceLock<ClusterId>,
    /// Locked by the task that asks the node for `id`.
    asking: tokio::sync::Mutex<()>,
}

/// The lock or the item of a Python `with` block. It fences the writes of every client of its
/// cluster, until it is lifted.
#[derive(Debug)]
pub struct BlockFence {
    fences: Fences,
    /// The client that has got the lock or the item.
    owner: Client,
    /// The cluster of `owner`, once a client with other sockets has had to ask for it.
    cluster: OnceLock<ClusterId>,
    is_lifted: AtomicBool,
}

impl BlockFence {
    /// Creates the fence of a guard that `owner` has got.
    pub fn new(owner: &Client, fences: Fences) -> Self {
        let owner = owner.unfenced();
        Self { fences, owner, cluster: OnceLock::new(), is_lifted: AtomicBool::new(false) }
    }

    /// Frees the writes that have not begun yet, such as the claim of a `take` that still waits.
    pub fn lift(&self) {
        self.is_lifted.store(true, Ordering::Relaxed);
    }

    /// Returns whether the block is still open, and `client` talks to its cluster.
    pub async fn concerns(&self, client: &Client) -> Result<bool, Error> {
        self.binds(client, Deadline::after(client.policy.timeout)).await
    }

    async fn binds(&self, writer: &Client, deadline: Deadline) -> Result<bool, Error> {
        if self.is_lifted.load(Ordering::Relaxed) {
            return Ok(false);
        }
        if self.owner.pool.config.sockets() == writer.pool.config.sockets() {
            return Ok(true);
        }
        let cluster = fence::cluster_id(&mut writer.fence_driver(deadline)).await?;
        let remembered = self.owner.cluster.id.get().copied();
        if remembered == Some(cluster) {
            return Ok(true);
        }
        if self.cluster.get().is_none() {
            // The owner's node may have moved to another cluster, so the remembered one counts only
            // if that node does not answer.
            let deadline = remembered.map_or(deadline, |_| Deadline::after(CLUSTER_WAIT_MAX));
            let answer = fence::cluster_id(&mut self.owner.fence_driver(deadline)).await;
            let own = answer.or_else(|error| remembered.ok_or(error))?;
            self.cluster.get_or_init(|| own);
        }
        Ok(self.cluster.get() == Some(&cluster))
    }
}

impl Client {
    /// Asks the node for its cluster, unless this client knows it. If the node later fails, a
    /// [`BlockFence`] of this client can then still tell which other clients it concerns.
    #[doc(hidden)]
    pub async fn remember_cluster(&self) {
        // Of many tasks, only one asks, and the others don't wait for it.
        let Ok(_asking) = self.cluster.asking.try_lock() else { return };
        let mut driver = self.fence_driver(Deadline::after(CLUSTER_WAIT_MAX));
        if self.cluster.id.get().is_none()
            && let Ok(cluster) = fence::cluster_id(&mut driver).await
        {
            self.cluster.id.get_or_init(|| cluster);
        }
    }

    /// Returns a clone of this client whose writes are also fenced by `fences`.
    pub(super) fn fenced(&self, fences: Fences) -> Self {
        Self { fences: self.fences.around(fences), ..self.clone() }
    }

    /// Returns a clone of this client whose writes are fenced by `blocks`, the outermost first.
    #[doc(hidden)]
    #[must_use]
    pub fn within(&self, blocks: Vec<Arc<BlockFence>>) -> Self {
        Self { blocks, ..self.clone() }
    }

    /// Returns a clone of this client whose writes are not fenced implicitly.
    #[doc(hidden)]
    #[must_use]
    pub fn unfenced(&self) -> Self {
        Self { fences: WriteFences::default(), blocks: Vec::new(), ..self.clone() }
    }

    pub(super) fn may_fence(&self, call: &Call) -> bool {
        self.fences.concern(call) || !self.blocks.is_empty() && call.request.writes_keys()
    }

    pub(super) async fn run_fenced<R: DeserializeOwned>(
        &self,
        call: Call,
    ) -> Result<(ReplyLine<R>, Vec<u8>), Error> {
        let deadline = Deadline::after(self.policy.timeout);
        let mut of_blocks = Fences::default();
        for block in &self.blocks {
            if block.binds(self, deadline).await? {
                of_blocks = of_blocks.around(block.fences);
            }
        }
        let fences = self.fences.around(of_blocks);
        if !fences.concern(&call) {
            return self.pool.run(call, self.policy).await;
        }
        let mut driver = FencedPool { fences, ..self.fence_driver(deadline) };
        parse_answer(fence::write(&mut driver, &call).await?)
    }

    fn fence_driver(&self, deadline: Deadline) -> FencedPool<'_> {
        FencedPool { pool: &self.pool, policy: self.policy, fences: self.fences.clone(), deadline }
    }
}

/// Sends a fenced write, and the reads that it needs, over a client's connection.
struct FencedPool<'a> {
    pool: &'a ConnectionPool,
    policy: Policy,
    fences: WriteFences,
    deadline: Deadline,
}

impl FenceDriver for FencedPool<'_> {
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error> {
        let mut policy = self.policy;
        policy.timeout = self.deadline.remaining();
        // A read is safe to repeat, and `hello` would otherwise not wait for a restarting node.
        policy.is_lasting = !call.request.may_change();
        Ok(self.pool.run::<IgnoredAny>(call, policy).await?.1)
    }

    fn fences(&self, cluster: ClusterId) -> Fences {
        self.fences.in_cluster(cluster)
    }

    fn finalized_cluster(&self) -> &OnceLock<ClusterId> {
        &self.fences.finalized_cluster
    }
}
