//! The input of a pipeline.

use common::client::pipeline::Asked;

use crate::term::error::CliError;

/// Where the requests come from.
pub(crate) trait PipelineRequestSource: Send + 'static {
    /// What the caller needs to know of a request when its answer comes.
    type Known: Send + 'static;

    /// Whether `next` would not wait for the input. Before it does, all requests are sent.
    fn is_ready(&self) -> bool;

    /// Reads a little further. A request is sent with this id.
    fn next(&mut self, id: u64) -> PipelineReadOutcome<Self::Known>;
}

/// What a step through the input has brought.
pub(crate) enum PipelineReadOutcome<T> {
    Request(Asked, T),
    /// A comment, or a part of something longer.
    Nothing,
    Refused(InvalidInputLine),
    /// The input can't be read any further.
    Broken(CliError),
    End,
}

/// A line that is not a valid request.
pub(crate) struct InvalidInputLine {
    pub(crate) error: CliError,
    pub(crate) is_json: bool,
    /// Whether the rest of the input is left out.
    pub(crate) is_last: bool,
}
