//! Looks for a [second cluster](crate::peers::foreign_cluster) at the addresses of `--join`.

use std::time::Duration;

use common::invitation::secret::ClusterSecret;
use tokio::time::sleep;

use crate::join::{node_inquiry, proof};
use crate::peers::foreign_cluster::{is_foreign, is_known, proven_finding};
use crate::peers::handshake::TlsChannel;
use crate::peers::{SharedPeerState, address};

/// A member checks one seed in this time, however many there are.
const SEED_PAUSE: Duration = Duration::from_secs(5);

/// Checks the seeds that are not connected members, until the process ends.
pub(crate) async fn watch_seeds(seeds: &[String], secret: ClusterSecret, shared: &SharedPeerState) {
    while !seeds.is_empty() {
        let mut addresses = Vec::new();
        let ours = shared.view();
        for seed in seeds.iter().filter(|seed| !ours.is_linked_at(seed)) {
            let found = address::each_of(&ours.hello.address, seed).await;
            addresses.extend(found.into_iter().flatten().filter(|it| !ours.is_linked_at(it)));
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
                note_seed(&address, secret, 2 * pause, shared).await;
            }
        }
        sleep(pause).await;
    }
}

/// A seed says that it has another cluster.
async fn note_seed(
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
    if stored.is_some_and(|it| it.is_withdrawn) {
        return;
    }
    let its = node_inquiry::cluster_at(address, ours.hello.clone(), &ours.key, secret).await;
    if its.is_some() && its != ours.hello.cluster {
        shared.formation.proven_foreign.note(proven_finding(address), kept_for);
    }
}
