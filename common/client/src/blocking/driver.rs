//! Sends the requests of `once` and of queues for the blocking client.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::Driver;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::blocking::{Client, UnixSocketNodeLink};
use crate::raw::{Deadline, WriteFences};
use crate::shared_methods::{SharedSession, result};

/// A driver with a connection of its own, so that a guard need not borrow its client.
#[derive(Debug)]
pub(super) struct BlockingDriver {
    pub(super) link: UnixSocketNodeLink,
    session: SharedSession,
    fences: WriteFences,
}

impl BlockingDriver {
    pub(super) fn of(client: &Client) -> Self {
        Self {
            link: client.another(),
            session: client.session.clone(),
            fences: client.fences.clone(),
        }
    }

    pub(super) fn another(&self) -> Self {
        Self {
            link: self.link.another(),
            session: self.session.clone(),
            fences: self.fences.clone(),
        }
    }
}

impl Driver for BlockingDriver {
    async fn send(&mut self, mut call: Call) -> Result<Vec<u8>, Error> {
        let is_of_session = call.request.is_write() && self.session.prepare(&mut call);
        let outcome = self.link.run_fenced::<IgnoredAny>(call, &self.fences, self.link.deadline());
        if is_of_session {
            self.session.record(&outcome);
        }
        outcome.map(|(_, line)| line)
    }

    async fn status(&mut self) -> Result<Status, Error> {
        let attempts = self.link.lasting_attempts(Call::new(Request::Status), self.link.deadline());
        Ok(result(self.link.run(attempts)?.0))
    }

    async fn conclude<R: DeserializeOwned>(
        &mut self,
        request: Request,
        ttl: Duration,
    ) -> Result<R, Error> {
        let deadline = self.link.deadline().max(Deadline::after(ttl));
        Ok(result(self.link.run(self.link.lasting_attempts(Call::new(request), deadline))?.0))
    }
}
