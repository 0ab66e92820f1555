//! Follows the leaders of an election, or the holders of a lock.
//!
//! Each request names the last known leader, and the node answers once there is another. So a
//! leader that is replaced between two requests is skipped.

use std::collections::VecDeque;
use std::time::Duration;

use crate::client::{Error, Machine, Output, Patience, Policy, decode};
use crate::key::Key;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::locks::Leader;
use crate::ops::reply::Holder;
use crate::ops::request::{Call, Request};
use crate::time::Time;

/// How long one request waits for a change of leader. A node may be cut off without noticing, so
/// the request is then repeated, at another node if there is one.
const POLL: Duration = Duration::from_secs(5);

/// A local node answers within [`POLL`]. The client waits this much longer before it treats the
/// node as failed.
const GRACE: Duration = Duration::from_secs(2);

/// An event that [`Observe`] reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The first or a new leader, or that nobody leads.
    Changed(Holder),
    /// A node has answered that the leader is still the same.
    Unchanged,
    /// The node has failed for a transient reason; the machine tries again.
    Interrupted(Error),
}

/// A [`Machine`] that reports each change of an election's leader. It waits out any outage.
#[derive(Debug)]
pub struct Observe {
    /// The next request. It waits for a leader other than `token`, except after an outage: only an
    /// answer shows that the outage is over, and the leader may never change.
    request: Leader,
    /// The fencing token of the last reported leader, or 0 if nobody leads.
    token: Option<u64>,
    policy: Policy,
    /// When to send the next request. While a request is in flight, this is instead the time at
    /// which its node counts as failed.
    due: Time,
    is_in_flight: bool,
    outputs: VecDeque<Output<Event>>,
}

impl Observe {
    /// Starts observing the election `name`. The first event is `current`, the leader that the
    /// caller has read.
    pub fn new(now: Time, name: Key, current: Holder, policy: Policy) -> Self {
        let request = Leader::new(name);
        let outputs = VecDeque::new();
        let mut observe =
            Self { request, token: None, policy, due: now, is_in_flight: false, outputs };
        observe.on_holder(current);
        observe
    }

    fn on_holder(&mut self, holder: Holder) {
        let token = holder.token.unwrap_or(0);
        let is_same = self.token.replace(token) == Some(token);
        self.request.after = self.token;
        let event = if is_same { Event::Unchanged } else { Event::Changed(holder) };
        self.outputs.push_back(Output::Event(event));
    }
}

impl Machine for Observe {
    type Event = Event;

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        self.due = now;
        self.is_in_flight = false;
        match decode::result(line) {
            Ok(holder) => self.on_holder(holder),
            // The leader has not changed within `POLL`, which is no failure.
            Err(error) if error.code() == Some(ErrorCode::Timeout) => {
                self.outputs.push_back(Output::Disconnect);
            }
            Err(error) => self.on_error(now, error)?,
        }
        Ok(())
    }

    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error> {
        if !self.policy.may_pass(&error, Patience::Lasting) {
            return Err(error);
        }
        self.due = now + self.policy.pause_after(now, &error);
        self.is_in_flight = false;
        self.request.after = None;
        self.outputs.push_back(Output::Disconnect);
        self.outputs.push_back(Output::Event(Event::Interrupted(error)));
        Ok(())
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        if now < self.due {
            return Ok(());
        }
        if self.is_in_flight {
            let silence = Failure::new(ErrorCode::NotReady, "the node does not answer");
            return self.on_error(now, silence.into());
        }
        // Over a network, connecting alone may take the whole timeout.
        self.due = now + POLL + if self.policy.is_relayed { self.policy.timeout } else { GRACE };
        self.is_in_flight = true;
        let call = Call { timeout: Some(POLL), ..Call::new(Request::Leader(self.request.clone())) };
        self.outputs.push_back(Output::Send(Box::new(call), self.policy.timeout));
        Ok(())
    }

    fn output(&mut self) -> Option<Output<Event>> {
        self.outputs.pop_front()
    }

    fn wake_at(&self) -> Option<Time> {
        Some(self.due)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    #[test]
    fn each_leader_is_reported_once_and_named_in_the_next_request() {
        let mut observe = observe();
        assert_eq!(outputs(&mut observe, 0), ["leader None", "after Some(0)"]);
        answer(&mut observe, Ok(holder(Some(4)))).unwrap();
        assert_eq!(outputs(&mut observe, 0), ["leader Some(4)", "after Some(4)"]);
        answer(&mut observe, Ok(holder(Some(4)))).unwrap();
        assert_eq!(outputs(&mut observe, 0), ["unchanged", "after Some(4)"]);
    }

    #[test]
    fn a_silent_node_is_an_outage_but_the_end_of_a_poll_is_not() {
        let mut observe = observe();
        outputs(&mut observe, 0);
        answer(&mut observe, Err("timeout")).unwrap();
        assert_eq!(outputs(&mut observe, 0), ["disconnect", "after Some(0)"]);
        assert!(outputs(&mut observe, 6).is_empty());
        assert_eq!(outputs(&mut observe, 7), ["disconnect", "interrupted"]);
        assert_eq!(outputs(&mut observe, 8), ["after None"]);
        assert!(answer(&mut observe, Err("denied")).is_err());
    }

    #[test]
    fn the_end_of_an_outage_is_reported_although_the_leader_is_the_same() {
        let mut observe = observe();
        outputs(&mut observe, 0);
        answer(&mut observe, Err("shutting_down")).unwrap();
        assert_eq!(outputs(&mut observe, 1), ["disconnect", "interrupted", "after None"]);
        answer(&mut observe, Ok(holder(None))).unwrap();
        assert_eq!(outputs(&mut observe, 1), ["unchanged", "after Some(0)"]);
    }

    fn observe() -> Observe {
        let nobody = serde_json::from_value(holder(None)).unwrap();
        let policy = Policy::new(Duration::from_secs(5), 1);
        Observe::new(Time::default(), Key::try_from("e").unwrap(), nobody, policy)
    }

    fn holder(token: Option<u64>) -> Json {
        json!({ "found": token.is_some(), "token": token, "holders": 0, "waiting": 0 })
    }

    fn answer(observe: &mut Observe, outcome: Result<Json, &str>) -> Result<(), Error> {
        let mut line = json!({ "ok": outcome.is_ok(), "header": { "node": "n" } });
        match outcome {
            Ok(result) => line["result"] = result,
            Err(code) => line["error"] = json!({ "code": code, "message": "m" }),
        }
        observe.on_line(Time::default(), line.to_string().as_bytes())
    }

    /// Describes what the machine does when it is idle at this time.
    fn outputs(observe: &mut Observe, seconds: u64) -> Vec<String> {
        observe.on_idle(Time(Duration::from_secs(seconds))).unwrap();
        let describe = |output| match output {
            Output::Send(call, _) => {
                let Call { request: Request::Leader(leader), .. } = *call else { panic!() };
                format!("after {:?}", leader.after)
            }
            Output::Disconnect => "disconnect".to_owned(),
            Output::Event(Event::Changed(holder)) => format!("leader {:?}", holder.token),
            Output::Event(Event::Unchanged) => "unchanged".to_owned(),
            Output::Event(Event::Interrupted(_)) => "interrupted".to_owned(),
        };
        std::iter::from_fn(|| observe.output()).map(describe).collect()
    }
}
