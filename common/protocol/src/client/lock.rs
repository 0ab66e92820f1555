//! Waits for a lock, and moves to another node if one fails.
//!
//! A claim (a request for a lock) belongs to its lease, not to a connection. Repeating the request
//! under the same lease returns the state of the first claim, and keeps its position in the queue.

use std::collections::VecDeque;
use std::time::Duration;

use crate::access::Right;
use crate::client::{Error, Machine, Output, Patience, Policy, decode};
use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::locks::{Lock, Sharing};
use crate::ops::permission::Permission;
use crate::ops::reply::Claimed;
use crate::ops::request::{Call, Request};
use crate::time::Time;
use crate::value::Value;

/// How long after its deadline a try-lock (`no_wait`) request still waits for the node's answer.
/// The node times the request out at the same deadline, and its error needs time to arrive.
const REFUSAL_GRACE: Duration = Duration::from_secs(1);

/// Returns all permissions for holding the lock, or leading the election, `name`. They include
/// those for its lease.
pub fn needs(name: &Key) -> Vec<Permission> {
    vec![Permission::new([Right::Lock], name.as_str())]
}

/// Describes the lock or election to acquire.
#[derive(Debug, Clone)]
pub struct LockSpec {
    pub name: Key,
    pub sharing: Sharing,
    pub value: Value,
    pub is_election: bool,
}

impl LockSpec {
    /// Returns the request for the lock on `lease`. With `no_wait`, it fails if the lock is taken.
    pub fn claim(&self, lease: LeaseId, no_wait: bool) -> Request {
        let sharing = self.sharing;
        let value = self.value.clone();
        let lock = Lock { sharing, value, no_wait, ..Lock::new(self.name.clone(), lease) };
        if self.is_election { Request::Elect(lock) } else { Request::Lock(lock) }
    }
}

/// A [`Machine`] that waits for a lock. Its only event is the grant of the lock.
#[derive(Debug)]
pub struct Claim {
    request: Request,
    policy: Policy,
    /// When to send or resend the lock request; `None` while the client is waiting for the answer.
    send_at: Option<Time>,
    give_up_at: Option<Time>,
    outputs: VecDeque<Output<Claimed>>,
}

impl Claim {
    /// Creates a claim for `request`, which must be a `lock` or an `elect`. If `give_up_at` is
    /// `None`, the claim waits indefinitely.
    pub fn new(now: Time, request: Request, give_up_at: Option<Time>, policy: Policy) -> Self {
        Self { request, policy, send_at: Some(now), give_up_at, outputs: VecDeque::new() }
    }

    /// Schedules the lock request to be sent again. Call this when the client has switched to
    /// another node to renew the lock's lease. The old node has stopped answering, so it would
    /// never report that the lock was granted.
    pub fn on_moved(&mut self, now: Time) {
        self.send_at.get_or_insert(now);
    }

    /// Returns whether the request must fail, instead of waiting, if somebody else holds the lock.
    fn is_no_wait(&self) -> bool {
        use Request::{Elect, Lock as Locking};
        matches!(
            self.request,
            Locking(Lock { no_wait: true, .. }) | Elect(Lock { no_wait: true, .. })
        )
    }

    /// Returns when the client gives up waiting for the lock, or `None` to wait forever. A try-lock
    /// (`no_wait`) request gets a grace period, so that the node's own timeout error can arrive
    /// first.
    fn deadline(&self) -> Option<Time> {
        self.give_up_at
            .map(|at| at + if self.is_no_wait() { REFUSAL_GRACE } else { Duration::ZERO })
    }

    fn timed_out(&self) -> Error {
        let name = self.request.key().map_or("the lock", |name| name.as_str());
        let (code, message) = if self.send_at.is_none() && !self.is_no_wait() {
            (ErrorCode::Busy, format!("timed out waiting for {name}"))
        } else {
            (ErrorCode::NotReady, format!("timed out before learning whether {name} is free"))
        };
        Failure::new(code, message).into()
    }
}

impl Machine for Claim {
    type Event = Claimed;

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        match decode::result(line) {
            Ok(claimed) => self.outputs.push_back(Output::Event(claimed)),
            Err(error) => self.on_error(now, error)?,
        }
        Ok(())
    }

    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error> {
        let send_at = now + self.policy.pause_after(now, &error);
        let is_late = self.give_up_at.is_some_and(|at| send_at >= at);
        if is_late || !self.policy.may_pass(&error, Patience::Lasting) {
            return Err(error);
        }
        self.send_at = Some(send_at);
        self.outputs.push_back(Output::Disconnect);
        Ok(())
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        if self.send_at.take_if(|at| now >= *at).is_some() {
            // Send the timeout to the node only for a try-lock (`no_wait`). When a timeout passes,
            // the node withdraws the lease's claim on the lock. Suppose the node freezes, and a
            // waiting client gets the lock through another node. On waking, the first node would
            // withdraw that same claim, and so release the lock.
            let timeout = self.give_up_at.filter(|_| self.is_no_wait());
            let timeout = timeout.map(|at| at.since(now).max(Duration::from_millis(1)));
            let call = Call { timeout, ..Call::new(self.request.clone()) };
            self.outputs.push_back(Output::Send(Box::new(call), self.policy.timeout));
        } else if self.deadline().is_some_and(|at| now >= at) {
            return Err(self.timed_out());
        }
        Ok(())
    }

    fn output(&mut self) -> Option<Output<Claimed>> {
        self.outputs.pop_front()
    }

    fn wake_at(&self) -> Option<Time> {
        self.send_at.into_iter().chain(self.deadline()).min()
    }
}
