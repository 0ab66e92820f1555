//! Checks whether a node can be reached at the address that it gave.

use std::sync::Arc;

use common::identity::NodeId;

use crate::peers::{PeerInput, Shared, handshake};

/// Dials the address, and reports the result to the driver. Nothing is changed on either side.
pub(crate) fn start(node: NodeId, address: String, shared: Shared) {
    let place = Arc::clone(&shared.probes).try_acquire_owned();
    tokio::spawn(async move {
        let outcome = match place {
            Ok(_place) => handshake::probe(&address, node).await.map_err(|error| {
                tracing::debug!(id = %node, address, %error, "can't reach a joining node");
                // The details of a failure are kept secret: whoever gave the address may want to
                // explore the network.
                format!("the leader can't reach it at {address}")
            }),
            Err(_) => Err("too many nodes are joining at once".to_owned()),
        };
        let _ = shared.inputs.send(PeerInput::Verified { node, outcome }).await;
    });
}
