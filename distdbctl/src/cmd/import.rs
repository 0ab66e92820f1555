//! `import`: stores what `export` has printed, many lines at a time over one connection.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex};

use common::key::Key;
use common::modes::{Mode, ModeTable, Resolver};
use common::ops::compare::Conditions;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{self, Element, Range};
use common::ops::reply;
use common::ops::request::{Call, Request};
use common::value::Value;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;

use crate::answer::{Answer, Text};
use crate::args::Globals;
use crate::args::command::data::{Import, OnConflict};
use crate::arrival::Awaits;
use crate::client::Client;
use crate::cmd::export::{Line, Trailer, modes};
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
    let input = Arc::new(Mutex::new(Input::new(Client::new(globals)?, on_conflict)?));
    let shared = Arc::clone(&input);
    let parse = move |text: &[u8], number| {
        if is_over {
            return Ok(None); // Nothing behind a bad line is stored.
        }
        read.inc(text.len() as u64);
        let parsed = shared.lock().expect("no holder panics").parse(text, number);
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
    let Input { skipped, without_ttl, unfinished, .. } = *input.lock().expect("no holder panics");
    done.skipped += skipped;
    if unfinished > 0 && !import.partial {
        let message = format!(
            "the export is not whole: it is cut off, or lines are missing; {} keys were stored",
            done.stored
        );
        return Err(Failure::bad_request(message)
            .with_hint("if that is intended, add --partial")
            .into());
    }
    if without_ttl > 0 {
        output.note(&format!("{without_ttl} keys had leases, but no ttl_ms: they won't expire"));
    }
    output.answer(&done)?;
    done.refusal.map_or(Ok(Exit::DONE), |refusal| {
        let message = format!("keys not imported: {}; first error: {refusal}", done.refused);
        Err(Problem { message, ..refusal })
    })
}

/// The line number and key of a put.
type Place = (u64, Key);

/// Turns lines into requests.
struct Input {
    client: Client,
    on_conflict: OnConflict,
    modes: ModeTable,
    /// The keys that are there in causal and broadcast mode, which have no conditions.
    there: BTreeSet<Key>,
    /// The lines of an export whose last line has not come yet.
    unfinished: u64,
    skipped: u64,
    without_ttl: u64,
}

impl Input {
    fn new(mut client: Client, on_conflict: OnConflict) -> Result<Self, Problem> {
        client.connect(Awaits::Known, client.deadline())?;
        let (modes, mut there) = (modes(&mut client)?, BTreeSet::new());
        let rows = modes.rows().iter().filter(|(_, rule)| rule.mode() != Mode::Raft);
        for (prefix, _) in rows.filter(|_| on_conflict != OnConflict::Overwrite) {
            let range = Range { prefix: prefix.clone(), keys_only: true, ..Range::new() };
            let listed = client.pages(Request::List(range), |_, page: reply::List| {
                there.extend(page.items.into_iter().map(|item| item.key));
                Ok(())
            });
            listed.or_else(|it| {
                if it.code == Code::Node(ErrorCode::Denied) { Ok(()) } else { Err(it) }
            })?;
        }
        Ok(Self { client, on_conflict, modes, there, unfinished: 0, skipped: 0, without_ttl: 0 })
    }

    fn parse(&mut self, text: &[u8], number: u64) -> Result<Option<(Asked, Place)>, Problem> {
        if text.trim_ascii().is_empty() {
            return Ok(None);
        }
        let wrong =
            |why: String| Problem::from(Failure::bad_request(format!("line {number} {why}")));
        let Line { key, mode, element, ttl_ms, lease, value, value_b64 } =
            match serde_json::from_slice(text) {
                Ok(line) => line,
                Err(error) => {
                    let Trailer { lines, .. } = serde_json::from_slice(text).map_err(|_| {
                        wrong(format!("is not a JSON object with a key and a value: {error}"))
                    })?;
                    if self.unfinished == lines {
                        self.unfinished = 0;
                    }
                    return Ok(None);
                }
            };
        let value = common::ops::bytes::join(value, value_b64)?;
        let value = value.ok_or_else(|| wrong("has a key but no value".to_owned()))?;
        self.unfinished += u64::from(mode.is_some());
        self.without_ttl += u64::from(lease.is_some() && ttl_ms.is_none());
        let rule = self.modes.rule_of(key.as_str());
        let request = if element {
            Request::Add(Element::new(key.clone(), value))
        } else if rule.resolver() == Some(Resolver::Set) {
            // `list` shows a set as lines. The pipeline takes one request for each key.
            let part = |line: &[u8]| Value::try_from(line.to_vec()).expect("it is a part of one");
            let add = |line| Request::Add(Element::new(key.clone(), part(line)));
            let mut lines = value.as_bytes().split(|byte| *byte == b'\n');
            let last = lines.next_back().unwrap_or_default();
            lines.try_for_each(|line| self.client.ask::<reply::Written>(&add(line)).map(drop))?;
            add(last)
        } else if rule.mode() == Mode::Raft || !self.there.contains(&key) {
            let if_absent = rule.mode() == Mode::Raft && self.on_conflict != OnConflict::Overwrite;
            let conditions = Conditions { if_absent, ..Conditions::default() };
            Request::Put(keys::Put { conditions, ttl_ms, ..keys::Put::new(key.clone(), value) })
        } else if self.on_conflict == OnConflict::Skip {
            self.skipped += 1;
            return Ok(None);
        } else {
            let message = format!("line {number}, key {key}: it exists; earlier lines were stored");
            let failure = Failure::new(ErrorCode::ConditionFailed, message);
            return Err(failure
                .with_hint("import again with --on-conflict skip or overwrite")
                .into());
        };
        Ok(Some((Asked::Command(Box::new(Call::new(request))), (number, key))))
    }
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
