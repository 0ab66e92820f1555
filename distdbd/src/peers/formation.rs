//! The shared state of [`common::cluster::forming`]: the cluster secret, the node's part in
//! creating a cluster, and the other clusters that it has noticed.

use std::sync::{Arc, Mutex, MutexGuard};

use common::cluster::forming::ClusterFormation;
use distdb_protocol::invitation::Verifier;

use crate::args::DaemonArgs;
use crate::peers::foreign_cluster::{ForeignClusterWarnings, UnrecognizedSeedMember};

/// The state of cluster formation that the peer port, the discovery task and the driver share.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterFormationState {
    /// The hash of the cluster secret in `--secret-file`. It is used to check that other nodes know
    /// the secret.
    pub(crate) secret: Option<Verifier>,
    /// `--bootstrap` or `--restore`, if the node runs with one.
    pub(crate) creating_flag: Option<&'static str>,
    pub(crate) foreign: ForeignClusterWarnings,
    /// Warnings about other clusters whose nodes have proven that they know this cluster's secret.
    /// These warnings make `health` fail.
    pub(crate) proven_foreign: ForeignClusterWarnings,
    pub(crate) unknown: UnrecognizedSeedMember,
    forming: Arc<Mutex<ClusterFormation>>,
}

impl ClusterFormationState {
    pub(crate) fn new(secret: Option<Verifier>, args: &DaemonArgs) -> Self {
        let mut forming = ClusterFormation::new(args.initial_members.clone().unwrap_or_default());
        forming.is_observer = args.observer;
        let restore = args.restore.as_ref().map(|_| "--restore");
        Self {
            secret,
            creating_flag: restore.or(args.bootstrap.then_some("--bootstrap")),
            foreign: ForeignClusterWarnings::default(),
            proven_foreign: ForeignClusterWarnings::default(),
            unknown: UnrecognizedSeedMember::default(),
            forming: Arc::new(Mutex::new(forming)),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ClusterFormation> {
        self.forming.lock().expect("no holder panics")
    }
}
