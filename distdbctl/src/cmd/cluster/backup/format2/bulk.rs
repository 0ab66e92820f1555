//! A dedicated connection that sends many reads to one node at once.

use distdb_protocol::client::retry::Awaits;
use distdb_protocol::ops::request::Request;
use serde::de::DeserializeOwned;

use crate::connect::client::{CliNodeClient, decode};
use crate::connect::interrupt;
use crate::error::CliError;

/// The maximum number of pipelined requests. It is limited because the node buffers their answers.
pub(crate) const BATCH_MAX: usize = 128;

/// The result of a read, and the revision in the header of its reply.
pub(crate) type ReadAtRevision<R> = Result<(R, u64), CliError>;

/// A dedicated connection for the many reads that back up a daemon of version 0.1. It ignores the
/// user's `--session` file. It never retries: after an error, the caller restarts the backup.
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

    /// Sends the requests in pipelined batches, and returns their results in the same order.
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
