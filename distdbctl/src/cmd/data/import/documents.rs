//! Splits the input into documents: JSON objects and arrays, however they are spread over lines. An
//! input that begins neither with one nor with a comment of JSON is a single document.

use std::io::{self, BufRead};

use distdb_input::text::MARK;

use crate::connect::pipeline::{self, PipelineInput};
use crate::error::CliError;
use crate::formats::commented_json::{self, CommentedJsonScanner};
use crate::formats::entries::{ImportDocument, wrong};

/// The size limit for one document (a JSON value or a .env file) in the input of `import`, which
/// holds each document in memory. JSON lines have no total limit, as each line is a document.
const DOCUMENT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Reads an input, and yields one document at a time.
pub(super) struct ImportDocumentSplitter {
    input: PipelineInput,
    /// The number of the input line that is read next.
    line: u64,
    /// Whether the input is JSON; `None` until its first non-blank byte has been read.
    is_json: Option<bool>,
    scanner: CommentedJsonScanner,
    open: Option<ImportDocument>,
}

/// The result of one read from the input: a complete document, none yet, or the end of the input.
pub(super) enum DocumentSplitOutcome {
    Document(ImportDocument),
    Nothing,
    End,
}

const BINARY_HINT: &str = "if it is compressed, run zcat FILE | distdbctl import; if it is a \
    backup, distdbd --restore reads it";

impl ImportDocumentSplitter {
    /// Creates a splitter. With `is_text`, the input is never treated as JSON, whatever it begins
    /// with.
    pub(super) fn new(input: PipelineInput, is_text: bool) -> Self {
        let is_json = is_text.then_some(false);
        Self { input, line: 1, is_json, scanner: CommentedJsonScanner::default(), open: None }
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.input.buffer().is_empty()
    }

    /// Reads more input, blocking at most once, and returns the next document if it is now
    /// complete. If the input ends inside a document, that part is returned, so that the parser
    /// reports it.
    pub(super) fn next(&mut self) -> Result<DocumentSplitOutcome, CliError> {
        let text = self.input.fill_buf().map_err(|error| {
            let may_be_binary =
                error.kind() == io::ErrorKind::InvalidData && self.is_json != Some(true);
            let error = pipeline::unreadable(&error);
            if may_be_binary { error.with_hint(BINARY_HINT) } else { error }
        })?;
        if text.is_empty() {
            return Ok(self.close().unwrap_or(DocumentSplitOutcome::End));
        }
        let (count, is_complete) = match &mut self.open {
            Some(document) => {
                let end =
                    if document.is_json { document_end(&mut self.scanner, text) } else { None };
                let count = end.unwrap_or(text.len());
                if document.text.len() + count > DOCUMENT_BYTES_MAX {
                    return Err(too_long(document.line));
                }
                document.text.extend(&text[..count]);
                (count, end.is_some())
            }
            None => {
                let count = leading_blank_bytes(text, self.is_json == Some(true));
                if count == 0 {
                    let begins_json = matches!(text, [b'{' | b'[', ..] | [b'/', b'/' | b'*', ..]);
                    let is_json = *self.is_json.get_or_insert(begins_json);
                    // The second byte of a comment may not have been read yet.
                    if is_json && !begins_json && text != b"/" {
                        return Err(wrong(self.line, "expected a JSON object or array"));
                    }
                    self.open = Some(ImportDocument { line: self.line, text: Vec::new(), is_json });
                }
                (count, false)
            }
        };
        self.line += memchr::memchr_iter(b'\n', &text[..count]).count() as u64;
        self.input.consume(count);
        let closed = if is_complete { self.close() } else { None };
        Ok(closed.unwrap_or(DocumentSplitOutcome::Nothing))
    }

    /// Ends the open document. Returns `None` if there is none, or if it has only comments of JSON.
    fn close(&mut self) -> Option<DocumentSplitOutcome> {
        let mut document = self.open.take()?;
        if document.is_json {
            commented_json::blank_out_additions(&mut document.text);
        }
        let is_blank = document.text.trim_ascii().is_empty();
        (!is_blank).then_some(DocumentSplitOutcome::Document(document))
    }
}

/// Returns how many bytes of `text` complete the JSON document, or `None` if it continues. A
/// newline inside a string also ends the document, because valid JSON has none there.
fn document_end(scanner: &mut CommentedJsonScanner, text: &[u8]) -> Option<usize> {
    let last = text.iter().position(|byte| {
        let is_significant = scanner.take(*byte);
        let nesting = &scanner.nesting;
        (is_significant && !nesting.is_open()) || (*byte == b'\n' && nesting.is_in_string())
    });
    last.map(|last| last + 1)
}

/// Returns the length of the white space and byte order marks at the start of `text`. Files that
/// were joined with `cat` can have such marks between documents.
fn leading_blank_bytes(text: &[u8], is_json: bool) -> usize {
    let is_blank =
        |byte: &u8| byte.is_ascii_whitespace() || (is_json && MARK.as_bytes().contains(byte));
    let rest = distdb_input::text::unmarked(text);
    text.len() - rest.len() + rest.iter().take_while(|byte| is_blank(byte)).count()
}

fn too_long(line: u64) -> CliError {
    wrong(line, "the object, array or .env file is longer than the limit of 256 MiB").with_hint(
        "pass one entry per line: jq -c '.kvs[]' for etcd, jq -c '.[]' for an array; or export it \
         in parts",
    )
}
