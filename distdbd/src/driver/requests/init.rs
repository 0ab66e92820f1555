//! Handles `init`, and provides the warnings of `explain` about cluster secrets, leftover
//! `--bootstrap` or `--restore` flags, and second clusters.

use std::time::Duration;

use common::cluster::forming::BootstrapIntent;
use common::step::RequestId;
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::forming::{Init, Initialized};
use distdb_protocol::ops::reply::Reply;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::control::ClientInput;
use crate::driver::Driver;
use crate::join::discovery::PendingClusterInit;

/// How long an `init` without a timeout may take. A DNS look-up alone can take 35 s.
const INIT_TIME: Duration = Duration::from_secs(120);

impl Driver {
    /// Handles `init`, the request to create a cluster. Replies at once if this node already has a
    /// cluster, and fails if it is joining one with a token. Otherwise passes the request to the
    /// task that finds or creates the cluster, and returns `None`; the reply comes later.
    pub(super) fn init(
        &self,
        id: RequestId,
        params: &Init,
        timeout: Option<Duration>,
    ) -> Result<Option<Reply>, Failure> {
        if let Some(cluster) = self.view.borrow().hello.cluster {
            return Ok(Some(Reply::Initialized(Initialized::from_fields(cluster, false))));
        }
        let discovery = self.discovery.as_ref().ok_or_else(|| {
            Failure::new(ErrorCode::ConditionFailed, "this node is joining a cluster with a token")
                .with_hint("to create one, start distdbd with --secret-file instead")
        })?;
        let intent = if params.force { BootstrapIntent::ForcedInit } else { BootstrapIntent::Init };
        let (answer, answered) = oneshot::channel();
        let answers = self.answers.clone();
        discovery.try_send(PendingClusterInit { intent, since: Instant::now(), answer }).map_err(
            |_| {
                Failure::new(ErrorCode::Overloaded, "too many init requests wait")
                    .retry_after_ms(500)
            },
        )?;
        tokio::spawn(async move {
            let outcome = match tokio::time::timeout(timeout.unwrap_or(INIT_TIME), answered).await {
                Ok(Ok(Ok(initialized))) => Ok(Reply::Initialized(initialized)),
                Ok(Ok(Err(wait_reason))) => {
                    let message = format!("no cluster was created: {wait_reason}");
                    let failure = Failure::new(ErrorCode::ConditionFailed, message);
                    Err(Failure { applied: Some(Applied::No), ..failure })
                }
                Ok(Err(_)) | Err(_) => {
                    let failure = Failure::new(ErrorCode::Timeout, "a seed or the disk is slow")
                        .with_hint("it is safe to repeat init, with a longer --timeout");
                    Err(Failure { applied: Some(Applied::Unknown), ..failure })
                }
            };
            // Sending fails only while the process is exiting.
            let _ = answers.send(ClientInput::Answered { id, outcome }).await;
        });
        Ok(None)
    }

    pub(crate) fn forming_facts(&self) -> impl Iterator<Item = Fact> {
        let fact = |what: &str, is| Fact { what: what.to_owned(), is, ok: false };
        let formation = &self.peers.shared().formation;
        let foreign =
            formation.proven_foreign.current().into_iter().chain(formation.foreign.current());
        let secret = self.secret_warning().map(|is| fact("secret", is));
        let other = self.peers.shared().formation.lock().other_data.clone();
        let other =
            other.filter(|_| self.node.cluster().is_none()).map(|is| fact("other data", is));
        foreign.map(move |is| fact("second cluster", is)).chain(secret).chain(other)
    }

    /// A warning if this member still runs with `--bootstrap` or `--restore`, and so would create a
    /// second cluster after losing its disk.
    pub(crate) fn forgotten_flag(&self) -> Option<Fact> {
        let flag = self.peers.shared().formation.creating_flag?;
        self.node.other_members().next()?;
        let is = format!(
            "this node runs with {flag}, so a reinstall would create another cluster; remove it \
             from the settings, and restart the node"
        );
        Some(Fact { what: "flags".to_owned(), is, ok: false })
    }

    /// Returns a warning if the cluster has removed the secret with which this member has started.
    /// The node could not join again with that secret.
    fn secret_warning(&self) -> Option<String> {
        let id = self.peers.shared().formation.secret.filter(|_| self.node.is_ready())?.id();
        self.node.invitations().get(id).filter(|known| known.is_withdrawn)?;
        Some(format!(
            "the cluster does not accept the secret of --secret-file ({id}); restart this node \
             with the current one"
        ))
    }
}
