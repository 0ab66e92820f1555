//! `import`: stores what `export` has printed, many lines at a time over one connection.

use std::fs;

use common::key::Key;
use common::ops::compare::Conditions;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys;
use common::ops::reply;
use common::ops::request::{Call, Request};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;

use crate::answer::{Answer, Text};
use crate::args::Globals;
use crate::args::command::data::{Import, OnConflict};
use crate::cmd::export::Line;
use crate::cmd::pipeline::{self, Asked, Outcome, WINDOW};
use crate::decode;
use crate::exit::Exit;
use crate::output::Output;
use crate::problem::{Code, Problem};

/// What was done.
#[derive(Debug, Default, Serialize)]
struct Done {
    stored: u64,
    skipped: u64,
    /// Keys that don't take such a value, or no put at all.
    refused: u64,
    /// Why the first was refused.
    #[serde(skip)]
    refusal: Option<Problem>,
}

impl Answer for Done {
    fn text(&self) -> Result<Text, Problem> {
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
) -> Result<Exit, Problem> {
    let (file, on_conflict) = (import.file.as_deref(), import.on_conflict);
    let bytes = file.and_then(|path| fs::metadata(path).ok()).map(|data| data.len());
    let bar = progress(bytes, output);
    let read = bar.clone();
    let mut is_over = false;
    let parse = move |text: &[u8], number| {
        if is_over {
            return Ok(None); // Nothing behind a bad line is stored.
        }
        read.inc(text.len() as u64);
        let parsed = parse(text, number, on_conflict);
        is_over = parsed.is_err();
        parsed
    };
    let mut done = Done::default();
    let outcome = pipeline::run(globals, file, parse, output, |outcome, _| match outcome {
        Outcome::Answered(place, reply) => done.take(&place, &reply, on_conflict),
        Outcome::Refused { problem, .. } => Err(problem),
    });
    bar.finish_and_clear();
    outcome?;
    output.answer(&done)?;
    done.refusal.map_or(Ok(Exit::DONE), |refusal| {
        let message = format!("keys not imported: {}; first error: {refusal}", done.refused);
        Err(Problem { message, ..refusal })
    })
}

/// The line number and key of a put.
type Place = (u64, Key);

fn parse(
    text: &[u8],
    number: u64,
    on_conflict: OnConflict,
) -> Result<Option<(Asked, Place)>, Problem> {
    if text.trim_ascii().is_empty() {
        return Ok(None);
    }
    let wrong = |why: String| Problem::from(Failure::bad_request(format!("line {number} {why}")));
    let Line { key, value, value_b64 } = serde_json::from_slice(text)
        .map_err(|error| wrong(format!("is not a JSON object with a key and a value: {error}")))?;
    let value = common::ops::bytes::join(value, value_b64)?;
    let value = value.ok_or_else(|| wrong("has a key but no value".to_owned()))?;
    let if_absent = on_conflict != OnConflict::Overwrite;
    let conditions = Conditions { if_absent, ..Conditions::default() };
    let put = keys::Put { conditions, ..keys::Put::new(key.clone(), value) };
    let call = Call::new(Request::Put(put));
    Ok(Some((Asked::Command(Box::new(call)), (number, key))))
}

impl Done {
    fn take(
        &mut self,
        (number, key): &Place,
        reply: &[u8],
        on_conflict: OnConflict,
    ) -> Result<(), Problem> {
        let Err(problem) = decode::result::<reply::Written>(reply) else {
            self.stored += 1;
            return Ok(());
        };
        let is_there = problem.code == Code::Node(ErrorCode::ConditionFailed);
        if is_there && on_conflict == OnConflict::Skip {
            self.skipped += 1;
            return Ok(());
        }
        let message = format!("line {number}, key {key}: {problem}");
        let problem = Problem { message, ..problem };
        if is_about_the_key(&problem) {
            self.refused += 1;
            self.refusal.get_or_insert(problem);
            return Ok(());
        }
        Err(problem.with_hint(format!(
            "earlier lines were stored, and up to {WINDOW} later lines may have been; import \
             again with --on-conflict skip or overwrite"
        )))
    }
}

/// Whether the failure concerns only this line, so that the import can continue.
fn is_about_the_key(problem: &Problem) -> bool {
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
