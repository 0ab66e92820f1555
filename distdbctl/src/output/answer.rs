//! The result of a command, independent of the output format.

use distdb_protocol::ops::bytes::{self, Base64Bytes, TextBytes};
use distdb_protocol::ops::reply::Item;
use serde::Serialize;

use crate::error::CliError;
use crate::error::exit::CliExitCode;

/// Formats a table cell, with a dash for a missing value.
pub(crate) fn or_dash(cell: Option<impl ToString>) -> String {
    cell.map_or("-".to_owned(), |cell| cell.to_string())
}

/// The result of a command, which can be printed as text or as JSON.
pub(crate) trait PrintableAnswer: JsonSerializable {
    /// Returns the text form, which is used both on terminals and in pipes.
    fn text(&self) -> Result<TextOutput, CliError>;

    /// Appends the JSON form to `lines`, with one object per line.
    fn json(&self, lines: &mut Vec<u8>) {
        self.object(lines);
    }

    /// Returns a note for stderr that accompanies text output.
    fn note(&self, _is_verbose: bool) -> Option<String> {
        None
    }

    /// Returns a warning that is printed with every output format, and also in a batch.
    fn warning(&self) -> Option<&str> {
        None
    }

    fn exit(&self) -> CliExitCode {
        CliExitCode::DONE
    }
}

/// A dyn-compatible stand-in for [`Serialize`].
pub(crate) trait JsonSerializable {
    /// Appends the value to `lines` as one line of JSON.
    fn object(&self, lines: &mut Vec<u8>);
}

impl<T: Serialize> JsonSerializable for T {
    fn object(&self, lines: &mut Vec<u8>) {
        serde_json::to_writer(&mut *lines, self).expect("strings and numbers serialize");
        lines.push(b'\n');
    }
}

/// A command's result in the text format, before it is laid out for a terminal or a pipe. In a
/// `batch`, every variant is flattened to one line, which includes the parts that are normally
/// hidden.
#[derive(Debug, Clone)]
pub(crate) enum TextOutput {
    /// Text that `distdbctl` has composed, printed without wrapping.
    Plain(String),
    /// Sentences, which are wrapped on a terminal.
    Prose(String),
    /// Details that are printed only with `--verbose`, or within a `batch`.
    Extra(String),
    /// A stored value, as raw bytes.
    Value(Vec<u8>),
    /// The result of a write with `--previous`: the write's usual output, and the key's old value
    /// if it had one. A single command prints only the old value; `batch` prints both.
    Previous(String, Option<Vec<u8>>),
    /// The value of a key that holds a set. The first field has its elements, printed one per line.
    /// The second has the whole value, which `--output raw` prints.
    Set(Vec<Vec<u8>>, Vec<u8>),
    /// Lines of cells without a header. Characters that would end a cell or a line are escaped.
    Cells(Vec<Vec<Vec<u8>>>),
    /// A table: the names of its columns, and its rows.
    Table(&'static [&'static str], Vec<Vec<String>>),
}

impl TextOutput {
    pub(crate) const NOTHING: Self = Self::Cells(Vec::new());

    pub(crate) fn plain(text: impl ToString) -> Self {
        Self::Plain(text.to_string())
    }

    pub(crate) fn into_cells(self) -> Vec<Vec<u8>> {
        match self {
            Self::Plain(text) | Self::Prose(text) | Self::Extra(text) => vec![text.into_bytes()],
            Self::Value(value) => vec![value],
            Self::Previous(text, value) => [text.into_bytes()].into_iter().chain(value).collect(),
            Self::Set(elements, _) => elements,
            Self::Cells(lines) => lines.into_iter().flatten().collect(),
            Self::Table(_, rows) => rows.into_iter().flatten().map(String::into_bytes).collect(),
        }
    }
}

/// Decodes a value that a node sends either as text or as base64. Returns `None` if both are
/// absent.
pub(crate) fn value(
    text: &Option<TextBytes>,
    base64: &Option<Base64Bytes>,
) -> Result<Option<Vec<u8>>, CliError> {
    let value = bytes::join(text.clone(), base64.clone())?;
    Ok(value.map(|value| value.as_bytes().to_vec()))
}

/// Returns the value of an item; it is empty if the item has none.
pub(crate) fn of(item: &Item) -> Result<Vec<u8>, CliError> {
    value(&item.value, &item.value_b64).map(Option::unwrap_or_default)
}

/// A command's result, ready to print: the node's replies for JSON output, their text form, and the
/// exit code.
#[derive(Debug, Serialize)]
pub(crate) struct CommandOutput<R> {
    replies: Vec<R>,
    #[serde(skip)]
    text: TextOutput,
    #[serde(skip)]
    exit: CliExitCode,
    #[serde(skip)]
    warning: Option<String>,
}

impl<R: Serialize> CommandOutput<R> {
    pub(crate) fn new(text: TextOutput, reply: R) -> Self {
        Self::each(text, vec![reply])
    }

    /// Creates the output for several replies. As JSON, each is printed on its own line.
    pub(crate) fn each(text: TextOutput, replies: Vec<R>) -> Self {
        Self { replies, text, exit: CliExitCode::DONE, warning: None }
    }

    pub(crate) fn with_warning(self, warning: Option<String>) -> Self {
        Self { warning, ..self }
    }

    /// If `is_ok` is false, sets the exit code to [`CliExitCode::FOUND_SOMETHING`], which means
    /// that a check has failed.
    pub(crate) fn fail_unless(self, is_ok: bool) -> Self {
        self.or(is_ok, CliExitCode::FOUND_SOMETHING)
    }

    /// Sets the exit code to `exit` unless `is_ok`.
    pub(crate) fn or(self, is_ok: bool, exit: CliExitCode) -> Self {
        Self { exit: if is_ok { self.exit } else { exit }, ..self }
    }
}

impl<R: Serialize> PrintableAnswer for CommandOutput<R> {
    fn text(&self) -> Result<TextOutput, CliError> {
        Ok(self.text.clone())
    }

    fn json(&self, lines: &mut Vec<u8>) {
        for reply in &self.replies {
            reply.object(lines);
        }
    }

    fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    fn exit(&self) -> CliExitCode {
        self.exit
    }
}
