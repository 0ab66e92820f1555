//! Commands that consist of one request and one answer. Each is defined once, and behaves the same
//! on its own and in a batch.

use std::sync::Arc;

use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::request::{OnceId, Request};
use serde::de::DeserializeOwned;

use crate::cmd::changed_field::{self, AnswerWithChanged, IfExistsFlag};
use crate::cmd::undo_warning::{self, BulkDeletion};
use crate::connect::client::{CliNodeClient, decode};
use crate::connect::omissions;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::operands::flags::IdempotencyFlag;
use crate::output::CliOutputStreams;
use crate::output::answer::PrintableAnswer;

/// Turns a reply line into printable output.
pub(crate) type ReplyDecoder =
    Box<dyn Fn(&[u8]) -> Result<Box<dyn PrintableAnswer>, CliError> + Send>;

/// Rewords an error, with context that only the command has.
pub(crate) type ErrorExplainer = Arc<dyn Fn(CliError) -> CliError + Send + Sync>;

/// Queries the node before a request is sent, and fails if the request would do harm.
pub(crate) type RequestPrecheck = Box<dyn Fn(&mut CliNodeClient) -> Result<(), CliError> + Send>;

/// A command's request, and how its reply is turned into output.
pub(crate) struct PreparedRequest {
    pub(crate) request: Request,
    pub(crate) once: Option<OnceId>,
    pub(crate) view: ReplyDecoder,
    /// Improves the error of a request that failed.
    pub(crate) explain: ErrorExplainer,
    pub(crate) precheck: Option<RequestPrecheck>,
    pub(crate) if_exists: bool,
}

impl PreparedRequest {
    /// Prepares `request`; `to_output` turns its parsed reply into output.
    pub(crate) fn new<R: DeserializeOwned, A: PrintableAnswer + 'static>(
        request: Request,
        to_output: impl Fn(R) -> A + Send + 'static,
    ) -> Self {
        Self::trying(request, move |reply| Ok(to_output(reply)))
    }

    /// Prepares `request`; `to_output` turns its parsed reply into output, or into an error.
    pub(crate) fn trying<R: DeserializeOwned, A: PrintableAnswer + 'static>(
        request: Request,
        to_output: impl Fn(R) -> Result<A, CliError> + Send + 'static,
    ) -> Self {
        Self::viewing(
            request,
            Box::new(move |line| Ok(Box::new(to_output(decode::result(line)?)?))),
        )
    }

    /// Prepares `request`; `view` turns its unparsed reply line into output, or into an error.
    pub(crate) fn viewing(request: Request, view: ReplyDecoder) -> Self {
        Self {
            request,
            once: None,
            view,
            explain: Arc::new(|error| error),
            precheck: None,
            if_exists: false,
        }
    }

    /// Passes the request's errors through `explain` before they are reported.
    pub(crate) fn explaining(
        self,
        explain: impl Fn(CliError) -> CliError + Send + Sync + 'static,
    ) -> Self {
        let view: ReplyDecoder = self.view;
        let explain: ErrorExplainer = Arc::new(explain);
        let of_view = Arc::clone(&explain);
        Self { view: Box::new(move |line| view(line).map_err(&*of_view)), explain, ..self }
    }

    /// Sends the request only if `check` succeeds. In a batch, that waits for all earlier lines, so
    /// add a check only to the requests that need it.
    pub(crate) fn checking(
        self,
        check: impl Fn(&mut CliNodeClient) -> Result<(), CliError> + Send + 'static,
    ) -> Self {
        let applied = self.request.may_change().then_some(Applied::No);
        let check =
            move |client: &mut _| check(client).map_err(|error| CliError { applied, ..error });
        Self { precheck: Some(Box::new(check)), ..self }
    }

    /// Runs the check that [`Self::checking`] has added, if any.
    pub(crate) fn check(&self, client: &mut CliNodeClient) -> Result<(), CliError> {
        self.precheck.as_ref().map_or(Ok(()), |check| check(client))
    }

    /// Applies `--once`: the request executes at most once under that id, across all clients.
    pub(crate) fn once(self, once: IdempotencyFlag) -> Self {
        Self { once: once.once, ..self }
    }

    /// Applies `--if-exists`: the command then succeeds if its object does not exist.
    pub(crate) fn if_exists(self, IfExistsFlag { if_exists }: IfExistsFlag) -> Self {
        let inner = self.view;
        let request = self.request.clone();
        let view: ReplyDecoder = Box::new(move |line| match inner(line) {
            Err(error) if if_exists => changed_field::excuse(&request, error),
            outcome => outcome,
        });
        Self { view, if_exists, ..self }
    }

    /// Sends the request and prints the answer. Each page is printed before the next is fetched.
    pub(crate) fn run(
        self,
        client: &mut CliNodeClient,
        output: &mut CliOutputStreams,
    ) -> Result<CliExitCode, CliError> {
        self.run_listing(client, output).map(|(exit, _)| exit)
    }

    /// Like [`Self::run`], and returns what the node has left out of a list of keys.
    pub(crate) fn run_listing(
        mut self,
        client: &mut CliNodeClient,
        output: &mut CliOutputStreams,
    ) -> Result<(CliExitCode, Option<Omitted>), CliError> {
        self.check(client)?;
        let mut omitted = None;
        let mut exit = CliExitCode::DONE;
        let judge = output.is_json().then(|| changed_field::judge(client, &self.request)).flatten();
        loop {
            let line = match self.send(client) {
                Err(error) if self.if_exists => {
                    let excuse = changed_field::excuse(&self.request, error)?;
                    return Ok((output.answer(&*excuse)?, None));
                }
                line => line?,
            };
            // The first page speaks for the whole range.
            if omitted.is_none() && self.request.lists() {
                omitted = omissions::reported_in(&line);
            }
            undo_warning::if_beyond_history(client, BulkDeletion::of(&line), output);
            let mut answer = (self.view)(&line)?;
            if let Some(changed) = judge.as_ref().and_then(|judge| judge(&line)) {
                let stands_alone = self.if_exists;
                answer = Box::new(AnswerWithChanged { changed, answer, stands_alone });
            }
            let answered = output.answer(&*answer)?;
            exit = if exit == CliExitCode::DONE { answered } else { exit };
            if !decode::next_page(&mut self.request, &line)? {
                return Ok((exit, omitted));
            }
        }
    }

    /// Sends the request, and returns the unparsed reply line.
    pub(crate) fn send(&self, client: &mut CliNodeClient) -> Result<Vec<u8>, CliError> {
        client.call_raw(&self.request, self.once.as_ref()).map_err(|error| (self.explain)(error))
    }
}
