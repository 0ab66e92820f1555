//! The only module that prints. Stdout carries only data; messages go to stderr, one line each.
//! Output to a terminal is escaped with [`visible`], because keys and values are untrusted. Pipes
//! and files get the bytes unchanged.

pub(crate) mod answer;
pub(crate) mod escape;
pub(crate) mod manual;
pub(crate) mod quoting;
pub(crate) mod table;

use std::borrow::Cow;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::ErrorCode;
use serde::{Deserialize, Serialize};

use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::{GlobalFlags, OutputFormat};
use crate::output::answer::{PrintableAnswer, TextOutput};
use crate::output::escape::{escape, visible};
use crate::output::manual::markdown::MarkdownBlock;
use crate::output::manual::render::TerminalLayout;
use crate::output::table::Table;

/// The size of the buffer for stdout.
const WRITE_BYTES: usize = 64 * 1024;

/// A command's stdout and stderr.
#[derive(Debug)]
pub(crate) struct CliOutputStreams {
    format: OutputFormat,
    is_quiet: bool,
    is_verbose: bool,
    is_terminal: bool,
    escapes_controls: bool,
    stdout: BufWriter<Stdout>,
}

/// The settings for messages on stderr, which can be passed to another thread or process.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct StderrMessageStyle {
    format: OutputFormat,
    is_quiet: bool,
}

impl CliOutputStreams {
    /// Creates the output streams for a helper process or thread. `style` passes on the `--output`
    /// and `--quiet` settings of the command that started it.
    pub(crate) fn with_style(style: StderrMessageStyle) -> Self {
        let StderrMessageStyle { format, is_quiet } = style;
        Self::new(&GlobalFlags { output: format, quiet: is_quiet, ..GlobalFlags::default() })
    }

    pub(crate) fn style(&self) -> StderrMessageStyle {
        StderrMessageStyle { format: self.format, is_quiet: self.is_quiet }
    }

    pub(crate) fn new(globals: &GlobalFlags) -> Self {
        Self {
            format: globals.output,
            is_quiet: globals.quiet,
            is_verbose: globals.verbose,
            is_terminal: io::stdout().is_terminal(),
            escapes_controls: false,
            stdout: BufWriter::with_capacity(WRITE_BYTES, io::stdout()),
        }
    }

    /// From now on, escapes control characters in tabular output even if stdout is a pipe. Binary
    /// keys need this: they may contain NUL bytes, which a shell would drop.
    pub(crate) fn escape_controls(&mut self) {
        self.escapes_controls = true;
    }

    pub(crate) fn format(&self) -> OutputFormat {
        self.format
    }

    pub(crate) fn is_json(&self) -> bool {
        self.format == OutputFormat::Json
    }

    pub(crate) fn is_verbose(&self) -> bool {
        self.is_verbose
    }

    /// Whether progress should be shown: stderr is a terminal that supports escape sequences, and
    /// `--quiet` is not set.
    pub(crate) fn has_spectator(&self) -> bool {
        !self.is_quiet && !is_dumb() && io::stderr().is_terminal()
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Whether the output format is text, and stdout is a terminal.
    pub(crate) fn is_for_people(&self) -> bool {
        self.format == OutputFormat::Text && self.is_terminal
    }

    /// Writes bytes to stdout: unchanged, except that control characters are escaped on a terminal.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        if self.is_terminal {
            return self.styled(&visible(bytes));
        }
        self.stdout.write_all(bytes).map_err(|error| unwritable(&error))
    }

    /// Writes text with our own escape sequences to stdout. Untrusted parts must have passed
    /// through [`visible`] already.
    pub(crate) fn styled(&mut self, text: &str) -> Result<(), CliError> {
        self.stdout.write_all(text.as_bytes()).map_err(|error| unwritable(&error))
    }

    /// Like [`Self::bytes`], followed by a newline.
    pub(crate) fn line(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.bytes(bytes)?;
        self.bytes(b"\n")
    }

    /// Writes `object` to stdout as one line of JSON.
    pub(crate) fn json(&mut self, object: &impl Serialize) -> Result<(), CliError> {
        let line = serde_json::to_vec(object).expect("strings and numbers serialize");
        self.line(&line)
    }

    /// Writes one line of tab-separated cells. They are escaped, except with `--output raw`.
    pub(crate) fn cells(&mut self, cells: &[impl AsRef<[u8]>]) -> Result<(), CliError> {
        let mut line = Vec::new();
        for (at, cell) in cells.iter().map(AsRef::as_ref).enumerate() {
            if at > 0 {
                line.push(b'\t');
            }
            match self.format {
                OutputFormat::Raw => line.extend_from_slice(cell),
                OutputFormat::Text | OutputFormat::Json => escape(cell, &mut line),
            }
        }
        if self.escapes_controls && self.format != OutputFormat::Raw {
            return self.line(visible(&line).as_bytes());
        }
        self.line(&line)
    }

    /// Prints a command's result in the chosen format, and returns its exit code.
    pub(crate) fn answer(&mut self, answer: &dyn PrintableAnswer) -> Result<CliExitCode, CliError> {
        if let Some(warning) = answer.warning() {
            self.note(warning);
        }
        if self.format == OutputFormat::Json {
            let mut lines = Vec::new();
            answer.json(&mut lines);
            return self.bytes(&lines).map(|()| answer.exit());
        }
        if let Some(note) = answer.note(self.is_verbose) {
            self.note(&note);
        }
        match answer.text()? {
            TextOutput::Extra(_) if !self.is_verbose => {}
            TextOutput::Plain(text) if text.ends_with('\n') => self.bytes(text.as_bytes())?,
            TextOutput::Prose(text) if self.is_for_people() => {
                let options =
                    textwrap::Options::new(terminal().width).subsequent_indent("        ");
                let text = visible(text.as_bytes());
                let lines = text.lines().flat_map(|line| textwrap::wrap(line, &options));
                for line in lines {
                    self.line(line.as_bytes())?;
                }
            }
            TextOutput::Plain(text) | TextOutput::Prose(text) | TextOutput::Extra(text) => {
                self.line(text.as_bytes())?;
            }
            TextOutput::Previous(_, None) => {}
            TextOutput::Value(value)
            | TextOutput::Previous(_, Some(value))
            | TextOutput::Set(_, value)
                if self.format == OutputFormat::Raw =>
            {
                self.bytes(&value)?;
            }
            TextOutput::Value(value) | TextOutput::Previous(_, Some(value)) => self.line(&value)?,
            TextOutput::Set(elements, _) => {
                for element in &elements {
                    self.cells(&[element])?;
                }
            }
            TextOutput::Cells(lines) if self.is_for_people() => {
                let rows: Vec<_> = lines
                    .iter()
                    .map(|cells| cells.iter().map(escaped_for_terminal).collect())
                    .collect();
                self.bytes(table::aligned(&rows).as_bytes())?;
            }
            TextOutput::Cells(lines) => {
                for cells in &lines {
                    self.cells(cells)?;
                }
            }
            TextOutput::Table(header, rows) => self.table(header, &rows)?,
        }
        Ok(answer.exit())
    }

    /// Prints a table: aligned on a terminal, otherwise as tab-separated lines below a header line.
    fn table(&mut self, header: &[&str], rows: &[Vec<String>]) -> Result<(), CliError> {
        if self.is_for_people() {
            let width = terminal_size::terminal_size().map(|(width, _)| width.0);
            let rows: Vec<_> =
                rows.iter().map(|row| row.iter().map(escaped_for_terminal).collect()).collect();
            let layout = Table { header, rows: &rows }.layout(width, self.is_verbose);
            self.bytes(layout.text.as_bytes())?;
            if layout.omits_content {
                self.flush()?;
                self.note("some columns don't fit; -v shows all");
            }
            return Ok(());
        }
        self.cells(header)?;
        rows.iter().try_for_each(|row| self.cells(row))
    }

    /// Flushes the buffer of stdout.
    pub(crate) fn flush(&mut self) -> Result<(), CliError> {
        self.stdout.flush().map_err(|error| unwritable(&error))
    }

    /// Prints a message on stderr, unless `--quiet` is set. It does not affect the exit code.
    pub(crate) fn note(&self, message: &str) {
        if !self.is_quiet {
            print_message(message);
        }
    }

    /// Prints the error of a failed command, and returns its exit code.
    pub(crate) fn fail(&mut self, error: &CliError) -> CliExitCode {
        // Flush the output from before the failure. If that fails too, report only the first error.
        let _ = self.flush();
        print_error(&error.with_warning(), self.is_json(), self.is_quiet);
        error.exit()
    }
}

/// Escapes a cell for a terminal. Do this before the layout, because escapes widen the text.
fn escaped_for_terminal(cell: impl AsRef<[u8]>) -> String {
    let mut escaped = Vec::new();
    escape(cell.as_ref(), &mut escaped);
    visible(&escaped).into_owned()
}

/// Returns the layout for help and wrapped text: the terminal's width, and whether to use bold.
pub(crate) fn terminal() -> TerminalLayout {
    let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty()) || is_dumb();
    let width = terminal_size::terminal_size().map(|(width, _)| width.0.into());
    let width = width.or_else(|| std::env::var("COLUMNS").ok()?.parse().ok()).unwrap_or(80);
    TerminalLayout { width, is_styled: !is_plain && io::stdout().is_terminal() }
}

/// Whether the terminal supports no escape sequences, because `TERM` is unset or `dumb`.
pub(crate) fn is_dumb() -> bool {
    std::env::var_os("TERM").is_none_or(|term| term == "dumb")
}

pub(crate) fn print_help_on_stderr(help: &[MarkdownBlock]) {
    let mut terminal = terminal();
    terminal.is_styled &= io::stderr().is_terminal();
    write_styled_line(terminal.blocks(help).trim_end());
}

/// Prints an error on stderr.
pub(crate) fn print_error(error: &CliError, is_json: bool, is_quiet: bool) {
    let is_expected =
        error.code == CliErrorCode::Own(LocalErrorCode::ClosedPipe) && !error.may_be_applied();
    if is_quiet || is_expected {
        return;
    }
    if is_json {
        let object = serde_json::to_string(error).expect("strings and numbers serialize");
        write_line(&object);
        return;
    }
    let acks = error.acks.as_deref().map(acknowledged);
    // The hint of a refusal may have several commands, each of which gets its own line.
    let is_refusal = error.code == CliErrorCode::Node(ErrorCode::Denied);
    let mut hint = error.hint.iter().flat_map(|hint| hint.split(|c| is_refusal && c == '\n'));
    let parts = [Some(error.message.clone()), acks, hint.next().map(String::from)];
    print_message(&parts.into_iter().flatten().collect::<Vec<_>>().join("; "));
    for command in hint {
        write_line(command);
    }
}

/// Lists the nodes that acknowledged a write which got too few acknowledgements.
fn acknowledged(nodes: &[NodeName]) -> String {
    let nodes: Vec<_> = nodes.iter().map(NodeName::as_str).collect();
    if nodes.is_empty() {
        return "no node has acknowledged it".to_owned();
    }
    format!("acknowledged by {}", nodes.join(", "))
}

fn print_message(message: &str) {
    let message = for_stderr(message);
    // Replace control characters, so that a key or a path can't break the message into lines.
    let line: String = message.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    write_line(&format!("distdbctl: {line}"));
}

fn for_stderr(text: &str) -> Cow<'_, str> {
    if io::stderr().is_terminal() { visible(text.as_bytes()) } else { text.into() }
}

fn write_line(line: &str) {
    write_styled_line(&for_stderr(line));
}

fn write_styled_line(line: &str) {
    distdb_service::stderr::write(format!("{line}\n"));
}

/// From now on, queues messages while stderr is blocked, and drops them if the queue is full.
pub(crate) fn never_block() {
    let report =
        |lines| print_message(&format!("dropped {lines} messages, because stderr was blocked"));
    distdb_service::stderr::never_block(report);
}

fn unwritable(error: &io::Error) -> CliError {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return CliError::new(LocalErrorCode::ClosedPipe, "stdout was closed");
    }
    CliError::new(LocalErrorCode::Output, format!("can't write the output: {error}"))
}
