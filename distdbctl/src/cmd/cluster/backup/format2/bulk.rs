//! A dedicated connection that sends many reads to one node at once.

use common::client::retry::Awaits;
use common::ops::request::Request;
use serde::de::DeserializeOwned;

use crate::term::client::{CliNodeClient, decode};
use crate::term::error::CliError;
use crate::term::interrupt;

/// The most requests that are sent at once. The node holds their answers in memory.
pub(crate) const BATCH_MAX: usize = 128;

/// A result, with the revision in its header.
pub(crate) type ReadAtRevision<R> = Result<(R, u64), CliError>;

/// A connection of its own for many reads. It uses no session, and repeats nothing: after an error
/// the caller begins again.
#[derive(Debug)]
pub(crate) struct LegacyBackupConnection {
    pub(crate) client: CliNodeClient,
}

impl LegacyBackupConnection {
    /// Connects to the node of `client`, and catches Ctrl-C.
    pub(crate) fn open(client: &CliNodeClient) -> Result<Self, CliError> {
        let mut client = client.another();
        let connection = client.connect(Awaits::Known, client.deadline())?;
        connection.accept_long_lines();
        connection.interrupt_by(interrupt::catch);
        Ok(Self { client })
    }

    pub(crate) fn call<R: DeserializeOwned>(&mut self, request: Request) -> Result<R, CliError> {
        self.call_at(request).map(|(result, _)| result)
    }

    pub(crate) fn call_at<R: DeserializeOwned>(&mut self, request: Request) -> ReadAtRevision<R> {
        self.call_all(vec![request])?.pop().expect("each request has an answer")
    }

    /// The answers, in the order of the requests.
    pub(crate) fn call_all<R: DeserializeOwned>(
        &mut self,
        requests: Vec<Request>,
    ) -> Result<Vec<ReadAtRevision<R>>, CliError> {
        let mut answers = Vec::with_capacity(requests.len());
        for batch in requests.chunks(BATCH_MAX) {
            answers.extend(self.client.call_all(batch)?.into_iter().map(|line| {
                let reply = decode::reply(&line)?;
                Ok((reply.result.expect("it is a success"), reply.header.revision.unwrap_or(0)))
            }));
        }
        Ok(answers)
    }
}
