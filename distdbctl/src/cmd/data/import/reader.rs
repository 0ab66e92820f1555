//! Recognises the format of each document, and turns it into entries.
//!
//! An object with the fields `key` and `value` is always one entry. An object with neither is read
//! as "flat", with each field as a key, only if it is the entire input. Among other objects, it is
//! more likely an entry with wrong field names.

use distdb_protocol::ops::failure::Failure;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::cmd::data::import::flags::ImportFormat;
use crate::cmd::data::import::record::{ImportRecord, ImportRecordDialect};
use crate::error::CliError;
use crate::formats::entries::{ImportDocument, ImportEntries, ImportEntry, encrypted, wrong};
use crate::formats::export_lines::ExportTrailer;
use crate::formats::import_warnings::{ImportWarning, shown};
use crate::formats::json_object::{self, OrderedJsonObject};
use crate::formats::{dotenv, properties, tree};

/// Turns each document of the input of `import` (a JSON value or a .env file) into the keys and
/// values to store. It remembers what earlier documents have shown about the input's format.
pub(super) struct ImportDocumentReader {
    from: Option<ImportFormat>,
    entries: ImportEntries,
    documents: u64,
    /// The line number of a plain map like `{"key1": "value1", ...}`, if the input began with one.
    ///
    /// Such a map must be the whole input. If more follows, it is probably an entry with wrong
    /// field names, and the import fails. So no key is imported while this is `Some`.
    flat_line: Option<u64>,
    /// Whether to base64-decode input entries that have the field names of an etcd or Consul
    /// export. It is `None` until one entry shows whether it is base64; that decides for the whole
    /// input.
    is_encoded: Option<bool>,
    /// The error to report at the end of an array with Consul's field names, if its values decode
    /// only to binary data. Plain text such as `5432` is valid base64, too.
    ambiguity: Option<CliError>,
    /// The partition and the namespace of the input's first entry of Consul.
    namespace: Option<[Option<String>; 2]>,
    /// Whether `import` has seen an entry that did not look like base64. The input is then taken to
    /// be plain text, so later values that happen to look like base64 cause no warning.
    has_had_text: bool,
    /// How many lines of a `distdbctl export` have been read, but not yet confirmed by its end
    /// marker. The marker confirms them by stating the same count. If any lines remain unconfirmed,
    /// the export is incomplete.
    unterminated_lines: u64,
    /// Whether the last etcd range response in the input was incomplete, as with `"more": true`.
    has_more: bool,
}

impl ImportDocumentReader {
    pub(super) fn new(from: Option<ImportFormat>, entries: ImportEntries) -> Self {
        Self {
            from,
            entries,
            documents: 0,
            flat_line: None,
            is_encoded: None,
            ambiguity: None,
            namespace: None,
            has_had_text: false,
            unterminated_lines: 0,
            has_more: false,
        }
    }

    /// Parses one JSON value or .env file of the input, and queues its key-value entries for
    /// import. After an error, the caller must not import any of the queued entries.
    pub(super) fn read(&mut self, document: &ImportDocument) -> Result<(), CliError> {
        self.documents += 1;
        if let Some(line) = self.flat_line {
            return Err(not_a_record_error(line));
        }
        match (self.from, document.is_json) {
            (_, true) => self.read_json(document),
            (None | Some(ImportFormat::Env), false) => dotenv::read(document, &mut self.entries),
            (Some(ImportFormat::Properties), false) => {
                properties::read(document, &mut self.entries)
            }
            (Some(from), false) => Err(wrong(document.line, "expected a JSON object or array")
                .with_hint(source_hint(from))),
        }
    }

    /// Tells the reader that the input has ended. This releases the keys of a plain map like
    /// `{"key1": "value1"}`. They are held back while `flat_line` is set, because any input after
    /// such a map is an error. Fails if the input was empty, unless it `may_be_empty`.
    pub(super) fn finish(&mut self, may_be_empty: bool) -> Result<(), CliError> {
        self.flat_line = None;
        if self.documents == 0 && !may_be_empty {
            let failure = Failure::bad_request("the input is empty");
            return Err(failure.with_hint("check the command that should give it").into());
        }
        Ok(())
    }

    /// Whether [`Self::read`] has failed because a key that should expire would become permanent.
    pub(super) fn has_refused_expiry(&self) -> bool {
        self.entries.has_refused_expiry
    }

    pub(super) fn has_entries(&self) -> bool {
        self.flat_line.is_none() && !self.entries.is_empty()
    }

    pub(super) fn next_entry(&mut self) -> Option<ImportEntry> {
        if self.has_entries() { self.entries.pop() } else { None }
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let has_no_keys = !self.entries.has_had_any();
        let empty = has_no_keys.then(|| "the input has no keys, and nothing was stored".to_owned());
        self.entries.remarks.warnings().chain(empty)
    }

    /// Returns why the input is an incomplete export, or `None` if nothing seems to be missing.
    pub(super) fn incomplete(&self) -> Option<&'static str> {
        let more = self
            .has_more
            .then_some("etcd has more keys than were exported, because of --limit or --count-only");
        (self.unterminated_lines > 0).then_some("it is truncated, or lines are missing").or(more)
    }

    fn read_json(&mut self, document: &ImportDocument) -> Result<(), CliError> {
        let text = &*String::from_utf8_lossy(&document.text);
        let mut lines = LineLocator { rest: text, line: document.line };
        if text.trim_start().starts_with('{') {
            return self.object(text, parse(text, document.line)?, &mut lines);
        }
        for element in parse::<Vec<&RawValue>>(text, document.line)? {
            let (object, line) = lines.object(element)?;
            if self.from == Some(ImportFormat::Flat) {
                self.read_flat(&object, &mut lines)?;
            } else if is_etcd_response(&object) {
                self.read_etcd_response(&object, &mut lines)?;
            } else if !self.take_trailer(&object, element.get()) {
                self.read_record(&ImportRecord::new(object, line), true)?;
            }
        }
        self.ambiguity.take().filter(|_| self.is_encoded.is_none()).map_or(Ok(()), Err)
    }

    fn object(
        &mut self,
        text: &str,
        object: OrderedJsonObject,
        lines: &mut LineLocator,
    ) -> Result<(), CliError> {
        if object.object("sops").is_some_and(|sops| sops.has_any(&["mac"])) {
            return Err(encrypted());
        }
        let has_key = object.has_any(&["key", "key_b64"]);
        let has_value = object.has_any(&["value", "value_b64"]);
        let line = lines.line;
        let from = self.from;
        match from {
            Some(ImportFormat::Flat) => self.read_flat(&object, lines),
            _ if has_key && has_value => self.read_record(&ImportRecord::new(object, line), false),
            None | Some(ImportFormat::Etcd) if is_etcd_response(&object) => {
                self.read_etcd_response(&object, lines)
            }
            _ if self.take_trailer(&object, text) => Ok(()),
            Some(ImportFormat::Json) if !has_key => self.read_flat(&object, lines),
            Some(ImportFormat::Json) if self.documents == 1 && object.names().count() > 1 => {
                self.flat_line = Some(line);
                self.read_flat(&object, lines)
            }
            _ if has_key => self.read_record(&ImportRecord::new(object, line), false),
            None if self.documents == 1 && !has_value => {
                self.flat_line = Some(line);
                self.read_flat(&object, lines)
            }
            None => Err(not_a_record_error(line)),
            Some(from) => Err(wrong(line, "expected an object with `key` and `value`")
                .with_hint(source_hint(from))),
        }
    }

    /// Returns whether `object` is the end marker, the last line that `distdbctl export` writes. If
    /// the line count in it matches the lines read, the export is recorded as complete.
    fn take_trailer(&mut self, object: &OrderedJsonObject, text: &str) -> bool {
        let trailer =
            object.get("end").and_then(|_| serde_json::from_str::<ExportTrailer>(text).ok());
        if trailer.as_ref().is_some_and(|trailer| trailer.lines == self.unterminated_lines) {
            self.unterminated_lines = 0;
        }
        trailer.is_some()
    }

    fn read_record(&mut self, record: &ImportRecord, is_in_array: bool) -> Result<(), CliError> {
        let dialect = self.dialect(record, is_in_array)?;
        if dialect == ImportRecordDialect::Consul
            && *self.namespace.get_or_insert_with(|| record.namespace()) != record.namespace()
        {
            let why = "the keys of several namespaces or partitions of Consul would be merged";
            return Err(wrong(record.line(), why).with_hint("import each with its own --prefix"));
        }
        let key = record.read(dialect, &mut self.entries)?;
        self.unterminated_lines += u64::from(record.is_exported());
        let may_be_encoded =
            self.from.is_none() && dialect == ImportRecordDialect::Plain && !self.has_had_text;
        if may_be_encoded && record.looks_encoded() {
            self.entries.remarks.add(ImportWarning::Encoded, &key);
        } else {
            self.has_had_text = true;
        }
        Ok(())
    }

    /// Decides which program has written `record`, by `--from`, or else by its fields and values.
    fn dialect(
        &mut self,
        record: &ImportRecord,
        is_in_array: bool,
    ) -> Result<ImportRecordDialect, CliError> {
        Ok(match (self.from, record.shape()) {
            (Some(ImportFormat::Etcd), _) => ImportRecordDialect::Etcd,
            (Some(ImportFormat::Consul), _) => ImportRecordDialect::Consul,
            (Some(_), _) | (None, ImportRecordDialect::Plain) => ImportRecordDialect::Plain,
            (None, shape @ ImportRecordDialect::Consul) if is_in_array => {
                // Any value of the array that decodes to readable text confirms the guess.
                match record.is_encoded(shape) {
                    Ok(Some(true)) => self.is_encoded = Some(true),
                    Ok(_) => {}
                    Err(error) => _ = self.ambiguity.get_or_insert(error),
                }
                shape
            }
            (None, shape) => {
                if self.is_encoded.is_none() {
                    self.is_encoded = record.is_encoded(shape)?;
                }
                if self.is_encoded == Some(false) { ImportRecordDialect::Plain } else { shape }
            }
        })
    }

    /// Reads etcd's response to a range request, which omits fields that are empty, zero or false.
    fn read_etcd_response(
        &mut self,
        answer: &OrderedJsonObject,
        lines: &mut LineLocator,
    ) -> Result<(), CliError> {
        let kvs: Vec<&RawValue> = match answer.get("kvs") {
            Some(kvs) => parse(kvs.get(), lines.of(kvs))?,
            None => Vec::new(),
        };
        let is_counted =
            answer.get("count").is_some_and(|count| count.get().trim_matches('"') != "0");
        self.has_more = answer.get("more").is_some_and(|more| more.get() == "true")
            || (kvs.is_empty() && is_counted);
        let mut has_values = kvs.is_empty();
        for element in kvs {
            let (object, line) = lines.object(element)?;
            let record = ImportRecord::new(object, line);
            record.read(ImportRecordDialect::Etcd, &mut self.entries)?;
            has_values |= record.has_value();
        }
        if !has_values && !self.entries.is_partial {
            let hint = "export without --keys-only, or add --partial to store empty values";
            return Err(wrong(lines.line, "no key from etcd has a value").with_hint(hint));
        }
        Ok(())
    }

    fn read_flat(
        &mut self,
        object: &OrderedJsonObject,
        lines: &mut LineLocator,
    ) -> Result<(), CliError> {
        for (name, value) in object.last_fields() {
            let line = lines.of(value);
            let text = match json_object::text(value) {
                Ok(text) => text,
                Err(_)
                    if json_object::is_nested(value) && self.from == Some(ImportFormat::Flat) =>
                {
                    value.get().replace("\r\n", "\n")
                }
                Err(why) => {
                    let hint = if json_object::is_nested(value) {
                        "add --from flat to store it as JSON text, or give each part its own key"
                    } else {
                        "write a string, such as \"\", or remove the field"
                    };
                    let why = format!("the value of {} {why}", shown(name));
                    return Err(wrong(line, &why).with_hint(hint));
                }
            };
            self.entries.add(line, name, text.into_bytes())?;
        }
        Ok(())
    }
}

/// Finds the line numbers of the parts of a document. The parts must be passed in document order.
struct LineLocator<'a> {
    rest: &'a str,
    line: u64,
}

impl LineLocator<'_> {
    fn of(&mut self, part: &RawValue) -> u64 {
        let offset = part.get().as_ptr().addr() - self.rest.as_ptr().addr();
        let (passed, rest) = self.rest.split_at(offset);
        self.rest = rest;
        self.line += newlines(passed.as_bytes());
        self.line
    }

    fn object<'a>(&mut self, part: &'a RawValue) -> Result<(OrderedJsonObject<'a>, u64), CliError> {
        let line = self.of(part);
        if !part.get().starts_with('{') {
            return Err(wrong(line, "expected an object with `key` and `value` in the array"));
        }
        Ok((parse(part.get(), line)?, line))
    }
}

fn newlines(text: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', text).count() as u64
}

/// Parses JSON that begins on `line` of the input, so that an error names the right line.
fn parse<'a, T: Deserialize<'a>>(text: &'a str, line: u64) -> Result<T, CliError> {
    serde_json::from_str(text).map_err(|error| {
        if error.is_eof() {
            return wrong(line, "the JSON that begins here is truncated");
        }
        let why = error.to_string();
        let why = shown(why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why));
        let why = tree::json::extension_at(text, &error).unwrap_or(&why);
        // Count the lines from the start of `text` to the error. For an error at a newline,
        // serde_json reports column 0 of the next line, so subtract one more in that case.
        let later = (error.line() as u64).saturating_sub(1 + u64::from(error.column() == 0));
        let begin = if later > 0 {
            format!(", in the JSON value that begins on line {line}")
        } else {
            String::new()
        };
        wrong(
            line + later,
            &format!("invalid JSON near column {}: {why}{begin}", error.column().max(1)),
        )
    })
}

fn is_etcd_response(object: &OrderedJsonObject) -> bool {
    let header = object.object("header");
    let has_kvs = object.get("kvs").is_some_and(|kvs| kvs.get().starts_with('['));
    !object.has_any(&["key"])
        && (has_kvs || header.is_some_and(|header| header.has_any(&["cluster_id"])))
}

fn not_a_record_error(line: u64) -> CliError {
    wrong(line, "expected an object with `key` and `value`")
        .with_hint("if each field is a key, add --from flat")
}

/// Returns a hint that names the command whose output `--from` expects.
fn source_hint(from: ImportFormat) -> &'static str {
    match from {
        ImportFormat::Etcd => "--from etcd reads the output of etcdctl get --prefix PREFIX -w json",
        ImportFormat::Consul => "--from consul reads the output of consul kv export",
        ImportFormat::Env | ImportFormat::Properties | ImportFormat::Json | ImportFormat::Flat => {
            "omit --from to detect the format automatically"
        }
    }
}

#[cfg(test)]
mod tests;
