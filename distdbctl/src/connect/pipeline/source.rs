//! The interface through which a pipeline reads its requests.

use distdb_protocol::client::pipeline::Asked;

use crate::error::CliError;

/// Produces the requests of a pipeline, such as the lines of a batch or the entries of an import.
pub(crate) trait PipelineRequestSource: Send + 'static {
    /// The caller's data about a request, which is handed back with its reply.
    type Known: Send + 'static;

    /// Whether `next` can return without waiting for input. If not, the pipeline sends its buffered
    /// requests before it calls `next`.
    fn is_ready(&self) -> bool;

    /// Reads the next piece of input, such as a line. `id` is the request id to use if it is a
    /// request.
    fn next(&mut self, id: u64) -> PipelineReadOutcome<Self::Known>;
}

/// The result of reading one piece of a pipeline's input.
pub(crate) enum PipelineReadOutcome<T> {
    Request(Asked, T),
    /// The input gave no request yet: it was a comment, or only part of a command.
    Nothing,
    /// Read on only when all earlier requests have been answered.
    Barrier,
    Refused(InvalidInputLine),
    /// The rest of the pipeline's input can't be read, because of an I/O error or an overlong
    /// command. This ends the pipeline.
    Broken(CliError),
    End,
}

/// A line that is not a valid request.
pub(crate) struct InvalidInputLine {
    pub(crate) error: CliError,
    pub(crate) is_json: bool,
    /// Whether this error ends the pipeline, so that the rest of the input is not read.
    pub(crate) is_last: bool,
}
