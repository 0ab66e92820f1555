//! Divides the file descriptors of the process among their uses.

use common::cluster::capacity::MEMBERS_MAX;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The most connections before their handshake is complete.
const HANDSHAKES_MAX: u64 = 64;

/// The most unfinished handshakes of agents, where descriptors are plentiful. Over round trips of
/// 150 ms, so many admit 3,000 agents a second.
const AGENT_HANDSHAKES_MAX: u64 = 512;

/// The most addresses of joining nodes that are dialled at a time. Each one that does not answer
/// takes a descriptor for seconds.
const PROBES_MAX: u64 = 32;

/// The most connections to the port for metrics.
const SCRAPES_MAX: u64 = 8;

/// The descriptors that clients can't use: for a link or a dial to each member, for handshakes and
/// checks of addresses, for snapshots to members, files, listeners, and scrapes.
pub(crate) const RESERVED: u64 = MEMBERS_MAX as u64 + HANDSHAKES_MAX + PROBES_MAX + 160;

/// The reserve where descriptors are plentiful: `explain` and `top` open a second connection to
/// each member, which would otherwise take from the clients' share.
const RESERVED_MAX: u64 = RESERVED + 2 * MEMBERS_MAX as u64;

/// With fewer descriptors, busy clients or strangers could keep a node from opening its log.
const MIN: u64 = 64;

/// The limits for those who could otherwise take all descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DescriptorLimits {
    pub(crate) clients: usize,
    pub(crate) handshakes: usize,
    pub(crate) agent_handshakes: usize,
    pub(crate) probes: usize,
    pub(crate) scrapes: usize,
}

impl DescriptorLimits {
    /// Raises the limit of the process as far as allowed, and divides it.
    ///
    /// # Errors
    ///
    /// There are too few for a node, which must always be able to open its log.
    pub(crate) fn take() -> anyhow::Result<Self> {
        let limit = match getrlimit(Resource::RLIMIT_NOFILE) {
            Ok((soft, hard)) => {
                setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard)
            }
            Err(_) => 1_024,
        };
        anyhow::ensure!(
            limit >= MIN,
            "a node needs {MIN} file descriptors, but the limit is {limit}; raise ulimit -n, or \
             LimitNOFILE= in its unit",
        );
        Ok(Self::of(limit))
    }

    /// A system with few descriptors has few members, too.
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
