//! The result of a command, independent of the output format.

use common::ops::bytes::{self, Base64Bytes, TextBytes};
use common::ops::reply::Item;
use serde::Serialize;

use crate::term::error::CliError;
use crate::term::exit::CliExitCode;

/// A table cell, or a dash if there is no value.
pub(crate) fn or_dash(cell: Option<impl ToString>) -> String {
    cell.map_or("-".to_owned(), |cell| cell.to_string())
}

/// An answer. As JSON it is an object, as serde has it; as text it is what each type says.
pub(crate) trait PrintableAnswer: JsonSerializable {
    /// For people, and for scripts.
    fn text(&self) -> Result<TextOutput, CliError>;

    /// An object, or several, a line each.
    fn json(&self, lines: &mut Vec<u8>) {
        self.object(lines);
    }

    /// A note that accompanies text output.
    fn note(&self, _is_verbose: bool) -> Option<String> {
        None
    }

    /// A warning that is printed in any format, also in a batch.
    fn warning(&self) -> Option<&str> {
        None
    }

    fn exit(&self) -> CliExitCode {
        CliExitCode::DONE
    }
}

/// What serde can write.
pub(crate) trait JsonSerializable {
    /// Appends it as a line of JSON.
    fn object(&self, lines: &mut Vec<u8>);
}

impl<T: Serialize> JsonSerializable for T {
    fn object(&self, lines: &mut Vec<u8>) {
        serde_json::to_writer(&mut *lines, self).expect("strings and numbers serialize");
        lines.push(b'\n');
    }
}

/// Text, before it is laid out. A batch has one line for all of it, and omits nothing.
#[derive(Debug, Clone)]
pub(crate) enum TextOutput {
    /// Lines of ours, as they are.
    Plain(String),
    /// Sentences, which are wrapped on a terminal.
    Prose(String),
    /// Lines that only `-v` shows.
    Extra(String),
    /// Bytes that somebody has stored, as they are.
    Value(Vec<u8>),
    /// The value before a write, if there was one, in place of what other writes print.
    Previous(String, Option<Vec<u8>>),
    /// Elements, a line each; where bytes count, the value that they make up.
    Set(Vec<Vec<u8>>, Vec<u8>),
    /// Lines of cells, in which is escaped what would end them.
    Cells(Vec<Vec<Vec<u8>>>),
    /// Rows below the names of their columns.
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

/// The bytes that a node sends as text or as base64, if any.
pub(crate) fn value(
    text: &Option<TextBytes>,
    base64: &Option<Base64Bytes>,
) -> Result<Option<Vec<u8>>, CliError> {
    let value = bytes::join(text.clone(), base64.clone())?;
    Ok(value.map(|value| value.as_bytes().to_vec()))
}

/// The value of an item.
pub(crate) fn of(item: &Item) -> Result<Vec<u8>, CliError> {
    value(&item.value, &item.value_b64).map(Option::unwrap_or_default)
}

/// One reply, or several of a kind, with their text form and exit code.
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

    /// As JSON, each has a line.
    pub(crate) fn each(text: TextOutput, replies: Vec<R>) -> Self {
        Self { replies, text, exit: CliExitCode::DONE, warning: None }
    }

    pub(crate) fn with_warning(self, warning: Option<String>) -> Self {
        Self { warning, ..self }
    }

    /// Exits with [`CliExitCode::FOUND_SOMETHING`] unless `is_ok`.
    pub(crate) fn fail_unless(self, is_ok: bool) -> Self {
        self.or(is_ok, CliExitCode::FOUND_SOMETHING)
    }

    /// Exits with `exit` unless `is_ok`.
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
