//! Clients that hold leases and locks with the logic of the client library: `Acquire` gets the
//! lease and the lock, `KeepAlive` renews the lease, and `Validity` says how long both may be relied
//! on.
//!
//! A holder may get its answers late, or be paused or killed, and its clock runs as slowly as the
//! library allows. [`crate::check::raft::leases`] checks that the holder really has the lease and
//! lock that it believes to have: whenever it wakes, and at the last instant before its deadline.

use std::time::Duration;

use common::step::{Answer, RequestId};
use distdb_protocol::client::acquire::{self, Acquire, Event};
use distdb_protocol::client::lease::{KeepAlive, Validity};
use distdb_protocol::client::lock::LockSpec;
use distdb_protocol::client::retry::{Attempts, RequestIds};
use distdb_protocol::client::{Error, Machine, Patience};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::locks::{NamedLease, Sharing};
use distdb_protocol::ops::reply::Lease;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use distdb_store::check::Violation;

use super::client_connection::{ClientConnection, RetriedCall};
use super::machine::Clock;
use super::raft_clients::{CALLERS, policy};
use super::txn_and_lease_requests::LEASES;
use super::world::{ScheduledEvent, World};
use crate::check::raft::leases::LeaseBelief;

const HOLDERS: usize = 3;

/// The lock that they compete for. No other client releases it.
const LOCK: &str = "h/0";

/// The TTLs are between half and twice this. Much longer ones would not end within a run.
const TTL: Duration = Duration::from_millis(600);

/// How often an answer to each holder is late by a good part of a TTL.
const LATE_ANSWERS: [f64; HOLDERS] = [0.9, 0.2, 0.0];

/// How often a holder is paused after a step, often until its lease is over.
const PAUSES: f64 = 0.02;

/// How often a holder is paused after a step that has given it a new deadline: only a pause tests
/// that.
const PAUSES_AT_A_DEADLINE: f64 = 0.3;

/// All of them.
#[derive(Debug, Default)]
pub(super) struct LeaseHolders {
    /// `None` while it acts, and after the faults have ended.
    all: [Option<LeaseHolder>; HOLDERS],
}

#[derive(Debug)]
struct LeaseHolder {
    seed: u64,
    clock: Clock,
    ids: RequestIds,
    lease_link: ClientConnection,
    claim_link: ClientConnection,
    phase: HolderPhase,
    /// By the world's clock, as is the next.
    paused_until: Time,
    wake_at: Time,
}

/// Times are by the holder's clock.
#[derive(Debug)]
enum HolderPhase {
    Idle { until: Time },
    Acquiring(Box<Acquiring>),
    Keeping(Box<KeepingLease>),
}

#[derive(Debug)]
struct Acquiring {
    acquire: Acquire,
    granting: Option<RetriedCall>,
}

#[derive(Debug)]
struct KeepingLease {
    keep_alive: KeepAlive,
    token: Option<u64>,
    validity: Validity,
    /// When the user's work is done.
    done_at: Time,
}

impl World {
    pub(super) fn plan_holders(&mut self) {
        if self.recorder.is_tracing() {
            return; // The specification has no leases, and their entries would only slow TLC.
        }
        // A leader's clock may be a tenth faster than a holder's.
        let fastest = self.profile.clock_rates.iter().copied().max().unwrap_or(1_000);
        let clock = Clock { offset: Duration::ZERO, permille: (fastest * 10).div_ceil(11) };
        for index in 0..HOLDERS {
            let seed = (CALLERS + 1 + index) as u64;
            self.holders.all[index] = Some(LeaseHolder {
                seed,
                clock,
                ids: RequestIds::new(seed.into()),
                lease_link: ClientConnection::default(),
                claim_link: ClientConnection::default(),
                phase: HolderPhase::Idle { until: Time(self.dice.about(TTL / 2)) },
                paused_until: self.now,
                wake_at: self.now,
            });
            self.event_queue.put(self.now, ScheduledEvent::Hold(index));
        }
    }

    pub(super) fn wake_holder(&mut self, index: usize) -> Result<(), Violation> {
        let is_due = |holder: &mut LeaseHolder| holder.wake_at == self.now;
        let Some(mut holder) = self.holders.all[index].take_if(is_due) else { return Ok(()) };
        self.judge_holder(&holder)?;
        if !self.is_chaos {
            holder.stop(self);
            return Ok(());
        }
        if self.now >= holder.paused_until {
            let before = holder.belief(self.now).map(|(_, end)| end);
            holder.act(self);
            self.judge_holder(&holder)?;
            let is_new = holder.belief(self.now).map(|(_, end)| end) > before;
            if self.dice.chance(if is_new { PAUSES_AT_A_DEADLINE } else { PAUSES }) {
                holder.paused_until = self.now + self.dice.between(Duration::ZERO, TTL * 3);
            }
        }
        holder.wake_at = holder.next_wake(self.now);
        self.event_queue.put(holder.wake_at, ScheduledEvent::Hold(index));
        self.holders.all[index] = Some(holder);
        Ok(())
    }

    fn judge_holder(&self, holder: &LeaseHolder) -> Result<(), Violation> {
        let checks = self.judge.of_raft().expect("only raft mode has leases");
        holder.belief(self.now).map_or(Ok(()), |(belief, _)| checks.judge_belief(&belief))
    }

    /// Returns whether the answer is for a holder.
    pub(super) fn answer_holder(&mut self, id: RequestId, answer: &Answer) -> bool {
        for (index, holder) in self.holders.all.iter_mut().enumerate() {
            let Some(holder) = holder else { continue };
            let links = [&mut holder.lease_link, &mut holder.claim_link];
            let Some(link) = links.into_iter().find(|link| link.awaits(id)) else { continue };
            let longest = if self.dice.chance(LATE_ANSWERS[index]) { TTL / 3 } else { TTL / 100 };
            let at = self.now + self.dice.between(Duration::ZERO, longest);
            link.on_answer(answer, at);
            if at < holder.wake_at {
                holder.wake_at = at;
                self.event_queue.put(at, ScheduledEvent::Hold(index));
            }
            return true;
        }
        false
    }
}

impl LeaseHolder {
    /// What the library would tell its user at the world's time `now`, even during a pause; and
    /// when that ends, by the world's clock.
    fn belief(&self, now: Time) -> Option<(LeaseBelief, Time)> {
        let HolderPhase::Keeping(keeping) = &self.phase else { return None };
        let now = self.clock.read(now);
        let remaining = keeping.validity.remaining(now).ok()?;
        let lock = keeping.token.map(|token| (lock_name(), token));
        let belief = LeaseBelief { lease: keeping.keep_alive.lease(), lock };
        Some((belief, self.clock.when(now + remaining)))
    }

    fn next_wake(&self, now: Time) -> Time {
        let timers = match &self.phase {
            HolderPhase::Idle { until } => [Some(*until), None],
            HolderPhase::Acquiring(acquiring) => match &acquiring.granting {
                Some(granting) => [Some(granting.due()), None],
                None => [Some(acquiring.acquire.wake_at()), None],
            },
            HolderPhase::Keeping(keeping) => [keeping.keep_alive.wake_at(), Some(keeping.done_at)],
        };
        let timers = timers.into_iter().flatten().map(|at| self.clock.when(at));
        let arrivals = [self.lease_link.arrives_at(), self.claim_link.arrives_at()];
        let next = timers.chain(arrivals.into_iter().flatten()).min().expect("a timer runs");
        let next = next.max(self.paused_until).max(now);
        let last_instant = self.belief(now).map(|(_, end)| Time(end.0 - Duration::from_nanos(1)));
        last_instant.filter(|at| *at > now).map_or(next, |at| at.min(next))
    }

    fn act(&mut self, world: &mut World) {
        let now = self.clock.read(world.now);
        let idle = HolderPhase::Idle { until: now + world.dice.about(TTL / 4) };
        let next = match std::mem::replace(&mut self.phase, idle) {
            HolderPhase::Idle { until } if now < until => Some(HolderPhase::Idle { until }),
            HolderPhase::Idle { .. } => Some(self.begin(now, world)),
            HolderPhase::Acquiring(acquiring) => self.acquire(acquiring, now, world),
            HolderPhase::Keeping(keeping) => self.keep(keeping, now, world),
        };
        match next {
            Some(phase) => self.phase = phase,
            None => self.stop(world),
        }
    }

    fn stop(&mut self, world: &mut World) {
        self.lease_link.close(world);
        self.claim_link.close(world);
    }

    fn begin(&self, now: Time, world: &mut World) -> HolderPhase {
        let ttl = world.dice.between(TTL / 2, TTL * 2);
        let acquire = if world.dice.chance(0.7) {
            let no_wait = world.dice.chance(0.2).then_some(Duration::ZERO);
            let wait = no_wait.or_else(|| world.dice.chance(0.3).then(|| world.dice.about(TTL)));
            let name = lock_name();
            let value = Value::default();
            let lock = LockSpec { name, sharing: Sharing::Exclusive, value, is_election: false };
            Acquire::lock(now, lock, ttl, wait, policy(self.seed))
        } else {
            Acquire::lease(now, ttl, policy(self.seed))
        };
        HolderPhase::Acquiring(Box::new(Acquiring { acquire, granting: None }))
    }

    /// Returns `None` if the holder has given up.
    fn acquire(
        &mut self,
        mut acquiring: Box<Acquiring>,
        now: Time,
        world: &mut World,
    ) -> Option<HolderPhase> {
        loop {
            match self.next_event(&mut acquiring, now, world) {
                Ok(None) => return Some(HolderPhase::Acquiring(acquiring)),
                // Other clients revoke the leases with small ids; no deadline can foresee that.
                Ok(Some(Event::Leased(lease))) if lease.0 <= LEASES as u64 => return None,
                Ok(Some(Event::Leased(_))) => {}
                Ok(Some(Event::Lapsed)) => self.claim_link.close(world),
                Ok(Some(Event::Held(token))) => {
                    let keep_alive = acquiring.acquire.into_keep_alive().expect("a lease is held");
                    let validity = Validity::of(&keep_alive);
                    let done_at = now + world.dice.about(TTL * 2);
                    world.statistics.locks_held += u64::from(token.is_some());
                    let keeping = KeepingLease { keep_alive, token, validity, done_at };
                    return Some(HolderPhase::Keeping(Box::new(keeping)));
                }
                Err(_) => {
                    self.revoke(acquiring.acquire.keep_alive()?.lease(), world);
                    return None;
                }
            }
        }
    }

    fn next_event(
        &mut self,
        Acquiring { acquire, granting }: &mut Acquiring,
        now: Time,
        world: &mut World,
    ) -> Result<Option<Event>, Error> {
        loop {
            if let Some(open) = granting {
                let outcome = open.turn::<Lease>(&mut self.lease_link, &mut self.ids, now, world);
                let Some(outcome) = outcome else { return Ok(None) };
                *granting = None;
                acquire.on_grant(now, outcome.map(|(lease, _)| lease))?;
            }
            if let Some(keep_alive) = acquire.machines().0
                && let Err(error) = self.renew(keep_alive, now, world)
            {
                acquire.on_failure(now, error)?;
            }
            match acquire.step(now)? {
                Some(acquire::Step::Grant(call, timeout)) => {
                    self.lease_link.close(world);
                    let call = Call { request: world.maybe_unlogged(call.request), ..*call };
                    let policy = policy(self.seed);
                    let attempts = Attempts::new(now, call, now + timeout, policy, &mut self.ids);
                    let attempts = attempts.with_patience(Patience::Lasting);
                    *granting = Some(RetriedCall::new(attempts, now));
                }
                Some(acquire::Step::Follow) => self.claim_link.follow(&self.lease_link, world),
                Some(acquire::Step::Event(event)) => return Ok(Some(event)),
                None => {
                    let Some(claim) = acquire.machines().1 else { return Ok(None) };
                    match self.claim_link.turn(claim, now, world) {
                        Ok(None) => return Ok(None),
                        Ok(Some(claimed)) => acquire.on_claimed(&claimed),
                        Err(error) => acquire.on_failure(now, error)?,
                    }
                }
            }
        }
    }

    /// Returns `None` if the holder has lost its lease, or no longer wants it.
    fn keep(
        &mut self,
        mut keeping: Box<KeepingLease>,
        now: Time,
        world: &mut World,
    ) -> Option<HolderPhase> {
        let deadline = self.renew(&mut keeping.keep_alive, now, world);
        let lasts = keeping.validity.update(now, deadline);
        world.statistics.leases_lost += u64::from(!lasts);
        if lasts && now < keeping.done_at {
            return Some(HolderPhase::Keeping(keeping));
        }
        self.revoke(keeping.keep_alive.lease(), world);
        None
    }

    fn renew(
        &mut self,
        keep_alive: &mut KeepAlive,
        now: Time,
        world: &mut World,
    ) -> Result<Time, Error> {
        while self.lease_link.turn(keep_alive, now, world)?.is_some() {}
        Ok(keep_alive.deadline())
    }

    /// Revokes `lease`, unless the process is killed. If that fails, the lease expires.
    fn revoke(&mut self, lease: LeaseId, world: &mut World) {
        self.stop(world);
        if world.dice.chance(0.7) {
            let revoke = Request::LeaseRevoke(NamedLease::new(lease));
            let _ = ClientConnection::default().send(Call::new(revoke), world);
        }
    }
}

fn lock_name() -> Key {
    Key::try_from(LOCK).expect("a short text")
}
