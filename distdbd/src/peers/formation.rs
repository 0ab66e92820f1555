//! The shared state of [`common::cluster::forming`]: the cluster secret, the node's part in
//! creating a cluster, and the other clusters that it has noticed.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use common::cluster::forming::Forming;
use common::identity::NodeName;
use common::invitation::Verifier;

use crate::peers::foreign_cluster::{ForeignClusters, UnknownMember};

/// What the peer port, the discovery task and the driver share.
#[derive(Debug, Clone, Default)]
pub(crate) struct FormationState {
    /// The verifier of `--secret-file`.
    pub(crate) secret: Option<Verifier>,
    pub(crate) foreign: ForeignClusters,
    pub(crate) unknown: UnknownMember,
    forming: Arc<Mutex<Forming>>,
}

impl FormationState {
    pub(crate) fn new(secret: Option<Verifier>, initial: Option<BTreeSet<NodeName>>) -> Self {
        Self {
            secret,
            foreign: ForeignClusters::default(),
            unknown: UnknownMember::default(),
            forming: Arc::new(Mutex::new(Forming::new(initial.unwrap_or_default()))),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Forming> {
        self.forming.lock().expect("no holder panics")
    }
}
