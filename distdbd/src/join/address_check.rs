//! Checks whether another node can be reached at the address that it advertises.

use std::sync::Arc;

use distdb_protocol::identity::{NodeId, PublicKey};

use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::peers::{PeerInput, SharedPeerState};

/// Spawns a task that dials a joining node's address, and reports the result to the driver. The
/// check changes no state on either node.
pub(crate) fn start(node: NodeId, key: PublicKey, address: String, shared: SharedPeerState) {
    let permit = Arc::clone(&shared.probes).try_acquire_owned();
    tokio::spawn(async move {
        let outcome = match permit {
            Ok(_permit) => probe(&address, key, &shared).await.map_err(|error| {
                tracing::debug!(id = %node, address, %error, "can't reach a joining node");
                // Don't reveal why the attempt failed: the requester chose the address, and could
                // use the details to scan the network.
                format!(
                    "the leader can't reach it at {address}; check --advertise and the firewall"
                )
            }),
            Err(_) => Err("too many nodes are joining at once".to_owned()),
        };
        let _ = shared.inputs.send(PeerInput::Verified { node, outcome }).await;
    });
}

/// Connects to `address`, and checks that the node there has `key`.
pub(super) async fn probe(
    address: &str,
    key: PublicKey,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let channel = TlsChannel::connect(address, &shared.view()).await?;
    if channel.peer == key { Ok(()) } else { Err(HandshakeError::Another) }
}
