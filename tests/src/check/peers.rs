//! Tracks which peers are connected, according to the driver. This is a helper for other checkers.

use std::collections::{BTreeMap, BTreeSet};

use common::step::Input;
use distdb_protocol::identity::NodeId;

use super::Batch;

/// The connections of every node.
#[derive(Debug, Default)]
pub(super) struct Peers {
    connected: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

/// The peers of a node during one commit.
#[derive(Debug)]
pub(super) struct ConnectedPeers {
    /// The peers that were connected during the whole commit.
    pub(super) throughout: BTreeSet<NodeId>,
    /// The peers that were connected at some time during the commit.
    pub(super) sometimes: BTreeSet<NodeId>,
}

impl Peers {
    /// Follows a commit.
    pub(super) fn follow(&mut self, batch: &Batch<'_>) -> ConnectedPeers {
        let peers = self.connected.entry(batch.node).or_default();
        let mut throughout = peers.clone();
        let mut sometimes = peers.clone();
        for input in batch.inputs {
            if let Input::PeerUp(hello) = input {
                throughout.remove(&hello.node);
                sometimes.insert(hello.node);
                peers.insert(hello.node);
            } else if let Input::PeerDown(peer) = input {
                throughout.remove(peer);
                peers.remove(peer);
            }
        }
        for peer in &batch.outbox.disconnects {
            throughout.remove(peer);
            peers.remove(peer);
        }
        ConnectedPeers { throughout, sometimes }
    }

    /// The process of `node` has ended.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.connected.remove(&node);
    }
}
