//! Reports that an entry may have changed, so that its owner can store it again at once. Without
//! this watch, a deleted entry would be noticed only at the next renewal.

use std::time::Duration;

use crate::client::watch::{Event, PROGRESS, Watches};
use crate::client::{Error, Machine, Output, Policy};
use crate::key::Key;
use crate::ops::admin::Watch;
use crate::ops::keys::Selection;
use crate::ops::request::Request;
use crate::time::Time;

/// The pause before a watch starts anew that the node has refused or can't resume.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// A [`Machine`] that has an event whenever a key may have changed. It never fails.
#[derive(Debug)]
pub struct KeyWatch {
    watches: Watches,
}

impl KeyWatch {
    /// Starts watching `key`.
    pub fn new(now: Time, key: Key, policy: Policy) -> Self {
        // Progress notifications serve only to leave a hung node. With no other node to go to, they
        // are turned off, and an idle watch causes no traffic.
        let progress = policy.has_others.then_some(PROGRESS);
        let request = Request::Watch(Watch { progress, ..Watch::new(Selection::Key(key)) });
        Self { watches: Watches::new(now, vec![request], policy) }
    }

    /// Starts the watch anew if it has failed. It needs no history, since each start is reported.
    fn recover(&mut self, now: Time, outcome: Result<(), Error>) -> Result<(), Error> {
        if outcome.is_err() {
            self.watches.start_over(now + RESTART_PAUSE);
        }
        Ok(())
    }
}

impl Machine for KeyWatch {
    type Event = ();

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        let outcome = self.watches.on_line(now, line);
        self.recover(now, outcome)
    }

    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error> {
        let outcome = self.watches.on_error(now, error);
        self.recover(now, outcome)
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        let outcome = self.watches.on_idle(now);
        self.recover(now, outcome)
    }

    fn output(&mut self) -> Option<Output<()>> {
        loop {
            match self.watches.output()? {
                Output::Send(call, within) => return Some(Output::Send(call, within)),
                Output::Disconnect => return Some(Output::Disconnect),
                Output::Event(Event::Begun(..) | Event::Changes(..)) => {
                    return Some(Output::Event(()));
                }
                Output::Event(_) => {}
            }
        }
    }

    fn wake_at(&self) -> Option<Time> {
        self.watches.wake_at()
    }
}
