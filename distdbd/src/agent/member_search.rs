//! Searches the known addresses for a member that accepts the agent.

use std::collections::BTreeMap;
use std::time::Duration;

use common::cluster::joining::Refusal;
use tokio::task::JoinSet;

use crate::agent::handshake::{AgentCredentials, AgentWelcome};
use crate::agent::tunnel::AgentTunnel;

/// How long to wait for an address before also trying the next one, so that an unresponsive address
/// causes little delay.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

pub(super) struct AgentToMemberLink {
    pub(super) tunnel: AgentTunnel,
    pub(super) welcome: AgentWelcome,
    pub(super) address: String,
}

/// For each address that was tried, the reason why it did not give the agent a link.
pub(super) type UplinkErrorsByAddress = BTreeMap<String, Refusal>;

/// Connects the agent to one of `addresses`, trying them in order. Returns the link to the first
/// member that is up to date and has capacity for the agent.
///
/// If none is found after [`ATTEMPT_DELAY`] per address, any member that accepts the agent will do.
/// Even without a leader, a member serves stale reads, and keys in causal or broadcast mode.
pub(super) async fn search(
    credentials: AgentCredentials,
    addresses: Vec<String>,
) -> Result<AgentToMemberLink, UplinkErrorsByAddress> {
    let mut addresses = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut refusals = UplinkErrorsByAddress::new();
    let mut stale = None;
    loop {
        if let Some(address) = addresses.next() {
            let credentials = credentials.clone();
            attempts.spawn(async move { (credentials.apply(&address).await, address) });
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
