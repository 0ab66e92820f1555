//! A dedicated connection that sends many reads to one node at once.

use std::collections::BTreeMap;

use common::client::retry::Awaits;
use common::ops::Id;
use common::ops::reply::ReplyLine;
use common::ops::request::{Call, Request};
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::term::client::connection::Connection;
use crate::term::client::{Client, decode};
use crate::term::interrupt;
use crate::term::problem::Problem;

/// The most requests that are sent at once. The node holds their answers in memory.
pub(crate) const BATCH_MAX: usize = 128;

/// A result, with the revision in its header.
pub(crate) type Answer<R> = Result<(R, u64), Problem>;

/// A connection of its own for many reads. It uses no session, and repeats nothing: after an error
/// the caller begins again.
#[derive(Debug)]
pub(crate) struct Bulk {
    pub(crate) client: Client,
}

impl Bulk {
    /// Connects to the node of `client`, and catches Ctrl-C.
    pub(crate) fn open(client: &Client) -> Result<Self, Problem> {
        let mut bulk = Self { client: client.another() };
        let connection = bulk.connection()?;
        connection.accept_long_lines();
        connection.interrupt_by(interrupt::catch);
        Ok(bulk)
    }

    pub(crate) fn connection(&mut self) -> Result<&mut Connection, Problem> {
        self.client.connect(Awaits::Known, self.client.deadline())
    }

    pub(crate) fn ask<R: DeserializeOwned>(&mut self, request: Request) -> Result<R, Problem> {
        self.ask_at(request).map(|(result, _)| result)
    }

    pub(crate) fn ask_at<R: DeserializeOwned>(&mut self, request: Request) -> Answer<R> {
        self.ask_all(vec![request])?.pop().expect("each request has an answer")
    }

    /// The answers, in the order of the requests.
    pub(crate) fn ask_all<R: DeserializeOwned>(
        &mut self,
        requests: Vec<Request>,
    ) -> Result<Vec<Answer<R>>, Problem> {
        let mut answers = Vec::with_capacity(requests.len());
        for batch in requests.chunks(BATCH_MAX) {
            self.send((0..).zip(batch.iter().cloned()))?;
            let mut lines = BTreeMap::new();
            while lines.len() < batch.len() {
                let line = self.receive()?;
                let outline =
                    serde_json::from_slice(&line).map_err(|it| decode::unreadable(&it))?;
                let ReplyLine::<IgnoredAny> { id, error, .. } = outline;
                // A line without an id refuses the whole connection.
                let refusal = || error.map_or_else(decode::contradictory, Problem::from);
                lines.insert(id.ok_or_else(refusal)?, line);
            }
            answers.extend(lines.into_values().map(|line| {
                let reply = decode::reply(&line)?;
                Ok((reply.result.expect("it is a success"), reply.header.revision.unwrap_or(0)))
            }));
        }
        Ok(answers)
    }

    /// Sends requests with their ids, and does not wait for the answers.
    pub(crate) fn send(
        &mut self,
        requests: impl IntoIterator<Item = (u64, Request)>,
    ) -> Result<(), Problem> {
        let timeout = Some(self.client.timeout());
        let call =
            |(id, request)| Call { id: Some(Id::Unsigned(id)), timeout, ..Call::new(request) };
        let lines: Vec<u8> = requests.into_iter().flat_map(|it| call(it).to_line()).collect();
        self.client.send_line(&lines, false, self.client.deadline())
    }

    /// The next line. The timeout counts for each line anew.
    pub(crate) fn receive(&mut self) -> Result<Vec<u8>, Problem> {
        self.client.receive(self.client.deadline())
    }
}
