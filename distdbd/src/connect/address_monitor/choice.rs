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
//! 3. **Guessing.** Versions before 0.5.0 don't dial back. If only such peers answer, the node
//!    guesses an address, but only if it has nothing to lose: it has had no link, or has lost its
//!    address, for some time. If a guess brings no link, the next guess undoes it.
//! 4. **Alone.** A node without peers takes the address of the best rank at once. Without seeds, it
//!    stays as close to its first address as it can.
//!
//! # The property
//!
//! Once the network is stable and all members dial back, each member advertises the best-ranked of
//! its addresses that all others reach. If several have that rank, it keeps its current one.

#[cfg(test)]
mod simulation;

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use common::time::Time;

use crate::connect::address_monitor::ranking::{
    AddressRank, RankedAddress, are_neighbours, shared_bits,
};

/// How long a node keeps a doubtful address: long enough for the network to restart. An address is
/// doubtful if the machine has lost it, or if the node has no link and no peer can test it.
const GRACE_TIME: Duration = Duration::from_secs(6);

/// The maximum number of other addresses that one round tests. Each test may run into a timeout.
const CANDIDATES_MAX: usize = 8;

/// Other addresses are tested in this many consecutive failing rounds. After that, they are tested
/// only once per this many rounds, since the fault probably lies with a peer.
const SEARCH_ROUNDS: usize = 8;

/// How long all members must have reached a better address before the node switches to it. The wait
/// starts at the minimum, and doubles with each such switch.
const RETURN_WAIT_MIN: Duration = Duration::from_secs(4);
const RETURN_WAIT_MAX: Duration = Duration::from_mins(10);

/// After this long at one address, the wait before a switch to a better one is reset to its
/// minimum.
const RETURN_WAIT_RESET_AFTER: Duration = Duration::from_hours(1);

/// The minimum pause between tests of better addresses. The actual pause is at least a second per
/// member, because all members may be running such tests.
const RETURN_TEST_PAUSE: Duration = Duration::from_secs(3);

/// The result of asking peers to dial this node at one address, as numbers of peers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct AddressTest {
    pub(super) reached: usize,
    pub(super) failed: usize,
    /// The peers that answered, but did not dial back, normally because their version is too old.
    pub(super) too_old: usize,
    /// How many of the peers in `reached` are members.
    pub(super) members_reached: usize,
}

/// What the current round of checks has found out about this node's addresses so far.
#[derive(Debug, Clone, Default)]
pub(super) struct AddressFacts {
    /// The advertised address; `None` if it is a host name.
    pub(super) current: Option<SocketAddr>,
    pub(super) rank: AddressRank,
    /// Whether the machine no longer has the advertised address.
    pub(super) is_lost: bool,
    /// The machine's other addresses. Addresses of equal rank are tested in this order.
    pub(super) others: Vec<RankedAddress>,
    /// The local addresses of the connections over which peers have answered.
    pub(super) sources: Vec<SocketAddr>,
    /// The address that was advertised when the process started.
    pub(super) first: Option<SocketAddr>,
    pub(super) has_seeds: bool,
    /// The number of other members.
    pub(super) members: usize,
    /// The number of other members that have a link to this node.
    pub(super) linked: usize,
    /// The first test of the advertised address in this round.
    pub(super) check: AddressTest,
    /// The second test of the advertised address, which precedes a switch away from it.
    pub(super) recheck: Option<AddressTest>,
    /// The tests of other addresses in this round, in the order in which they were made.
    pub(super) tests: Vec<(SocketAddr, AddressTest)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressStep {
    /// Ask the peers to dial this other address.
    Test(SocketAddr),
    /// Ask the peers to dial the advertised address once more.
    Recheck,
    /// Switch to this address, because the advertised one fails, or no peer can test addresses.
    Leave(SocketAddr),
    /// Switch to this address, because it has a better rank and all members reach it.
    Return(SocketAddr),
    /// Keep the advertised address for now: all members reach this better one, but have not done so
    /// for long enough.
    Await(SocketAddr),
    Keep,
}

/// Chooses the address to advertise, and holds the state that lasts from one round to the next.
#[derive(Debug, Default)]
pub(super) struct AddressChooser {
    /// Since when the advertised address has been in doubt: the machine has lost it, or the node
    /// has no link and its peers are too old to dial back.
    doubted_since: Option<Time>,
    failing_rounds: usize,
    /// A better address that all members have reached in every test since the given time.
    awaited: Option<(SocketAddr, Time)>,
    tested_at: Option<Time>,
    moved_at: Time,
    returns: u32,
    /// Whether the advertised address has passed a check since the node switched to it.
    is_confirmed: bool,
    /// The first working address that the node was forced to leave, provided that the machine still
    /// had it at the latest switch.
    abandoned: Option<SocketAddr>,
}

impl AddressFacts {
    pub(super) fn is_failing(&self) -> bool {
        self.is_lost || self.check.failed > 0
    }

    fn has_verdict(&self) -> bool {
        self.check.reached + self.check.failed > 0
    }

    /// Whether this node has no link to any member, and only peers too old to dial back answer.
    pub(super) fn is_unlinked(&self) -> bool {
        !self.has_verdict() && self.check.too_old > 0 && self.members > 0 && self.linked == 0
    }

    /// Returns the other addresses that have a better rank, the best first. If the advertised
    /// address is stable, those in its network are omitted.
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
    /// Returns the working address that the node was forced to leave. A node without seeds ranks it
    /// as if `--join` listed it, so that it returns there.
    pub(super) fn abandoned_address(&self) -> Option<SocketAddr> {
        self.abandoned
    }

    /// Returns what to do next in the round that began at `now`.
    pub(super) fn next_step(&self, now: Time, facts: &AddressFacts) -> AddressStep {
        let is_doubted = facts.is_lost || facts.is_unlinked();
        let has_had_grace = self.doubted_since.is_some_and(|since| now.since(since) >= GRACE_TIME);
        let is_search_due = self.failing_rounds < SEARCH_ROUNDS
            || self.failing_rounds.is_multiple_of(SEARCH_ROUNDS);
        if is_doubted && !has_had_grace {
            AddressStep::Keep
        } else if facts.members == 0 && !facts.has_verdict() {
            choose_alone(facts).map_or(AddressStep::Keep, AddressStep::Leave)
        } else if is_doubted && !facts.has_verdict() {
            guess(facts).map_or(AddressStep::Keep, AddressStep::Leave)
        } else if !facts.is_failing() {
            self.step_to_return(now, facts)
        } else if facts.is_lost || is_search_due {
            step_to_leave(facts)
        } else {
            AddressStep::Keep
        }
    }

    /// Records the outcome of a round. `step` is its final step, so neither `Test` nor `Recheck`.
    pub(super) fn end_round(&mut self, now: Time, facts: &AddressFacts, step: AddressStep) {
        let is_doubted = facts.is_lost || facts.is_unlinked();
        self.doubted_since = is_doubted.then(|| self.doubted_since.unwrap_or(now));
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
    // The tests are in order of rank, so a tie goes to the better rank.
    let best = facts.tests.iter().min_by_key(|(_, test)| Reverse(test.reached));
    let Some(&(address, test)) = best else { return AddressStep::Keep };
    let beats = |own: AddressTest| test.reached > if facts.is_lost { 0 } else { own.reached };
    match facts.recheck {
        None if beats(facts.check) => AddressStep::Recheck,
        Some(own) if beats(own) && (facts.is_lost || own.failed > 0) => AddressStep::Leave(address),
        Some(_) | None => AddressStep::Keep,
    }
}

/// Picks an address that can't be tested, because the peers are too old to dial back. Prefers one
/// from which peers were reached, and then the one at the start of the process.
fn guess(facts: &AddressFacts) -> Option<SocketAddr> {
    if facts.check.too_old == 0 {
        return None;
    }
    let others = facts.others.iter().map(|other| other.address);
    others.min_by_key(|address| (!facts.sources.contains(address), Some(*address) != facts.first))
}

/// Returns the address to switch to for a node that has no peer to ask, or `None` to stay.
fn choose_alone(facts: &AddressFacts) -> Option<SocketAddr> {
    let has_strayed = !facts.has_seeds && facts.first.is_some() && facts.first != facts.current;
    if !facts.is_lost && !has_strayed {
        return facts.better().first().map(|other| other.address);
    }
    let own = facts.current.filter(|_| !facts.is_lost);
    let own = own.map(|address| RankedAddress { address, rank: facts.rank });
    // Prefer the longest common prefix with the first address: a new DHCP lease is usually in the
    // same network.
    let distance = |ranked: &RankedAddress| {
        facts.first.map(|first| Reverse(shared_bits(first.ip(), ranked.address.ip())))
    };
    let best =
        own.iter().chain(&facts.others).min_by_key(|ranked| (ranked.rank, distance(ranked)))?;
    Some(best.address).filter(|address| Some(*address) != facts.current)
}
