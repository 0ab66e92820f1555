//! Divides the file descriptors of the process among their uses.

use common::cluster::capacity::MEMBERS_MAX;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The maximum number of incoming peer connections whose handshake is not complete.
const HANDSHAKES_MAX: u64 = 64;

/// The maximum number of unfinished handshakes with agents, if the descriptor limit is high. With
/// round trips of 150 ms, this is enough to admit 3,000 agents a second.
const AGENT_HANDSHAKES_MAX: u64 = 512;

/// The maximum number of concurrent checks whether another node's address is reachable. An address
/// that does not answer occupies a descriptor for seconds.
const PROBES_MAX: u64 = 32;

/// The maximum number of connections to the metrics port.
const SCRAPES_MAX: u64 = 8;

/// The number of file descriptors that the node reserves for itself, so that clients can't use
/// them. They cover a connection to each member, handshakes, address checks, snapshot transfers,
/// files, listeners and metrics scrapes.
pub(crate) const RESERVED: u64 = MEMBERS_MAX as u64 + HANDSHAKES_MAX + PROBES_MAX + 160;

/// The most file descriptors that the node reserves for itself, apart from those for agents'
/// handshakes. Beyond [`RESERVED`], this covers the connections that `explain` and `top` open to
/// each member. With a low `ulimit -n`, the node reserves fewer.
const RESERVED_MAX: u64 = RESERVED + 2 * MEMBERS_MAX as u64;

/// The lowest descriptor limit at which the daemon starts. Below it, connections from clients or
/// strangers could leave the node no descriptor to open its log.
const DESCRIPTORS_MIN: u64 = 64;

/// The maximum number of connections of each kind, so that no kind can use up the process's file
/// descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DescriptorLimits {
    pub(crate) clients: usize,
    pub(crate) handshakes: usize,
    pub(crate) agent_handshakes: usize,
    pub(crate) probes: usize,
    pub(crate) scrapes: usize,
}

impl DescriptorLimits {
    /// Raises the process's descriptor limit to the hard limit, and divides it among the kinds of
    /// connections.
    ///
    /// # Errors
    ///
    /// Fails if the limit is so low that the node might be unable to open its log.
    pub(crate) fn take() -> anyhow::Result<Self> {
        let limit = match getrlimit(Resource::RLIMIT_NOFILE) {
            Ok((soft, hard)) => {
                setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard)
            }
            Err(_) => 1_024,
        };
        anyhow::ensure!(
            limit >= DESCRIPTORS_MIN,
            "a node needs {DESCRIPTORS_MIN} file descriptors, but the limit is {limit}; raise \
             ulimit -n, or LimitNOFILE= in its unit",
        );
        Ok(Self::of(limit))
    }

    /// Divides `limit` file descriptors among the kinds of connections.
    ///
    /// Clients always get at least a quarter, even if the node then keeps fewer than [`RESERVED`]
    /// for itself. That happens only with a very low limit, where the cluster is assumed to be
    /// small.
    fn of(limit: u64) -> Self {
        let reserved = (limit / 8).clamp(RESERVED, RESERVED_MAX + AGENT_HANDSHAKES_MAX);
        let spare = reserved.saturating_sub(RESERVED_MAX);
        let count = |share: u64| usize::try_from(share).unwrap_or(usize::MAX);
        Self {
            clients: count(limit.saturating_sub(reserved).max(limit / 4)),
            handshakes: count(HANDSHAKES_MAX.min(limit / 8)),
            agent_handshakes: count(HANDSHAKES_MAX.min(limit / 16).max(spare)),
            probes: count(PROBES_MAX.min(limit / 8)),
            scrapes: count(SCRAPES_MAX.min(limit / 32)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_of_few_descriptors_are_left_for_members_and_files() {
        let shares = |limit| {
            let DescriptorLimits { clients, handshakes, probes, scrapes, .. } =
                DescriptorLimits::of(limit);
            (clients, handshakes, probes, scrapes)
        };
        assert_eq!(shares(64), (16, 8, 8, 2));
        assert_eq!(shares(256), (64, 32, 32, 8));
        assert_eq!(shares(1_024), (512, 64, 32, 8));
        assert_eq!((shares(4_096).0, shares(65_536).0), (3_584, 64_000));
        let for_agents =
            [64, 8_192, 12_288].map(|limit| DescriptorLimits::of(limit).agent_handshakes);
        assert_eq!(for_agents, [4, 64, 512]);
    }
}
