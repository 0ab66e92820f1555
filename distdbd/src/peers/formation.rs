//! The shared state of [`common::cluster::forming`]: the cluster secret, the node's part in
//! creating a cluster, and the other clusters that it has noticed.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use common::cluster::forming::ClusterFormation;
use common::identity::NodeName;
use common::invitation::Verifier;

use crate::peers::foreign_cluster::{ForeignClusterWarnings, UnrecognizedSeedMember};

/// What the peer port, the discovery task and the driver share.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterFormationState {
    /// The verifier of `--secret-file`.
    pub(crate) secret: Option<Verifier>,
    pub(crate) foreign: ForeignClusterWarnings,
    pub(crate) unknown: UnrecognizedSeedMember,
    forming: Arc<Mutex<ClusterFormation>>,
}

impl ClusterFormationState {
    pub(crate) fn new(secret: Option<Verifier>, initial: Option<BTreeSet<NodeName>>) -> Self {
        Self {
            secret,
            foreign: ForeignClusterWarnings::default(),
            unknown: UnrecognizedSeedMember::default(),
            forming: Arc::new(Mutex::new(ClusterFormation::new(initial.unwrap_or_default()))),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ClusterFormation> {
        self.forming.lock().expect("no holder panics")
    }
}
