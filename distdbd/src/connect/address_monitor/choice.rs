//! Decides which address a node advertises. This is a pure policy: it takes the facts of a round of
//! checks, and returns the next step.
//!
//! # The rules
//!
//! 1. **Leaving.** If a peer fails to reach the address, the node switches to the address that most
//!    peers reach. The best [rank](super::ranking) breaks a tie. Before it switches, the node tests
//!    its current address once more. An address that the machine has lost is kept for
//!    [`GRACE_TIME`].
//! 2. **Returning.** The node switches to an address of a better rank once all members have reached
//!    that address for some time. So a member that is down prevents a return. The required time
//!    doubles with each return. The node does not leave a stable address for another one in the
//!    same network, because that one may float between machines.
//! 3. **Alone.** A node without peers takes the address of the best rank at once. Without seeds, it
//!    stays as close to its first address as it can.
//!
//! # The property
//!
//! Once the network is stable, each member advertises the best-ranked of
//! its addresses that all others reach. If several have that rank, it keeps its current one.

#[cfg(test)]
mod simulation;

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use distdb_protocol::time::Time;

use crate::connect::address_monitor::ranking::{
    AddressRank, RankedAddress, are_neighbours, shared_bits,
};

/// How long a node keeps advertising an address that the machine no longer has. That is long enough
/// for the network to restart.
const GRACE_TIME: Duration = Duration::from_secs(6);

/// The maximum number of alternatives to the advertised address that one round of checks tests.
/// This bounds the round's duration, since each test may run into a timeout.
const CANDIDATES_MAX: usize = 8;

/// Limits how often a node searches for another address to advertise, while a peer can't reach the
/// current one.
///
/// The node searches after each failed check, until this many have failed in a row. The fault then
/// probably lies with the peer. From there on, the node searches only once in this many checks.
const SEARCH_ROUNDS: usize = 8;

/// Before a node switches from a working address to one that it prefers, all members must have been
/// able to reach the preferred one for some time. That time starts at the minimum, and doubles with
/// each such switch, up to the maximum.
const RETURN_WAIT_MIN: Duration = Duration::from_secs(4);
const RETURN_WAIT_MAX: Duration = Duration::from_mins(10);

/// How long the advertised address must stay unchanged for the backoff between address switches to
/// be reset.
///
/// A node waits before it switches to a better address, and each such switch doubles the wait. The
/// reset returns the wait to [`RETURN_WAIT_MIN`].
const RETURN_WAIT_RESET_AFTER: Duration = Duration::from_hours(1);

/// If a node has a better address than the one that it advertises, it regularly asks the members to
/// dial the better one. This is the minimum pause between those tests. The pause is also at least
/// one second per member, because all members may be testing at once.
const RETURN_TEST_PAUSE: Duration = Duration::from_secs(3);

/// The result of asking peers to dial this node at one address, as numbers of peers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct AddressTest {
    pub(super) reached: usize,
    pub(super) failed: usize,
    /// How many of the peers in `reached` are members.
    pub(super) members_reached: usize,
}

/// The input for choosing which address this node advertises: the machine's addresses, and the
/// results of the current round of reachability tests.
#[derive(Debug, Clone, Default)]
pub(super) struct AddressFacts {
    /// The advertised address; `None` if it is a host name.
    pub(super) current: Option<SocketAddr>,
    pub(super) rank: AddressRank,
    /// Whether the machine no longer has the advertised address.
    pub(super) is_lost: bool,
    /// The machine's other addresses. Addresses of equal rank are tested in this order.
    pub(super) others: Vec<RankedAddress>,
    /// The local addresses from which this node has just connected to peers successfully. If the
    /// advertised address must be replaced, these are preferred among addresses of equal rank.
    pub(super) sources: Vec<SocketAddr>,
    /// The address that was advertised when the process started.
    pub(super) first: Option<SocketAddr>,
    pub(super) has_seeds: bool,
    /// The number of members of the cluster, not counting this node.
    pub(super) members: usize,
    /// The number of other members that have a link to this node.
    pub(super) linked: usize,
    /// The result of asking peers to dial the advertised address, at the start of this round of
    /// checks.
    pub(super) check: AddressTest,
    /// The result of a second test of the advertised address; `None` if there was none yet. A node
    /// replaces an address that peers can't reach only after this test has confirmed the failure.
    pub(super) recheck: Option<AddressTest>,
    /// Each alternative to the advertised address that peers were asked to dial in this round of
    /// checks, with the result, in the order of testing.
    pub(super) tests: Vec<(SocketAddr, AddressTest)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressStep {
    /// Ask the peers to dial this node at the given address, which might replace the advertised
    /// one.
    Test(SocketAddr),
    /// Ask the peers to dial the advertised address again, to confirm its failure before replacing
    /// it.
    Recheck,
    /// Advertise this address instead of the current one. Normally the reason is that peers can't
    /// reach the current one. A node without peers picks one untested.
    Leave(SocketAddr),
    /// Advertise the given address, because it is preferred to the current one (see
    /// [`AddressRank`]), and all members can reach it.
    Return(SocketAddr),
    /// Don't switch yet. This address is better than the advertised one, and all members can reach
    /// it. But it has not been reachable for long enough.
    Await(SocketAddr),
    Keep,
}

/// Chooses which of the machine's addresses this node advertises to its peers. It remembers the
/// results of earlier rounds of reachability tests.
#[derive(Debug, Default)]
pub(super) struct AddressChooser {
    /// Since when the machine has lacked the advertised address. The address is replaced only
    /// [`GRACE_TIME`] later.
    lost_since: Option<Time>,
    failing_rounds: usize,
    /// A better address that this node will advertise once it has been reachable for long enough.
    /// The time says when its unbroken series of successful tests by all members began.
    awaited: Option<(SocketAddr, Time)>,
    tested_at: Option<Time>,
    moved_at: Time,
    returns: u32,
    /// Whether the currently advertised address has ever worked: in at least one check, all peers
    /// that dialled it got through.
    is_confirmed: bool,
    /// An address that this node stopped advertising because it no longer worked. The node
    /// remembers it in order to return to it.
    ///
    /// Further switches don't overwrite this, as long as the machine still has the address.
    abandoned: Option<SocketAddr>,
}

impl AddressFacts {
    pub(super) fn is_failing(&self) -> bool {
        self.is_lost || self.check.failed > 0
    }

    fn has_verdict(&self) -> bool {
        self.check.reached + self.check.failed > 0
    }

    /// Returns the machine's addresses that would be better to advertise than the current one, the
    /// best first.
    ///
    /// Addresses in the same subnet as the current one are omitted, because they may be floating
    /// IPs that move between machines. They are included if the current address is temporary or
    /// deprecated.
    pub(super) fn better(&self) -> Vec<RankedAddress> {
        let mut better = self.others.clone();
        let stable = self.current.filter(|_| self.rank.is_stable());
        let is_beside = |other: &RankedAddress| {
            stable.is_some_and(|own| are_neighbours(own.ip(), other.address.ip()))
        };
        better.retain(|other| other.rank < self.rank && !is_beside(other));
        better.sort_by_key(|other| other.rank);
        better
    }

    fn test_of(&self, address: SocketAddr) -> Option<AddressTest> {
        self.tests.iter().find(|(tested, _)| *tested == address).map(|(_, test)| *test)
    }
}

impl AddressChooser {
    /// Returns the address that this node used to advertise, and gave up when it stopped working. A
    /// node that was started without `--join` prefers this address, and returns to it once it works
    /// again.
    pub(super) fn abandoned_address(&self) -> Option<SocketAddr> {
        self.abandoned
    }

    /// Decides whether to test an address, change the advertised address, or keep it. `now` is when
    /// the current round of checks began, and `facts` has its results so far.
    pub(super) fn next_step(&self, now: Time, facts: &AddressFacts) -> AddressStep {
        let has_had_grace = self.lost_since.is_some_and(|since| now.since(since) >= GRACE_TIME);
        let is_search_due = self.failing_rounds < SEARCH_ROUNDS
            || self.failing_rounds.is_multiple_of(SEARCH_ROUNDS);
        if facts.is_lost && !has_had_grace {
            AddressStep::Keep
        } else if facts.members == 0 && !facts.has_verdict() {
            choose_alone(facts).map_or(AddressStep::Keep, AddressStep::Leave)
        } else if facts.is_lost && !facts.has_verdict() {
            AddressStep::Keep
        } else if !facts.is_failing() {
            self.step_to_return(now, facts)
        } else if facts.is_lost || is_search_due {
            step_to_leave(facts)
        } else {
            AddressStep::Keep
        }
    }

    /// Records the outcome of a round of address checks. `step` is the round's final decision, so
    /// it must be neither `Test` nor `Recheck`.
    pub(super) fn end_round(&mut self, now: Time, facts: &AddressFacts, step: AddressStep) {
        self.lost_since = facts.is_lost.then(|| self.lost_since.unwrap_or(now));
        self.failing_rounds = if facts.is_failing() { self.failing_rounds + 1 } else { 0 };
        self.is_confirmed |= facts.has_verdict() && !facts.is_failing();
        if !facts.tests.is_empty() {
            self.tested_at = Some(now);
        }
        if now.since(self.moved_at) >= RETURN_WAIT_RESET_AFTER {
            self.returns = 0;
        }
        match step {
            AddressStep::Test(_) | AddressStep::Recheck => unreachable!("a test ends no round"),
            AddressStep::Leave(_) | AddressStep::Return(_) => {
                let is_return = matches!(step, AddressStep::Return(_));
                let returns = self.returns.saturating_add(is_return.into());
                let is_own = |abandoned: &SocketAddr| {
                    facts.current == Some(*abandoned)
                        || facts.others.iter().any(|other| other.address == *abandoned)
                };
                let given_up = facts.current.filter(|_| self.is_confirmed && !is_return);
                let abandoned = self.abandoned.filter(is_own).or(given_up);
                *self = Self { moved_at: now, returns, abandoned, ..Self::default() };
            }
            AddressStep::Await(address) => {
                self.awaited = Some((address, self.awaited_since(address).unwrap_or(now)));
            }
            AddressStep::Keep if !facts.tests.is_empty() || facts.linked < facts.members => {
                self.awaited = None;
            }
            AddressStep::Keep => {}
        }
    }

    fn step_to_return(&self, now: Time, facts: &AddressFacts) -> AddressStep {
        let pause = RETURN_TEST_PAUSE.max(Duration::from_secs(facts.members as u64));
        let is_due = self.tested_at.is_none_or(|at| now.since(at) >= pause);
        if !is_due || facts.members == 0 || facts.linked < facts.members {
            return AddressStep::Keep;
        }
        let mut better = facts.better();
        better.sort_by_key(|other| (other.rank, self.awaited_since(other.address).is_none()));
        let wait = RETURN_WAIT_MIN.saturating_mul(2_u32.saturating_pow(self.returns));
        for RankedAddress { address, .. } in better.into_iter().take(CANDIDATES_MAX) {
            let Some(test) = facts.test_of(address) else { return AddressStep::Test(address) };
            if test.members_reached < facts.members {
                continue;
            }
            let waited = self.awaited_since(address).map(|since| now.since(since));
            if waited.is_some_and(|waited| waited >= wait.min(RETURN_WAIT_MAX)) {
                return AddressStep::Return(address);
            }
            return AddressStep::Await(address);
        }
        AddressStep::Keep
    }

    fn awaited_since(&self, address: SocketAddr) -> Option<Time> {
        self.awaited.filter(|(awaited, _)| *awaited == address).map(|(_, since)| since)
    }
}

fn step_to_leave(facts: &AddressFacts) -> AddressStep {
    let mut candidates = facts.others.clone();
    candidates.sort_by_key(|other| (other.rank, !facts.sources.contains(&other.address)));
    let peers = facts.check.reached + facts.check.failed;
    for RankedAddress { address, .. } in candidates.into_iter().take(CANDIDATES_MAX) {
        match facts.test_of(address) {
            None => return AddressStep::Test(address),
            Some(test) if test.reached >= peers => break,
            Some(_) => {}
        }
    }
    // Pick the tested address that the most peers could reach. In a tie, the first one wins,
    // because addresses are tested in order of preference.
    let best = facts.tests.iter().min_by_key(|(_, test)| Reverse(test.reached));
    let Some(&(address, test)) = best else { return AddressStep::Keep };
    let beats = |own: AddressTest| test.reached > if facts.is_lost { 0 } else { own.reached };
    match facts.recheck {
        None if beats(facts.check) => AddressStep::Recheck,
        Some(own) if beats(own) && (facts.is_lost || own.failed > 0) => AddressStep::Leave(address),
        Some(_) | None => AddressStep::Keep,
    }
}

/// Chooses a new address to advertise when there is no peer that could test it. Returns `None` to
/// keep the current address.
fn choose_alone(facts: &AddressFacts) -> Option<SocketAddr> {
    let has_strayed = !facts.has_seeds && facts.first.is_some() && facts.first != facts.current;
    if !facts.is_lost && !has_strayed {
        return facts.better().first().map(|other| other.address);
    }
    let own = facts.current.filter(|_| !facts.is_lost);
    let own = own.map(|address| RankedAddress { address, rank: facts.rank });
    // Prefer the address that shares the longest prefix with the one advertised at startup, because
    // a new DHCP lease is usually in the same network.
    let distance = |ranked: &RankedAddress| {
        facts.first.map(|first| Reverse(shared_bits(first.ip(), ranked.address.ip())))
    };
    let best =
        own.iter().chain(&facts.others).min_by_key(|ranked| (ranked.rank, distance(ranked)))?;
    Some(best.address).filter(|address| Some(*address) != facts.current)
}
