//! Reads the input of a batch, and groups its lines into commands.
//!
//! A command is parsed only when its end is known. If the end is ambiguous, the batch stops,
//! because the next line may be part of a value rather than a command.

use std::io::{BufRead, Read};

use distdb_input::text;
use distdb_protocol::client::pipeline::Asked;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::sizes::{LINE_BYTES_MAX, VALUE_BYTES_MAX};

use crate::cli::args::CommandParser;
use crate::cli::batch::line::{self, BatchReplyFormat, BatchRequest};
use crate::cli::batch::words::ShellWords;
use crate::cli::command_table::Command;
use crate::cmd::data::get::GetArgs;
use crate::cmd::data::list::ListArgs;
use crate::connect::client::{CliNodeClient, clock_warning};
use crate::connect::pipeline::{
    self, InvalidInputLine, PipelineInput, PipelineReadOutcome, PipelineRequestSource,
};
use crate::error::CliError;
use crate::formats::json_nesting::JsonNesting;

/// The size limit of one command in a batch. A `put` can hold two values (the new one and
/// `--if-value`), and shell quoting can make each five times as long. That needs 10 times the value
/// limit; 16 leaves a margin.
const COMMAND_BYTES_MAX: usize = 16 * VALUE_BYTES_MAX;

/// Reads the commands of a batch from a file or stream, and yields their requests.
pub(super) struct BatchScript {
    input: PipelineInput,
    reader: CommandParser,
    /// Sends the queries of a line's checks. It has a connection of its own, so it may not see the
    /// effects of earlier lines.
    checker: CliNodeClient,
    lines_read: u64,
    /// Whether the last command ended with CRLF.
    is_crlf: bool,
    open: Option<PartialBatchCommand>,
    /// A request whose precheck must see the effects of all earlier lines, and waits for them.
    deferred: Option<BatchRequest>,
}

/// A command of which only the first lines have been read.
struct PartialBatchCommand {
    first_line: u64,
    bytes: usize,
    form: BatchCommandSyntax,
}

enum BatchCommandSyntax {
    Command(ShellWords),
    Request(Vec<u8>, JsonNesting),
}

impl PipelineRequestSource for BatchScript {
    type Known = BatchReplyFormat;

    fn is_ready(&self) -> bool {
        memchr::memchr(b'\n', self.input.buffer()).is_some()
    }

    fn next(&mut self, id: u64) -> PipelineReadOutcome<BatchReplyFormat> {
        if let Some(request) = self.deferred.take() {
            return self.checked(request);
        }
        let bytes_left = COMMAND_BYTES_MAX - self.open.as_ref().map_or(0, |open| open.bytes);
        let mut line = Vec::new();
        match self.input.by_ref().take(bytes_left as u64 + 1).read_until(b'\n', &mut line) {
            Ok(0) => {
                self.open.take().map_or(PipelineReadOutcome::End, |open| open.unterminated_error())
            }
            Ok(bytes) if bytes > bytes_left => {
                let line = self.open.as_ref().map_or(self.lines_read + 1, |open| open.first_line);
                let why =
                    "the command is longer than the limit of 16 MiB; check for an unclosed quote";
                PipelineReadOutcome::Broken(at_line(line, why))
            }
            Ok(_) => self.take(&line, id),
            Err(error) => PipelineReadOutcome::Broken(pipeline::unreadable(&error)),
        }
    }
}

impl BatchScript {
    pub(super) fn new(input: PipelineInput, checker: CliNodeClient) -> Self {
        let reader = CommandParser::new();
        Self { input, reader, checker, lines_read: 0, is_crlf: false, open: None, deferred: None }
    }

    /// Runs the precheck of `request`, if it has one, and yields the request or its refusal.
    fn checked(&mut self, request: BatchRequest) -> PipelineReadOutcome<BatchReplyFormat> {
        let BatchRequest { outgoing, format, precheck } = request;
        match precheck.map_or(Ok(()), |check| check(&mut self.checker)) {
            Ok(()) => PipelineReadOutcome::Request(outgoing, format),
            Err(error) => PipelineReadOutcome::Refused(InvalidInputLine {
                error,
                is_json: false,
                is_last: false,
            }),
        }
    }

    fn take(&mut self, line: &[u8], id: u64) -> PipelineReadOutcome<BatchReplyFormat> {
        self.lines_read += 1;
        let (mut open, line) = match self.open.take() {
            Some(open) => (open, line),
            None => {
                let line = text::unmarked(line).trim_ascii_start();
                (PartialBatchCommand::new(line, self.lines_read), line)
            }
        };
        match open.read(line, self.lines_read) {
            Ok(true) => {}
            Ok(false) => {
                self.open = Some(open);
                return PipelineReadOutcome::Nothing;
            }
            Err(error) => return open.fatal_error(error),
        }
        if line.ends_with(b"\n") {
            self.is_crlf = line.ends_with(b"\r\n");
        }
        self.finish(open, id)
    }

    fn finish(
        &mut self,
        open: PartialBatchCommand,
        id: u64,
    ) -> PipelineReadOutcome<BatchReplyFormat> {
        let is_json = matches!(open.form, BatchCommandSyntax::Request(..));
        let (parsed, is_end_ambiguous) = match open.form {
            BatchCommandSyntax::Request(json, nesting) => {
                // Check whether this JSON request broke off inside its `"value"`. Suppose a
                // multi-line value contains an unescaped quote. The string then seems to end early,
                // and the line ends before the closing brace. The next lines are the rest of the
                // value, and must not run as commands.
                //
                // If the line ends with a quote, the value is taken to be complete.
                let has_value = memchr::memmem::find(&json, b"\"value\"").is_some();
                let is_cut = nesting.is_open() && !json.trim_ascii_end().ends_with(b"\"");
                (line::request(&json, id), has_value && is_cut)
            }
            BatchCommandSyntax::Command(words) => {
                let is_end_ambiguous = words.has_odd_quote();
                let words = words.finish(self.is_crlf);
                if words.is_empty() {
                    return PipelineReadOutcome::Nothing;
                }
                let check = |command: &_| warn_of_clock(&mut self.checker, command);
                (line::command(&mut self.reader, check, words), is_end_ambiguous)
            }
        };
        match parsed {
            // Refuse a request that exceeds the protocol's line limit. Encoding makes a command at
            // most six times as long, so a command below an eighth of the limit needs no exact
            // check.
            Ok(request) if open.bytes > LINE_BYTES_MAX / 8 && is_too_long(&request.outgoing) => {
                let why = "the request is longer than the limit of 4,194,304 bytes";
                let error = at_line(open.first_line, why);
                PipelineReadOutcome::Refused(InvalidInputLine { error, is_json, is_last: false })
            }
            Ok(request) if request.precheck.is_some() => {
                self.deferred = Some(request);
                PipelineReadOutcome::Barrier
            }
            Ok(request) => self.checked(request),
            Err(error) if is_end_ambiguous => {
                let line = open.first_line;
                let message = format!("line {line}: {error}; a quote may need a backslash");
                let error = CliError { message, ..error };
                PipelineReadOutcome::Refused(InvalidInputLine { error, is_json, is_last: true })
            }
            Err(error) => {
                PipelineReadOutcome::Refused(InvalidInputLine { error, is_json, is_last: false })
            }
        }
    }
}

impl PartialBatchCommand {
    fn new(line: &[u8], first_line: u64) -> Self {
        let form = match line {
            [b'{', ..] => BatchCommandSyntax::Request(Vec::new(), JsonNesting::default()),
            _ => BatchCommandSyntax::Command(ShellWords::default()),
        };
        Self { first_line, bytes: 0, form }
    }

    /// Adds a line to the command, and returns whether the command is now complete.
    fn read(&mut self, line: &[u8], number: u64) -> Result<bool, CliError> {
        self.bytes += line.len();
        match &mut self.form {
            BatchCommandSyntax::Command(words) => {
                words.read(line).map_err(|error| at_line(number, &error.to_string()))
            }
            BatchCommandSyntax::Request(json, nesting) => {
                json.extend(line);
                for byte in line {
                    nesting.take(*byte);
                }
                // A JSON request continues after its first line only if that line ends inside a
                // string, or with `{`, `[` or `,`. Otherwise a forgotten closing bracket would make
                // the request swallow the following lines.
                let goes_on = number > self.first_line
                    || nesting.is_in_string()
                    || matches!(line.trim_ascii_end(), [.., b'{' | b'[' | b',']);
                Ok(!(nesting.is_open() && goes_on))
            }
        }
    }

    fn unterminated_error(&self) -> PipelineReadOutcome<BatchReplyFormat> {
        let why = match &self.form {
            BatchCommandSyntax::Request(..) => "the JSON object is never closed".to_owned(),
            BatchCommandSyntax::Command(words) => match words.open_quote() {
                Some(quote) => format!("missing closing quote; add {quote}, or write \\{quote}"),
                None => "the input ends after a backslash; write \\\\ for a literal backslash"
                    .to_owned(),
            },
        };
        self.fatal_error(at_line(self.first_line, &why))
    }

    fn fatal_error(&self, error: CliError) -> PipelineReadOutcome<BatchReplyFormat> {
        let is_json = matches!(self.form, BatchCommandSyntax::Request(..));
        PipelineReadOutcome::Refused(InvalidInputLine { error, is_json, is_last: true })
    }
}

/// Whether the request exceeds the protocol's line limit, which would make the node close the
/// connection. An `Asked::Command` still lacks its id and timeout, so 64 bytes are added for those.
fn is_too_long(outgoing: &Asked) -> bool {
    match outgoing {
        Asked::Command(call) => call.to_line().len() + 64 > LINE_BYTES_MAX,
        Asked::Line { line, .. } => line.len() > LINE_BYTES_MAX,
    }
}

fn at_line(line: u64, why: &str) -> CliError {
    Failure::bad_request(format!("line {line}: {why}")).into()
}

/// Warns of a wrong clock if `command` names a time.
fn warn_of_clock(client: &mut CliNodeClient, command: &Command) {
    if let Command::Get(GetArgs { when, .. }) | Command::List(ListArgs { when, .. }) = command
        && when.at.is_some()
    {
        clock_warning::warn_once(client);
    }
}
