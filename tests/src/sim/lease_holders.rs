//! Clients that hold leases and locks with the logic of the client library: `Attempts` gets the
//! lease, `KeepAlive` renews it, `Claim` waits for the lock, and `Validity` says how long both may
//! be relied on. The steps are those of `lease` and `lock` in `distdb-client`.
//!
//! A holder may get its answers late, or be paused or killed, and its clock runs as slowly as the
//! library allows. [`crate::check::raft::leases`] checks that the holder really has the lease and
//! lock that it believes to have: whenever it wakes, and at the last instant before its deadline.

mod link;

use std::time::Duration;

use common::step::{Answer, RequestId};
use distdb_protocol::client::lease::{KeepAlive, Validity};
use distdb_protocol::client::lock::Claim;
use distdb_protocol::client::retry::{Attempts, RequestIds, Step};
use distdb_protocol::client::{Error, Machine, Patience};
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::locks::{LeaseGrant, Lock, NamedLease};
use distdb_protocol::ops::reply::Lease;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::{Time, millis};
use distdb_store::check::Violation;
use link::HolderConnection;

use super::machine::Clock;
use super::raft_clients::{CALLERS, lost, policy};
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
    lease_link: HolderConnection,
    claim_link: HolderConnection,
    phase: HolderPhase,
    /// By the world's clock, as is the next.
    paused_until: Time,
    wake_at: Time,
}

/// Times are by the holder's clock.
#[derive(Debug)]
enum HolderPhase {
    Idle { until: Time },
    Granting(Box<GrantingLease>),
    Keeping(Box<KeepingLease>),
}

#[derive(Debug)]
struct GrantingLease {
    attempts: Attempts,
    first_sent: Time,
    /// When the next attempt is due, or the open one has timed out.
    due: Time,
    is_open: bool,
}

#[derive(Debug)]
struct KeepingLease {
    keep_alive: KeepAlive,
    /// Until the lock is granted.
    claim: Option<Claim>,
    /// The reconnects of `keep_alive` that the claim has followed.
    reconnects: u64,
    token: Option<u64>,
    /// From when the user has the lease or the lock.
    validity: Option<Validity>,
    /// When the user's work is done.
    done_at: Option<Time>,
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
                lease_link: HolderConnection::default(),
                claim_link: HolderConnection::default(),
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
        let remaining = keeping.validity.as_ref()?.remaining(now).ok()?;
        let lock = keeping.token.map(|token| (lock_name(), token));
        let belief = LeaseBelief { lease: keeping.keep_alive.lease(), lock };
        Some((belief, self.clock.when(now + remaining)))
    }

    fn next_wake(&self, now: Time) -> Time {
        let timers = match &self.phase {
            HolderPhase::Idle { until } => [Some(*until), None, None],
            HolderPhase::Granting(granting) => [Some(granting.due), None, None],
            HolderPhase::Keeping(keeping) => [
                keeping.keep_alive.wake_at(),
                keeping.claim.as_ref().and_then(Claim::wake_at),
                keeping.done_at,
            ],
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
            HolderPhase::Granting(granting) => self.grant(granting, now, world),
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

    fn begin(&mut self, now: Time, world: &mut World) -> HolderPhase {
        let ttl_ms = millis(world.dice.between(TTL / 2, TTL * 2));
        let call = Call::new(world.maybe_unlogged(Request::LeaseGrant(LeaseGrant::new(ttl_ms))));
        let policy = policy(self.seed);
        let attempts = Attempts::new(now, call, now + policy.timeout, policy, &mut self.ids);
        let attempts = attempts.with_patience(Patience::Lasting);
        HolderPhase::Granting(Box::new(GrantingLease {
            attempts,
            first_sent: now,
            due: now,
            is_open: false,
        }))
    }

    /// Returns `None` if there is no lease to keep.
    fn grant(
        &mut self,
        mut granting: Box<GrantingLease>,
        now: Time,
        world: &mut World,
    ) -> Option<HolderPhase> {
        let mut sent = Ok(());
        if !granting.is_open && now >= granting.due {
            let (call, due) = granting.attempts.next_call(now, None);
            sent = self.lease_link.send(call.clone(), world);
            granting.due = due;
            granting.is_open = true;
        }
        let step = match sent.and_then(|()| self.lease_link.receive(world)) {
            Ok(Some(line)) => granting.attempts.on_line::<Lease>(now, &line, &mut self.ids),
            Ok(None) if now < granting.due => return Some(HolderPhase::Granting(granting)),
            Ok(None) => granting.attempts.on_error(now, lost(Applied::Unknown), &mut self.ids),
            Err(error) => granting.attempts.on_error(now, error, &mut self.ids),
        };
        match step {
            Step::Done(reply) => {
                // Other clients revoke the leases with small ids; no deadline can foresee that.
                let granted = reply.result.filter(|granted| granted.lease.0 > LEASES as u64)?;
                let keep_alive = KeepAlive::new(granting.first_sent, &granted, policy(self.seed));
                let claim = world.dice.chance(0.7).then(|| self.claim(&granted, now, world));
                let keeping = KeepingLease {
                    keep_alive,
                    claim,
                    reconnects: 0,
                    token: None,
                    validity: None,
                    done_at: None,
                };
                return self.keep(Box::new(keeping), now, world);
            }
            Step::Continue => granting.due = now,
            Step::Retry(pause) => {
                self.lease_link.close(world);
                granting.due = now + pause;
            }
            Step::Failed(_) => return None,
        }
        granting.is_open = false;
        Some(HolderPhase::Granting(granting))
    }

    fn claim(&mut self, granted: &Lease, now: Time, world: &mut World) -> Claim {
        self.claim_link.follow(&self.lease_link, world);
        let no_wait = world.dice.chance(0.2);
        let give_up_at = (no_wait || world.dice.chance(0.3)).then(|| now + world.dice.about(TTL));
        let request = Request::Lock(Lock { no_wait, ..Lock::new(lock_name(), granted.lease) });
        Claim::new(now, request, give_up_at, policy(self.seed))
    }

    /// Returns `None` if the holder has lost its lease, or no longer wants it.
    fn keep(
        &mut self,
        mut keeping: Box<KeepingLease>,
        now: Time,
        world: &mut World,
    ) -> Option<HolderPhase> {
        let deadline = self.renew(&mut keeping, now, world);
        let lasts = match &mut keeping.validity {
            Some(validity) => validity.update(now, deadline),
            None => deadline.and_then(|_| self.acquire(&mut keeping, now, world)).is_ok(),
        };
        world.statistics.leases_lost += u64::from(!lasts && keeping.validity.is_some());
        if lasts && keeping.done_at.is_none_or(|at| now < at) {
            return Some(HolderPhase::Keeping(keeping));
        }
        // Unless the process is killed, it revokes the lease. If that fails, the lease expires.
        self.stop(world);
        if world.dice.chance(0.7) {
            let revoke = Request::LeaseRevoke(NamedLease::new(keeping.keep_alive.lease()));
            let _ = HolderConnection::default().send(Call::new(revoke), world);
        }
        None
    }

    fn renew(
        &mut self,
        keeping: &mut KeepingLease,
        now: Time,
        world: &mut World,
    ) -> Result<Time, Error> {
        while self.lease_link.turn(&mut keeping.keep_alive, now, world)?.is_some() {}
        Ok(keeping.keep_alive.deadline())
    }

    /// Waits for the lock, if one is wanted, and then until enough of the lease is left.
    fn acquire(
        &mut self,
        keeping: &mut KeepingLease,
        now: Time,
        world: &mut World,
    ) -> Result<(), Error> {
        if let Some(claim) = &mut keeping.claim {
            if keeping.reconnects != keeping.keep_alive.reconnects() {
                keeping.reconnects = keeping.keep_alive.reconnects();
                self.claim_link.follow(&self.lease_link, world);
                claim.on_moved(now);
            }
            let Some(claimed) = self.claim_link.turn(claim, now, world)? else { return Ok(()) };
            keeping.claim = None;
            keeping.token = Some(claimed.token);
        }
        if keeping.keep_alive.is_fresh(now) {
            keeping.validity = Some(Validity::of(&keeping.keep_alive));
            keeping.done_at = Some(now + world.dice.about(TTL * 2));
            world.statistics.locks_held += u64::from(keeping.token.is_some());
        }
        Ok(())
    }
}

fn lock_name() -> Key {
    Key::try_from(LOCK).expect("a short text")
}
