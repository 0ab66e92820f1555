//! Keeps `--restore` from creating a second cluster while the original one still runs.

use std::time::Duration;

use anyhow::{Context, anyhow};
use common::cluster::hello::{Hello, Purpose};
use distdb_protocol::identity::{ClusterId, Keys, NodeId};
use distdb_protocol::invitation::secret::ClusterSecret;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::args::DaemonArgs;
use crate::join::node_inquiry;
use crate::join::seeds::JoinSeeds;
use crate::peers::address;
use crate::process::DaemonError;
use crate::tls::NodeTlsIdentity;

/// How long to wait for the seeds. One that has not answered by then counts as unreachable.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// Keeps `--restore` from creating a second cluster while the original one still runs. Fails if a
/// node at one of the `--join` addresses belongs to a cluster, and knows this node's cluster
/// secret.
pub(super) fn refuse_live_cluster(args: &DaemonArgs, seeds: &JoinSeeds) -> Result<(), DaemonError> {
    let Some(secret) = seeds.secret else { return Ok(()) };
    let found = find_cluster(args, &seeds.addresses, secret).map_err(DaemonError::Broken)?;
    let Some((address, cluster)) = found else { return Ok(()) };
    Err(DaemonError::Configuration(anyhow!(
        "{address}, an address of --join, has this secret and still runs the cluster {cluster}, so \
         --restore would create a second one; nothing was restored. To replace that cluster, stop \
         all its members. To join it, remove --restore. To practise a restore, use another secret, \
         and none of its addresses"
    )))
}

fn find_cluster(
    args: &DaemonArgs,
    seeds: &[String],
    secret: ClusterSecret,
) -> anyhow::Result<Option<(String, ClusterId)>> {
    // Use a throwaway key: this node has none yet, and must not store one if the restore is
    // refused.
    let key = NodeTlsIdentity::read(&NodeTlsIdentity::generate()?)?;
    let hello = Hello {
        keys: Keys::of(key.public),
        mode: args.mode.into(),
        purpose: Purpose::Join,
        heartbeat: args.heartbeat_interval,
        ..Hello::new(NodeId(rand::random()), args.node.clone(), args.listen.clone())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("can't start the runtime")?;
    let found = runtime.block_on(async {
        let asking = ask_seeds(seeds, &hello, &key, secret);
        timeout(ANSWER_TIME_MAX, asking).await.ok().flatten()
    });
    // Do not wait for a DNS look-up that hangs.
    runtime.shutdown_background();
    Ok(found)
}

async fn ask_seeds(
    seeds: &[String],
    hello: &Hello,
    key: &NodeTlsIdentity,
    secret: ClusterSecret,
) -> Option<(String, ClusterId)> {
    let mut lookups = JoinSet::new();
    for seed in seeds {
        let seed = seed.clone();
        let own = hello.address.clone();
        lookups.spawn(async move { address::each_of(&own, &seed).await.unwrap_or_default() });
    }
    let mut queries = JoinSet::new();
    loop {
        tokio::select! {
            Some(addresses) = lookups.join_next() => for address in addresses.unwrap_or_default() {
                let hello = hello.clone();
                let key = key.clone();
                queries.spawn(async move {
                    let cluster = node_inquiry::cluster_at(&address, hello, &key, secret).await?;
                    Some((address, cluster))
                });
            },
            Some(answer) = queries.join_next() => if let Ok(found @ Some(_)) = answer {
                return found;
            },
            else => return None,
        }
    }
}
