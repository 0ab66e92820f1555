//! Looks for a [second cluster](crate::peers::foreign_cluster) at the addresses of `--join`.

use std::time::Duration;

use distdb_protocol::invitation::secret::ClusterSecret;
use tokio::time::sleep;

use crate::join::{node_inquiry, proof};
use crate::peers::foreign_cluster::{is_foreign, is_known, proven_finding};
use crate::peers::handshake::TlsChannel;
use crate::peers::{SharedPeerState, address};

/// A member periodically checks whether its `--join` addresses belong to a second cluster. After
/// each pass, it pauses this long per address checked. So its rate of connections does not grow
/// with the number of addresses.
const SEED_PAUSE: Duration = Duration::from_secs(5);

/// Periodically checks whether a seed belongs to another cluster, skipping the seeds that are
/// connected members. Runs until the process ends.
pub(crate) async fn watch_seeds(seeds: &[String], secret: ClusterSecret, shared: &SharedPeerState) {
    while !seeds.is_empty() {
        let mut addresses = Vec::new();
        let ours = shared.view();
        for seed in seeds.iter().filter(|seed| !ours.is_linked_at(seed)) {
            let found = address::each_of(&ours.hello.address, seed).await;
            addresses
                .extend(found.into_iter().flatten().filter(|address| !ours.is_linked_at(address)));
        }
        shared.formation.unknown.lock().take_if(|(at, _)| !addresses.contains(at));
        let pause = SEED_PAUSE * u32::try_from(addresses.len().max(1)).unwrap_or(1);
        for address in addresses {
            let answer = match TlsChannel::connect(&address, &ours).await {
                Ok(channel) => Some(channel.peer).zip(is_foreign(channel, &ours, None).await),
                Err(_) => None,
            };
            shared.formation.unknown.lock().take_if(|(at, _)| *at == address);
            if let Some((key, false)) = answer
                && !is_known(key, &ours)
            {
                *shared.formation.unknown.lock() = Some((address, key));
            } else if let Some((_, true)) = answer {
                record_foreign_seed(&address, secret, 2 * pause, shared).await;
            }
        }
        sleep(pause).await;
    }
}

/// Warns that the node at `address`, from `--join`, claims to belong to another cluster. The
/// warning expires after `kept_for`.
///
/// Anybody can make that claim, so the warning alone does not make `health` fail. `health` fails
/// only if that node also proves that it knows this node's cluster secret. That test is skipped if
/// the cluster has withdrawn the secret, and so no longer accepts it.
async fn record_foreign_seed(
    address: &str,
    secret: ClusterSecret,
    kept_for: Duration,
    shared: &SharedPeerState,
) {
    let finding = format!(
        "{address}, an address of --join, belongs to a second cluster; see distdbctl help cluster"
    );
    shared.formation.foreign.note(finding, kept_for);
    let ours = shared.view();
    let stored = ours.invitations.get(proof::verifier(&secret.0).id());
    if stored.is_some_and(|invitation| invitation.is_withdrawn) {
        return;
    }
    let their_cluster =
        node_inquiry::cluster_at(address, ours.hello.clone(), &ours.key, secret).await;
    if their_cluster.is_some() && their_cluster != ours.hello.cluster {
        shared.formation.proven_foreign.note(proven_finding(address), kept_for);
    }
}
