//! Follows `--secret-file`, so that `health` notices a secret that was replaced without a rotation.

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::cluster::forming::Step;
use distdb_protocol::identity::InvitationId;
use tokio::task::spawn_blocking;

use crate::join::proof;
use crate::join::seeds::{self, JoinSeeds};
use crate::peers::{PeerInput, SharedPeerState};

/// How often the file is read. A check that follows a deployment should see the new secret.
const READ_INTERVAL: Duration = Duration::from_millis(500);

/// Starts a task that reports each secret in the file at `path` to the node.
pub(crate) fn follow(path: Option<PathBuf>, seeds: &JoinSeeds, shared: &SharedPeerState) {
    let Some(path) = path else { return };
    let inputs = shared.inputs.clone();
    let mut found = seeds.verifier().map(|verifier| verifier.id());
    tokio::spawn(async move {
        let mut reported = None;
        loop {
            if std::mem::replace(&mut reported, found) != found
                && inputs.send(PeerInput::Forming(Step::Holds(found))).await.is_err()
            {
                return;
            }
            tokio::time::sleep(READ_INTERVAL).await;
            let path = path.clone();
            found = spawn_blocking(move || read_id(&path)).await.ok().flatten();
        }
    });
}

/// A file that is missing or half written admits nobody, and a pipe can be read only once.
fn read_id(path: &Path) -> Option<InvitationId> {
    let secret = path.is_file().then(|| seeds::read_secret_file(path).ok())??;
    Some(proof::verifier(&secret.0).id())
}
