//! `import`: stores an export or a file of settings, many keys at a time over one connection.
//!
//! ```text
//!  input ─▶ documents ─▶ reader (JSON, .env) ─▶ entries ─▶ target ─▶ requests
//! ```
//!
//! A document is a JSON object or array, or all of a .env or properties file. It is validated
//! completely before any of its keys is stored. Information that cannot be imported is counted in
//! [`ImportWarnings`].

mod documents;
mod existing_keys;
pub(crate) mod flags;
mod precheck;
mod reader;
mod record;
mod skipped_sets;
mod target;

use std::fs;
use std::sync::{Arc, Mutex};

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;

use crate::cmd::data::import::documents::{DocumentSplitOutcome, ImportDocumentSplitter};
use crate::cmd::data::import::flags::{ImportArgs, ImportConflictPolicy, ImportFormat};
use crate::cmd::data::import::reader::ImportDocumentReader;
use crate::cmd::data::import::target::{ImportTarget, InFlightImportKey};
use crate::connect::client::{CliNodeClient, decode};
use crate::connect::pipeline::{
    self, InvalidInputLine, PipelineLineOutcome, PipelineReadOutcome, PipelineRequestSource, WINDOW,
};
use crate::connect::refusal;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::flags::GlobalFlags;
use crate::formats::entries::ImportEntries;
use crate::formats::file_format::{self, ConfigFileFormat};
use crate::formats::import_warnings::{ImportWarning, ImportWarnings, shown};
use crate::operands;
use crate::output::CliOutputStreams;
use crate::output::answer::{PrintableAnswer, TextOutput};

/// The outcome of an import: how many keys were stored, skipped and refused.
#[derive(Debug, Default, Serialize)]
struct ImportSummary {
    stored: u64,
    skipped: u64,
    /// The number of keys that the node refused, because of their value or their mode.
    refused: u64,
    /// The error for the first refused key.
    #[serde(skip)]
    refusal: Option<CliError>,
    #[serde(skip)]
    remarks: ImportWarnings,
}

impl PrintableAnswer for ImportSummary {
    fn text(&self) -> Result<TextOutput, CliError> {
        Ok(TextOutput::NOTHING)
    }

    fn note(&self, is_verbose: bool) -> Option<String> {
        let Self { stored, skipped, refused, .. } = self;
        is_verbose.then(|| format!("{stored} keys stored, {skipped} skipped, {refused} refused"))
    }
}

pub(crate) fn import(
    globals: &GlobalFlags,
    import: &ImportArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let file = import.file.as_deref();
    let on_conflict = import.on_conflict;
    let prefix = operands::prefix(import.prefix.as_deref())?;
    let target = ImportTarget::new(CliNodeClient::new(globals)?, on_conflict, prefix.clone())?;
    let named_format = file.and_then(ConfigFileFormat::of);
    let is_properties = named_format == Some(ConfigFileFormat::Properties);
    let from = import.from.or(is_properties.then_some(ImportFormat::Properties));
    let is_text = matches!(from, Some(ImportFormat::Env | ImportFormat::Properties));
    let has_assignments = is_text || named_format == Some(ConfigFileFormat::Env);
    let takes_binary = target.takes_binary;
    let new_reader = || {
        let mut entries = ImportEntries::new(prefix.clone(), import.partial);
        entries.takes_binary = takes_binary;
        ImportDocumentReader::new(from, entries)
    };
    if !is_text {
        precheck::refuse_losses(file, new_reader(), &target)?;
    }
    let documents = ImportDocumentSplitter::new(pipeline::open(file)?, is_text);
    let bytes = file.and_then(|path| fs::metadata(path).ok()).map(|data| data.len());
    let bar = progress_bar(bytes, output);
    let shared = Arc::new(Mutex::new((new_reader(), target)));
    let source = KeyImporter {
        documents,
        shared: shared.clone(),
        bar: bar.clone(),
        may_be_empty: has_assignments && file.is_some_and(file_format::is_regular_file),
        is_input_finished: false,
    };
    let mut done = ImportSummary::default();
    let outcome = pipeline::run(globals, source, output, |outcome, _| match outcome {
        PipelineLineOutcome::Answered(pending, reply) => done.take(&pending, &reply, on_conflict),
        PipelineLineOutcome::Refused(InvalidInputLine { error, .. }) => {
            let message = format!("{error}; keys stored before: {}", done.stored);
            Err(CliError { message, ..error })
        }
    });
    bar.finish_and_clear();
    let (reader, target) = &*shared.lock().expect("no holder panics");
    if outcome.is_ok() || done.stored > 0 {
        let warnings = reader.warnings().chain(done.remarks.warnings());
        for warning in warnings.chain(target.skipped_sets.warnings()) {
            output.note(&warning);
        }
    }
    let needs = || import.needs().unwrap_or_else(|| precheck::needs(file, new_reader(), is_text));
    outcome.map_err(|error| refusal::with_whole_hint(globals, error, needs))?;
    done.skipped += target.skipped();
    if let Some(why) = reader.incomplete().filter(|_| !import.partial) {
        let message = format!("the export is incomplete: {why}; {} keys were stored", done.stored);
        return Err(Failure::bad_request(message)
            .with_hint("if that is intended, add --partial")
            .into());
    }
    output.answer(&done)?;
    done.refusal.map_or(Ok(CliExitCode::DONE), |refusal| {
        let message = format!("keys not imported: {}; first error: {refusal}", done.refused);
        Err(CliError { message, ..refusal })
    })
}

/// Reads the input of `import`, and yields the write requests to send, which are pipelined.
struct KeyImporter {
    documents: ImportDocumentSplitter,
    /// The input parser, and the state of the cluster that is imported into. They are shared with
    /// the main thread, which prints their warnings at the end.
    ///
    /// The mutex is never held while waiting for input, so a stalled input can't block the main
    /// thread.
    shared: Arc<Mutex<(ImportDocumentReader, ImportTarget)>>,
    bar: ProgressBar,
    /// Whether the input is a file of settings, which is valid without any text, unlike an export.
    may_be_empty: bool,
    is_input_finished: bool,
}

impl PipelineRequestSource for KeyImporter {
    type Known = InFlightImportKey;

    fn is_ready(&self) -> bool {
        self.documents.is_ready() || self.shared.lock().expect("no holder panics").0.has_entries()
    }

    fn next(&mut self, _: u64) -> PipelineReadOutcome<InFlightImportKey> {
        // An invalid entry ends the import: nothing after it is stored.
        let last = |error| {
            PipelineReadOutcome::Refused(InvalidInputLine { error, is_json: false, is_last: true })
        };
        self.advance().unwrap_or_else(last)
    }
}

impl KeyImporter {
    fn advance(&mut self) -> Result<PipelineReadOutcome<InFlightImportKey>, CliError> {
        let shared = || self.shared.lock().expect("no holder panics");
        let entry = shared().0.next_entry();
        if let Some(entry) = entry {
            let request = shared().1.request(entry)?;
            return Ok(request.map_or(PipelineReadOutcome::Nothing, |(outgoing, pending)| {
                PipelineReadOutcome::Request(outgoing, pending)
            }));
        }
        if self.is_input_finished {
            return Ok(PipelineReadOutcome::End);
        }
        match self.documents.next()? {
            DocumentSplitOutcome::Document(document) => {
                self.bar.inc(document.text.len() as u64);
                shared().0.read(&document)?;
            }
            DocumentSplitOutcome::Nothing => {}
            DocumentSplitOutcome::End => {
                shared().0.finish(self.may_be_empty)?;
                self.is_input_finished = true;
            }
        }
        Ok(PipelineReadOutcome::Nothing)
    }
}

impl ImportSummary {
    fn take(
        &mut self,
        InFlightImportKey { line: number, key, mode_change }: &InFlightImportKey,
        reply: &[u8],
        on_conflict: ImportConflictPolicy,
    ) -> Result<(), CliError> {
        let Err(error) = decode::result::<reply::Written>(reply) else {
            self.stored += 1;
            if let Some((from, to)) = *mode_change {
                self.remarks.add(ImportWarning::Moved { from, to }, key.as_str());
            }
            return Ok(());
        };
        let key_exists = error.is_false_condition();
        if key_exists && on_conflict == ImportConflictPolicy::Skip {
            self.skipped += 1;
            return Ok(());
        }
        let message = format!("line {number}, key {}: {error}", shown(key.as_str()));
        let error = CliError { message, ..error };
        if concerns_only_one_key(&error) {
            self.refused += 1;
            self.refusal.get_or_insert(error);
            return Ok(());
        }
        let advice = format!(
            "{} earlier keys were stored, and up to {WINDOW} later ones may have been; import \
             again with --on-conflict overwrite, or with skip if the input has no sets",
            self.stored
        );
        if refusal::lacks_rule(&error) {
            return Err(CliError { message: format!("{error}; {advice}"), ..error });
        }
        Err(error.with_hint(advice))
    }
}

/// Whether the node's `error` rejects only the one key that was being written, so that `import` can
/// continue with the other keys.
fn concerns_only_one_key(error: &CliError) -> bool {
    let lasting = [ErrorCode::ModeMismatch, ErrorCode::BadRequest, ErrorCode::TooLarge];
    lasting.map(CliErrorCode::Node).contains(&error.code)
}

fn progress_bar(bytes: Option<u64>, output: &CliOutputStreams) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(bytes, ProgressDrawTarget::stderr());
    if !output.has_spectator() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    let template = "{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}";
    bar.with_style(ProgressStyle::with_template(template).expect("it is well-formed"))
}
