//! Chooses the address that a node advertises: facts in, the next step out.
//!
//! # The rules
//!
//! 1. **Leaving.** If a peer fails to reach the address, the node takes the one that most peers
//!    reach, and among those the one of the best [rank](super::ranking). It tests its own again
//!    first. An address that the machine has lost is kept for [`GRACE_TIME`].
//! 2. **Returning.** It takes an address of a better rank once all members have reached that for
//!    some time, also those that are down. The time doubles with each return. Within one network, a
//!    stable address is as good as any: the other may float between machines.
//! 3. **Guessing.** Versions before 0.5.0 don't dial back. If only they answer, the node guesses,
//!    but only if it has nothing to lose: for some time, its address is lost or it has no link. If
//!    a guess brings no link, the next one undoes it.
//! 4. **Alone,** it takes the best rank at once. Without seeds, it stays as close to its first
//!    address as it can.
//!
//! # The property
//!
//! Once the network is stable and all members dial back, each has an address of the best rank that
//! all reach. Among equals, it keeps its own.

#[cfg(test)]
mod simulation;

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::time::Duration;

use common::time::Time;

use crate::connect::address_monitor::ranking::{
    AddressRank, RankedAddress, are_neighbours, shared_bits,
};

/// How long a node keeps an address that its machine has lost, or at which no earlier version dials
/// it. A network that restarts is back by then.
const GRACE_TIME: Duration = Duration::from_secs(6);

/// The most other addresses that a round tries: each may take a timeout.
const CANDIDATES_MAX: usize = 8;

/// So many failing rounds in a row try other addresses. After that, one in so many does, since the
/// fault is probably that of a peer.
const SEARCH_ROUNDS: usize = 8;

/// How long all members must have reached a better address before the first return, and at most.
const RETURN_WAIT_MIN: Duration = Duration::from_secs(4);
const RETURN_WAIT_MAX: Duration = Duration::from_mins(10);

/// After this long at one address, earlier returns no longer count.
const RETURNS_COUNT_FOR: Duration = Duration::from_hours(1);

/// The pause between tests of better addresses. All members may make them, so it is at least a
/// second for each.
const RETURN_TEST_PAUSE: Duration = Duration::from_secs(3);

/// What peers have answered about one address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct AddressTest {
    pub(super) reached: usize,
    pub(super) failed: usize,
    /// The peers that answer, but don't dial back.
    pub(super) too_old: usize,
    /// Those of `reached` that are members.
    pub(super) members_reached: usize,
}

/// What a round has found so far.
#[derive(Debug, Clone, Default)]
pub(super) struct AddressFacts {
    /// The advertised address, unless it is a name.
    pub(super) current: Option<SocketAddr>,
    pub(super) rank: AddressRank,
    /// Whether the machine does not have it.
    pub(super) is_lost: bool,
    /// The machine's other addresses. Among equals, earlier ones are tried first.
    pub(super) others: Vec<RankedAddress>,
    /// The addresses from which peers were reached.
    pub(super) sources: Vec<SocketAddr>,
    /// The address at the start of the process.
    pub(super) first: Option<SocketAddr>,
    pub(super) has_seeds: bool,
    /// The number of other members, and of those with a link.
    pub(super) members: usize,
    pub(super) linked: usize,
    /// The tests of the current address: the first one, and its repetition.
    pub(super) check: AddressTest,
    pub(super) recheck: Option<AddressTest>,
    pub(super) tests: Vec<(SocketAddr, AddressTest)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressStep {
    /// Ask all peers about another address.
    Test(SocketAddr),
    /// Ask them about the current one again.
    Recheck,
    Leave(SocketAddr),
    Return(SocketAddr),
    /// All members reach this better address, but not for long enough yet.
    Await(SocketAddr),
    Keep,
}

/// What the choice remembers from round to round.
#[derive(Debug, Default)]
pub(super) struct AddressChooser {
    /// Since when the address is lost, or brings no link to earlier versions.
    doubted_since: Option<Time>,
    failing_rounds: usize,
    /// The better address that all members have reached in each test, and since when.
    awaited: Option<(SocketAddr, Time)>,
    tested_at: Option<Time>,
    moved_at: Time,
    returns: u32,
    /// Whether peers have reached the current address.
    is_confirmed: bool,
    /// The first such address that the node had to leave, and still had at its last move.
    left: Option<SocketAddr>,
}

impl AddressFacts {
    pub(super) fn is_failing(&self) -> bool {
        self.is_lost || self.check.failed > 0
    }

    fn has_verdict(&self) -> bool {
        self.check.reached + self.check.failed > 0
    }

    /// Whether only earlier versions answer, and none of them has a link.
    pub(super) fn is_unlinked(&self) -> bool {
        !self.has_verdict() && self.check.too_old > 0 && self.members > 0 && self.linked == 0
    }

    /// The other addresses of a better rank, the best first.
    pub(super) fn better(&self) -> Vec<RankedAddress> {
        let mut better = self.others.clone();
        let stable = self.current.filter(|_| self.rank.is_stable());
        let is_beside = |it: &RankedAddress| {
            stable.is_some_and(|own| are_neighbours(own.ip(), it.address.ip()))
        };
        better.retain(|it| it.rank < self.rank && !is_beside(it));
        better.sort_by_key(|it| it.rank);
        better
    }

    fn test_of(&self, address: SocketAddr) -> Option<AddressTest> {
        self.tests.iter().find(|(tested, _)| *tested == address).map(|(_, test)| *test)
    }
}

impl AddressChooser {
    /// What a node without seeds counts as listed.
    pub(super) fn left(&self) -> Option<SocketAddr> {
        self.left
    }

    /// `now` is the beginning of the round.
    pub(super) fn next_step(&self, now: Time, facts: &AddressFacts) -> AddressStep {
        let is_doubted = facts.is_lost || facts.is_unlinked();
        let has_had_grace = self.doubted_since.is_some_and(|it| now.since(it) >= GRACE_TIME);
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

    /// Takes the last step of a round, which is no test.
    pub(super) fn end_round(&mut self, now: Time, facts: &AddressFacts, step: AddressStep) {
        let is_doubted = facts.is_lost || facts.is_unlinked();
        self.doubted_since = is_doubted.then(|| self.doubted_since.unwrap_or(now));
        self.failing_rounds = if facts.is_failing() { self.failing_rounds + 1 } else { 0 };
        self.is_confirmed |= facts.has_verdict() && !facts.is_failing();
        if !facts.tests.is_empty() {
            self.tested_at = Some(now);
        }
        if now.since(self.moved_at) >= RETURNS_COUNT_FOR {
            self.returns = 0;
        }
        match step {
            AddressStep::Test(_) | AddressStep::Recheck => unreachable!("a test ends no round"),
            AddressStep::Leave(_) | AddressStep::Return(_) => {
                let is_return = matches!(step, AddressStep::Return(_));
                let returns = self.returns.saturating_add(is_return.into());
                let is_own = |left: &SocketAddr| {
                    facts.current == Some(*left)
                        || facts.others.iter().any(|it| it.address == *left)
                };
                let given_up = facts.current.filter(|_| self.is_confirmed && !is_return);
                let left = self.left.filter(is_own).or(given_up);
                *self = Self { moved_at: now, returns, left, ..Self::default() };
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
        better.sort_by_key(|it| (it.rank, self.awaited_since(it.address).is_none()));
        let wait = RETURN_WAIT_MIN.saturating_mul(2_u32.saturating_pow(self.returns));
        for RankedAddress { address, .. } in better.into_iter().take(CANDIDATES_MAX) {
            let Some(test) = facts.test_of(address) else { return AddressStep::Test(address) };
            if test.members_reached < facts.members {
                continue;
            }
            let waited = self.awaited_since(address).map(|since| now.since(since));
            if waited.is_some_and(|it| it >= wait.min(RETURN_WAIT_MAX)) {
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
    candidates.sort_by_key(|it| (it.rank, !facts.sources.contains(&it.address)));
    let peers = facts.check.reached + facts.check.failed;
    for RankedAddress { address, .. } in candidates.into_iter().take(CANDIDATES_MAX) {
        match facts.test_of(address) {
            None => return AddressStep::Test(address),
            Some(test) if test.reached >= peers => break,
            Some(_) => {}
        }
    }
    // They were tested in the order of their ranks.
    let best = facts.tests.iter().min_by_key(|(_, test)| Reverse(test.reached));
    let Some(&(address, test)) = best else { return AddressStep::Keep };
    let beats = |own: AddressTest| test.reached > if facts.is_lost { 0 } else { own.reached };
    match facts.recheck {
        None if beats(facts.check) => AddressStep::Recheck,
        Some(own) if beats(own) && (facts.is_lost || own.failed > 0) => AddressStep::Leave(address),
        Some(_) | None => AddressStep::Keep,
    }
}

/// Another address to try: one from which peers were reached, or else the first one, or any.
fn guess(facts: &AddressFacts) -> Option<SocketAddr> {
    if facts.check.too_old == 0 {
        return None;
    }
    let others = facts.others.iter().map(|it| it.address);
    others.min_by_key(|it| (!facts.sources.contains(it), Some(*it) != facts.first))
}

/// The address for a node that has no peer to ask, if it should change.
fn choose_alone(facts: &AddressFacts) -> Option<SocketAddr> {
    let has_strayed = !facts.has_seeds && facts.first.is_some() && facts.first != facts.current;
    if !facts.is_lost && !has_strayed {
        return facts.better().first().map(|it| it.address);
    }
    let own = facts.current.filter(|_| !facts.is_lost);
    let own = own.map(|address| RankedAddress { address, rank: facts.rank });
    // A new lease is in the same network, so it shares the longest prefix.
    let distance = |it: &RankedAddress| {
        facts.first.map(|first| Reverse(shared_bits(first.ip(), it.address.ip())))
    };
    let best = own.iter().chain(&facts.others).min_by_key(|it| (it.rank, distance(it)))?;
    Some(best.address).filter(|it| Some(*it) != facts.current)
}
