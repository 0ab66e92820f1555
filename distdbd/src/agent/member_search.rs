//! Finds a member that serves the agent.

use std::collections::BTreeMap;
use std::time::Duration;

use common::cluster::joining::Refusal;
use tokio::task::JoinSet;

use crate::agent::handshake::{AgentCredentials, AgentWelcome};
use crate::agent::tunnel::AgentTunnel;

/// The head start of each address over the next, so that a silent one delays little.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

pub(super) struct AgentToMemberLink {
    pub(super) tunnel: AgentTunnel,
    pub(super) welcome: AgentWelcome,
    pub(super) address: String,
}

/// Why each address gave no link.
pub(super) type UplinkErrorsByAddress = BTreeMap<String, Refusal>;

/// Returns the first link to a fresh member. Without one, returns any link once all addresses have
/// had their head start: stale reads and the other modes need no leader.
pub(super) async fn search(
    applicant: AgentCredentials,
    addresses: Vec<String>,
) -> Result<AgentToMemberLink, UplinkErrorsByAddress> {
    let mut addresses = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut refusals = UplinkErrorsByAddress::new();
    let mut stale = None;
    loop {
        if let Some(address) = addresses.next() {
            let applicant = applicant.clone();
            attempts.spawn(async move { (applicant.apply(&address).await, address) });
        }
        let ended = match tokio::time::timeout(ATTEMPT_DELAY, attempts.join_next()).await {
            Ok(Some(ended)) => ended.expect("an attempt does not panic"),
            Err(_) if stale.is_none() || addresses.len() > 0 => continue,
            Ok(None) | Err(_) => return stale.ok_or(refusals),
        };
        match ended {
            (Ok((tunnel, welcome)), address) if welcome.is_fresh => {
                return Ok(AgentToMemberLink { tunnel, welcome, address });
            }
            (Ok((tunnel, welcome)), address) => {
                stale = Some(AgentToMemberLink { tunnel, welcome, address });
            }
            (Err(refusal), address) if refusal.is_final => return Err([(address, refusal)].into()),
            (Err(refusal), address) => drop(refusals.insert(address, refusal)),
        }
    }
}
