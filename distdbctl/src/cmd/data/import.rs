//! `import`: stores an export or a file of settings, many keys at a time over one connection.
//!
//! ```text
//!  input ─▶ documents ─▶ reader (JSON, .env) ─▶ entries ─▶ target ─▶ requests
//! ```
//!
//! A document is a JSON object or array, or all of a .env file. It is validated completely before
//! any of its keys is stored. Information that cannot be imported is counted in [`Remarks`].

mod documents;
mod existing_keys;
pub(crate) mod flags;
mod reader;
mod record;
mod target;

use std::fs;
use std::sync::{Arc, Mutex};

use common::ops::failure::{ErrorCode, Failure};
use common::ops::reply;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;

use crate::cmd::data::import::documents::{Documents, Piece};
use crate::cmd::data::import::flags::{Import, OnConflict, Origin};
use crate::cmd::data::import::reader::Reader;
use crate::cmd::data::import::target::{Pending, Target};
use crate::formats::entries::Entries;
use crate::formats::import_warnings::{Remark, Remarks};
use crate::support::operands;
use crate::support::pipeline::{self, Next, Outcome, Refused, Source, WINDOW};
use crate::term::answer::{Answer, Text};
use crate::term::client::{Client, decode};
use crate::term::error::{CliError, Code};
use crate::term::exit::Exit;
use crate::term::flags::Globals;
use crate::term::output::Output;

/// What was done.
#[derive(Debug, Default, Serialize)]
struct Done {
    stored: u64,
    skipped: u64,
    /// Keys that don't take such a value, or no put at all.
    refused: u64,
    /// Why the first was refused.
    #[serde(skip)]
    refusal: Option<CliError>,
    #[serde(skip)]
    remarks: Remarks,
}

impl Answer for Done {
    fn text(&self) -> Result<Text, CliError> {
        Ok(Text::NOTHING)
    }

    fn note(&self, is_verbose: bool) -> Option<String> {
        let Self { stored, skipped, refused, .. } = self;
        is_verbose.then(|| format!("{stored} keys stored, {skipped} skipped, {refused} refused"))
    }
}

pub(crate) fn import(
    globals: &Globals,
    import: &Import,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let (file, on_conflict) = (import.file.as_deref(), import.on_conflict);
    let prefix = operands::prefix(import.prefix.as_deref())?;
    let mut entries = Entries::new(prefix.clone(), import.partial);
    let target = Target::new(Client::new(globals)?, on_conflict, prefix)?;
    entries.takes_binary = target.takes_binary;
    let documents = Documents::new(pipeline::open(file)?, import.from == Some(Origin::Env));
    let bytes = file.and_then(|path| fs::metadata(path).ok()).map(|data| data.len());
    let bar = progress(bytes, output);
    let shared = Arc::new(Mutex::new((Reader::new(import.from, entries), target)));
    let source = Importer { documents, shared: shared.clone(), bar: bar.clone(), is_over: false };
    let mut done = Done::default();
    let outcome = pipeline::run(globals, source, output, |outcome, _| match outcome {
        Outcome::Answered(pending, reply) => done.take(&pending, &reply, on_conflict),
        Outcome::Refused(Refused { problem, .. }) => {
            let message = format!("{problem}; keys stored before: {}", done.stored);
            Err(CliError { message, ..problem })
        }
    });
    bar.finish_and_clear();
    let (reader, target) = &*shared.lock().expect("no holder panics");
    if outcome.is_ok() || done.stored > 0 {
        reader.warnings().chain(done.remarks.warnings()).for_each(|it| output.note(&it));
    }
    outcome?;
    done.skipped += target.skipped();
    if let Some(why) = reader.incomplete().filter(|_| !import.partial) {
        let message = format!("the export is incomplete: {why}; {} keys were stored", done.stored);
        return Err(Failure::bad_request(message)
            .with_hint("if that is intended, add --partial")
            .into());
    }
    output.answer(&done)?;
    done.refusal.map_or(Ok(Exit::DONE), |refusal| {
        let message = format!("keys not imported: {}; first error: {refusal}", done.refused);
        Err(CliError { message, ..refusal })
    })
}

/// The steps from the input to requests.
struct Importer {
    documents: Documents,
    /// Reported on at the end, when the sender may still wait for input. It holds no lock then.
    shared: Arc<Mutex<(Reader, Target)>>,
    bar: ProgressBar,
    is_over: bool,
}

impl Source for Importer {
    type Known = Pending;

    fn is_ready(&self) -> bool {
        self.documents.is_ready() || self.shared.lock().expect("no holder panics").0.has_entries()
    }

    fn next(&mut self, _: u64) -> Next<Pending> {
        // Nothing behind a bad entry is stored.
        let last = |problem| Next::Refused(Refused { problem, is_json: false, is_last: true });
        self.advance().unwrap_or_else(last)
    }
}

impl Importer {
    fn advance(&mut self) -> Result<Next<Pending>, CliError> {
        let shared = || self.shared.lock().expect("no holder panics");
        let entry = shared().0.next_entry();
        if let Some(entry) = entry {
            let request = shared().1.request(entry)?;
            return Ok(request.map_or(Next::Nothing, |(asked, pending)| Next::Ask(asked, pending)));
        }
        if self.is_over {
            return Ok(Next::End);
        }
        match self.documents.next()? {
            Piece::Document(document) => {
                self.bar.inc(document.text.len() as u64);
                shared().0.read(&document)?;
            }
            Piece::Nothing => {}
            Piece::End => {
                shared().0.finish();
                self.is_over = true;
            }
        }
        Ok(Next::Nothing)
    }
}

impl Done {
    fn take(
        &mut self,
        Pending { line: number, key, moved }: &Pending,
        reply: &[u8],
        on_conflict: OnConflict,
    ) -> Result<(), CliError> {
        let Err(problem) = decode::result::<reply::Written>(reply) else {
            self.stored += 1;
            if let Some((from, to)) = *moved {
                self.remarks.add(Remark::Moved { from, to }, key.as_str());
            }
            return Ok(());
        };
        let is_there = problem.code == Code::Node(ErrorCode::ConditionFailed);
        if is_there && on_conflict == OnConflict::Skip {
            self.skipped += 1;
            return Ok(());
        }
        let message = format!("line {number}, key {key}: {problem}");
        let problem = CliError { message, ..problem };
        if is_about_the_key(&problem) {
            self.refused += 1;
            self.refusal.get_or_insert(problem);
            return Ok(());
        }
        Err(problem.with_hint(format!(
            "{} earlier keys were stored, and up to {WINDOW} later ones may have been; import \
             again with --on-conflict skip or overwrite",
            self.stored
        )))
    }
}

/// Whether the failure concerns only this line, so that the import can continue.
fn is_about_the_key(problem: &CliError) -> bool {
    let lasting = [ErrorCode::ModeMismatch, ErrorCode::BadRequest, ErrorCode::TooLarge];
    lasting.map(Code::Node).contains(&problem.code)
}

fn progress(bytes: Option<u64>, output: &Output) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(bytes, ProgressDrawTarget::stderr());
    if !output.has_spectator() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    let template = "{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}";
    bar.with_style(ProgressStyle::with_template(template).expect("it is well-formed"))
}
