//! Limits the number of unfinished handshakes on the peer port.
//!
//! Thousands of agents reconnect together after an outage, just when the voters most need to reach
//! each other. So an agent identifies itself in its first packet, and then counts against a
//! separate limit. That claim needs no proof, because it grants no permission.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::timeout;

use crate::peers::handshake::HandshakeError;

/// How long a connecting agent may be queued before this member starts its handshake. After that,
/// the agent is refused. It might otherwise time out mid-handshake, and a busy member would spend
/// all its time on handshakes that never finish.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// How many times an agent's handshake yields to the accept loop before it starts. Each yield lets
/// that loop accept one more connection.
///
/// This keeps the kernel's backlog short when many agents connect at once. In the backlog, a member
/// would have to wait behind all those agents. Once accepted, it can overtake them.
const ACCEPTS_PER_AGENT: usize = 4;

/// Waits until an agent's handshake may begin, or fails after [`WAIT_MAX`]. Refusing an agent at
/// this point is cheap, because no cryptography has been done yet.
pub(super) async fn wait_for_agent_slot() -> Result<(), HandshakeError> {
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let _first =
        timeout(WAIT_MAX, QUEUE.lock()).await.map_err(|_| HandshakeError::TooManyAgents)?;
    for _ in 0..ACCEPTS_PER_AGENT {
        yield_now().await;
    }
    Ok(())
}

pub(super) struct PendingHandshake {
    pub(super) source: IpAddr,
    pub(super) task: JoinHandle<()>,
    /// Whether the connecting peer is an agent. The handshake's task sets this when it sees the
    /// first packet.
    pub(super) is_agent: Arc<AtomicBool>,
}

pub(super) struct HandshakeLimiter {
    others: HandshakePool,
    agents: HandshakePool,
}

impl HandshakeLimiter {
    pub(super) fn new(others_max: usize, agents_max: usize) -> Self {
        let pool = |open_max| HandshakePool { open: Vec::new(), open_max };
        Self { others: pool(others_max), agents: pool(agents_max) }
    }

    /// Registers a new unfinished handshake, and aborts older ones if there are too many. Agents
    /// have their own limit, so handshakes that have been recognised as agents' are first moved to
    /// that pool.
    pub(super) async fn add(&mut self, new: PendingHandshake) {
        let is_agent = |pending: &PendingHandshake| pending.is_agent.load(Ordering::Relaxed);
        while let Some(at) = self.others.open.iter().position(is_agent) {
            self.agents.add(self.others.open.remove(at)).await;
        }
        self.others.add(new).await;
    }
}

struct HandshakePool {
    /// The unfinished handshakes, oldest first.
    open: Vec<PendingHandshake>,
    open_max: usize,
}

impl HandshakePool {
    async fn add(&mut self, new: PendingHandshake) {
        let source = new.source;
        self.open.push(new);
        self.open.retain(|pending| !pending.task.is_finished());
        if let Some(at) = self.index_to_evict(source) {
            let oldest = self.open.remove(at).task;
            oldest.abort();
            let _ = oldest.await; // Wait until the task has released its descriptor.
        }
    }

    /// Returns the index of the handshake to abort: the oldest one from the IP address that has the
    /// most. Returns `None` while both limits hold: `open_max` handshakes in total, and half of
    /// that from `source`.
    fn index_to_evict(&self, source: IpAddr) -> Option<usize> {
        let mut sources = self.open.iter().map(|pending| pending.source);
        let own = sources.clone().filter(|other| *other == source).count();
        if own <= self.open_max / 2 && self.open.len() <= self.open_max {
            return None;
        }
        let mut counts = BTreeMap::new();
        for address in sources.clone() {
            *counts.entry(address).or_insert(0_usize) += 1;
        }
        let most = counts.values().max();
        sources.position(|address| counts.get(&address) == most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_flood_displaces_only_its_own_handshakes() {
        let mut pending = HandshakeLimiter::new(64, 64);
        pending.add(handshake(1, false)).await;
        for last in [2, 3, 4].into_iter().flat_map(|last| [last; 100]) {
            pending.add(handshake(last, false)).await;
            let open = &pending.others.open;
            assert!(open.iter().filter(|pending| pending.source == host(last)).count() <= 32);
            assert!(open.len() <= 64);
        }
        assert_eq!(pending.others.open[0].source, host(1));
    }

    #[tokio::test]
    async fn agents_displace_only_agents_also_from_the_address_of_a_member() {
        let mut pending = HandshakeLimiter::new(64, 128);
        let member = handshake(1, false);
        let task = member.task.abort_handle();
        pending.add(member).await;
        for last in [1; 200].into_iter().chain(2..=255) {
            pending.add(handshake(last, true)).await;
        }
        assert_eq!((task.is_finished(), pending.agents.open.len()), (false, 128));
    }

    #[tokio::test]
    async fn an_agent_is_turned_away_when_those_before_it_take_too_long() {
        let mut stalled = Box::pin(wait_for_agent_slot());
        tokio::select! {
            biased;
            _ = &mut stalled => panic!("it has let nobody pass"),
            () = std::future::ready(()) => {}
        }
        assert!(matches!(wait_for_agent_slot().await, Err(HandshakeError::TooManyAgents)));
        assert!(stalled.await.is_ok() && wait_for_agent_slot().await.is_ok());
    }

    fn host(last: u8) -> IpAddr {
        IpAddr::from([127, 0, 0, last])
    }

    fn handshake(last: u8, is_agent: bool) -> PendingHandshake {
        let task = tokio::spawn(std::future::pending());
        PendingHandshake { source: host(last), task, is_agent: Arc::new(is_agent.into()) }
    }
}
