//! Follows the leaders of an election, for both drivers.

use std::collections::VecDeque;
use std::time::Duration;

use distdb_protocol::client::{Error, Machine, Output, Patience, Policy, decode};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::locks;
use distdb_protocol::ops::reply::Holder;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::Time;

use crate::key_value::{invalid, joined};
use crate::raw::Clock;

/// A node may be cut off without noticing while we wait. So we ask again after this long, at
/// another node if there is one.
const POLL: Duration = Duration::from_secs(5);

/// How late the end of that wait may be reported.
const GRACE: Duration = Duration::from_secs(2);

/// The leader of an election, or the first holder of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// What it has published with `Lock::election`.
    pub value: Vec<u8>,
    /// The leader's fencing token; each later leader has a higher one.
    pub token: u64,
}

impl Leader {
    /// The value, if it is UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.value).ok()
    }
}

/// Polls for the holder after the last known one. Each other one is an event.
#[derive(Debug)]
pub(crate) struct LeaderPoller {
    /// `after` is the token that was reported last; 0 for nobody.
    request: locks::Leader,
    policy: Policy,
    /// When to send the request; while a node has the request, when to give that node up.
    due: Time,
    is_in_flight: bool,
    outputs: VecDeque<Output<Option<Leader>>>,
}

impl LeaderPoller {
    /// The first event is `current`, the answer to `request`.
    pub(crate) fn new(request: locks::Leader, current: Holder, policy: Policy) -> Self {
        let due = Clock::Monotonic.now();
        let mut it = Self { request, policy, due, is_in_flight: false, outputs: VecDeque::new() };
        it.on_holder(current);
        it
    }

    fn on_holder(&mut self, Holder { token, value, value_b64, .. }: Holder) {
        let after = token.unwrap_or(0);
        if self.request.after.replace(after) != Some(after) {
            let value = joined(value, value_b64).unwrap_or_default();
            self.outputs.push_back(Output::Event(token.map(|token| Leader { value, token })));
        }
    }
}

impl Machine for LeaderPoller {
    type Event = Option<Leader>;

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        self.due = now;
        self.is_in_flight = false;
        decode::result(line).map(|it| self.on_holder(it)).or_else(|it| self.on_error(now, it))
    }

    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error> {
        if !self.policy.may_pass(&error, Patience::Lasting) {
            return Err(error);
        }
        self.due = now + self.policy.pause_after(now, &error);
        self.is_in_flight = false;
        self.outputs.push_back(Output::Disconnect);
        Ok(())
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        if now < self.due {
            return Ok(());
        }
        if self.is_in_flight {
            return self.on_error(now, invalid(ErrorCode::Timeout, "the node does not answer"));
        }
        self.due = now + POLL + GRACE;
        self.is_in_flight = true;
        let call = Call { timeout: Some(POLL), ..Call::new(Request::Leader(self.request.clone())) };
        self.outputs.push_back(Output::Send(Box::new(call), self.policy.timeout));
        Ok(())
    }

    fn output(&mut self) -> Option<Output<Self::Event>> {
        self.outputs.pop_front()
    }

    fn wake_at(&self) -> Option<Time> {
        Some(self.due)
    }
}
