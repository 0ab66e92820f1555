//! Follows the leaders of an election, for both the blocking and the tokio client.

use std::collections::VecDeque;
use std::time::Duration;

use distdb_protocol::client::{Error, Machine, Output, Patience, Policy, decode};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::locks;
use distdb_protocol::ops::reply::Holder;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::Time;

use crate::key_value::{invalid, value_bytes};
use crate::raw::Clock;

/// How long one request waits for a change of leader. A node may be cut off without noticing, so
/// the request is then repeated, at another node if there is one.
const POLL: Duration = Duration::from_secs(5);

/// A node answers a request for the next change of leader within [`POLL`]. The client waits this
/// much longer before it treats the node as failed.
const GRACE: Duration = Duration::from_secs(2);

/// The leader of an election, or the holder of a lock. If several clients share the lock, this is
/// the first of them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The value that the leader has published with [`Lock::election`](crate::Lock::election).
    pub value: Vec<u8>,
    /// The leader's fencing token; each later leader has a higher one.
    pub token: u64,
}

impl Leader {
    /// Returns the value as a string, or `None` if it is not valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.value).ok()
    }
}

/// Long-polls a node for the leader of an election, and emits an event for each change of leader.
#[derive(Debug)]
pub(crate) struct LeaderPoller {
    /// The next long-poll request. Its `after` field has the fencing token of the last reported
    /// leader (0 for none), so the node answers when that changes.
    request: locks::Leader,
    policy: Policy,
    /// When to send the next request. While a request is in flight, this is instead the time at
    /// which its node counts as failed.
    due: Time,
    is_in_flight: bool,
    outputs: VecDeque<Output<Option<Leader>>>,
}

impl LeaderPoller {
    /// Creates a poller whose first event is `current`, the node's answer to `request`.
    pub(crate) fn new(request: locks::Leader, current: Holder, policy: Policy) -> Self {
        let due = Clock::Monotonic.now();
        let mut poller =
            Self { request, policy, due, is_in_flight: false, outputs: VecDeque::new() };
        poller.on_holder(current);
        poller
    }

    fn on_holder(&mut self, Holder { token, value, value_b64, .. }: Holder) {
        let after = token.unwrap_or(0);
        if self.request.after.replace(after) != Some(after) {
            let value = value_bytes(value, value_b64).unwrap_or_default();
            self.outputs.push_back(Output::Event(token.map(|token| Leader { value, token })));
        }
    }
}

impl Machine for LeaderPoller {
    type Event = Option<Leader>;

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        self.due = now;
        self.is_in_flight = false;
        decode::result(line)
            .map(|holder| self.on_holder(holder))
            .or_else(|error| self.on_error(now, error))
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
