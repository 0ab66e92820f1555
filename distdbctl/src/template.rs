//! The template engine of `render --jinja`. A template's functions read keys while it is evaluated,
//! so the snapshot records exactly which keys the text depends on.
//!
//! Reading many keys together requires their names in advance. Literal names are found in the
//! template's text. For computed names, an evaluation continues with guessed values, only to learn
//! which keys it needs, and is then repeated.
//!
//! A template gives the same text as in Jinja2 with Ansible's filters, or an error. MiniJinja is
//! more lenient than Python, so the [`compiler`] replaces some of its operators, and [`filters`]
//! some of its filters. `tests/jinja` has the table that compares them.

mod arguments;
mod compiler;
mod filters;
mod functions;
mod memory;
mod methods;
mod nesting;
mod operators;
mod predicates;
mod prefix_map;
mod python;
mod range;
pub(crate) mod render_error;
mod setting;
mod string_format;

use std::error::Error as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use distdb_input::text::CONVERT_HINT;
use distdb_protocol::identity::NodeName;
use distdb_protocol::key::{Key, check_prefix};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior};

use crate::connect::key_snapshot::LazyKeyValueSnapshot;
use crate::error::CliError;
use crate::output::CliOutputStreams;
use crate::template::compiler::header::SplitTemplate;
use crate::template::compiler::literals::ExtractedJinjaLiterals;
use crate::template::compiler::program::CompiledTemplate;
use crate::template::compiler::{header, name_check};
use crate::template::filters::maps;
use crate::template::memory::MemoryLimit;
use crate::template::render_error::RenderError;

/// The most steps that one evaluation of a Jinja template may take, which bounds its time. A
/// step is one instruction, or 64 bytes of created data.
///
/// This suffices to print a few lines for each of 100,000 keys. Unlike a timeout, it is the same on
/// all machines.
const STEPS_MAX: u64 = 5_000_000;

/// The longest text that a template may produce; far more than a configuration file needs.
const TEXT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The most trial runs of a Jinja template. A trial may use dummy values for keys that were not
/// read yet, to learn which keys to fetch in one batch.
///
/// One trial suffices if no key's name depends on a value, and two if the names come from a list in
/// another key. After the last trial, the remaining keys are read one at a time.
const GUESSING_ROUNDS_MAX: usize = 3;

/// A parsed Jinja template, which has passed the checks of its syntax and names.
#[derive(Debug)]
pub(crate) struct JinjaTemplate {
    name: String,
    source_bytes: usize,
    syntax: SyntaxConfig,
    literals: ExtractedJinjaLiterals,
    /// The line breaks at the end of the template.
    ending: String,
    /// What to add to line numbers in messages: 1 if the template's first line was a `#jinja2:`
    /// header, which is removed before parsing, and else 0.
    lines_skipped: usize,
    /// The prefixes in the template's calls of `keys()` that look like mistakes, such as one that
    /// contains `{{`. Each has the error to report if no key has that prefix.
    suspect_prefixes: Vec<(String, String)>,
}

/// An error in a template, with its line number. It is found without reading any keys.
#[derive(Debug)]
pub(crate) struct TemplateError {
    line: usize,
    why: String,
}

impl From<Error> for TemplateError {
    fn from(error: Error) -> Self {
        Self { line: error.line().unwrap_or(1), why: describe(&error) }
    }
}

impl JinjaTemplate {
    pub(crate) fn parse(
        name: &str,
        text: Vec<u8>,
        output: &CliOutputStreams,
    ) -> Result<Self, CliError> {
        let source = String::from_utf8(text).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = valid.split(|byte| *byte == b'\n').count();
            Failure::bad_request(format!("{name}, line {line}: it is not UTF-8; {CONVERT_HINT}"))
        })?;
        let SplitTemplate { syntax, body, ending } = header::split(&source)
            .map_err(|why| Failure::bad_request(format!("{name}, line 1: {why}")))?;
        let lines_skipped = usize::from(body.len() < source.len());
        let locate = |error: TemplateError| {
            format!("{name}, line {}: {}", error.line + lines_skipped, error.why)
        };
        let refuse = |mistake| Failure::bad_request(locate(mistake));
        let literals = ExtractedJinjaLiterals::extract(body, &syntax).map_err(refuse)?;
        let program = CompiledTemplate::compile(&literals, &syntax).map_err(refuse)?;
        let findings = name_check::check(&program, &literals, &environment()).map_err(refuse)?;
        for warning in findings.warnings {
            output.note(&format!("warning: {}", locate(warning)));
        }
        let suspect_prefixes = findings
            .suspect_prefixes
            .into_iter()
            .map(|(prefix, why)| (prefix, locate(why)))
            .collect();
        let ending = ending.to_owned();
        Ok(Self {
            name: name.to_owned(),
            source_bytes: source.len(),
            syntax,
            literals,
            ending,
            lines_skipped,
            suspect_prefixes,
        })
    }

    /// Renders the template. Returns the text, and `snapshot` with the keys that were read for it.
    pub(crate) fn fill(
        &mut self,
        mut snapshot: LazyKeyValueSnapshot,
        node: &NodeName,
    ) -> (Result<Vec<u8>, RenderError>, LazyKeyValueSnapshot) {
        for key in self.literal_keys() {
            snapshot.expect(&key);
        }
        let shared = Arc::new(Mutex::new(snapshot));
        let filled = self.evaluate_exactly(&shared, node);
        let snapshot = Arc::into_inner(shared).expect("the functions hold it only weakly");
        let snapshot = snapshot.into_inner().expect("no holder panics");
        let has_read = !snapshot.to_watch().is_empty();
        let filled = filled.map_err(|error| self.explain(&error, has_read));
        (self.check_suspect_prefixes(&snapshot).and(filled), snapshot)
    }

    /// Fails if the template has called `keys()` with a prefix that looks like a mistake, and no
    /// key has that prefix. A prefix that has once had keys is evidently intended, and is not
    /// checked again.
    fn check_suspect_prefixes(
        &mut self,
        snapshot: &LazyKeyValueSnapshot,
    ) -> Result<(), RenderError> {
        self.suspect_prefixes.retain(|(prefix, _)| snapshot.below(prefix).next().is_none());
        let was_read = |prefix: &String| snapshot.covers(&Selection::Prefix(prefix.clone()));
        match self.suspect_prefixes.iter().find(|(prefix, _)| was_read(prefix)) {
            Some((_, why)) => Err(RenderError::Template(Failure::bad_request(why.clone()).into())),
            None => Ok(()),
        }
    }

    /// Returns the keys and prefixes that the template spells out, in any of its branches.
    pub(crate) fn literal_selections(&self) -> Vec<Selection> {
        let arguments = self.literals.arguments.iter();
        let prefixes = arguments
            .filter(|argument| argument.position == 0 && argument.callee == "keys")
            .filter(|argument| check_prefix(&argument.text).is_ok())
            .map(|argument| Selection::Prefix(argument.text.clone()));
        self.literal_keys().map(Selection::Key).chain(prefixes).collect()
    }

    fn literal_keys(&self) -> impl Iterator<Item = Key> {
        let first_arguments =
            self.literals.arguments.iter().filter(|argument| argument.position == 0);
        let names = first_arguments
            .filter(|argument| ["key", "exists"].contains(&argument.callee.as_str()));
        names.filter_map(|argument| Key::try_from(argument.text.as_str()).ok())
    }

    /// Evaluates the template with the real values of all keys that it uses. The first evaluations
    /// may use dummy values for unread keys, to learn which keys to fetch together. A result that
    /// used a dummy value is discarded.
    fn evaluate_exactly(
        &self,
        snapshot: &Arc<Mutex<LazyKeyValueSnapshot>>,
        node: &NodeName,
    ) -> Result<Vec<u8>, Error> {
        let memory = MemoryLimit::start();
        for _ in 0..GUESSING_ROUNDS_MAX {
            let has_guessed = Arc::new(AtomicBool::new(false));
            let outcome = self.evaluate(snapshot, Some(Arc::clone(&has_guessed)), node, &memory);
            if !has_guessed.load(Ordering::Relaxed) {
                return outcome;
            }
        }
        self.evaluate(snapshot, None, node, &memory)
    }

    fn evaluate(
        &self,
        snapshot: &Arc<Mutex<LazyKeyValueSnapshot>>,
        has_guessed: Option<Arc<AtomicBool>>,
        node: &NodeName,
        memory: &MemoryLimit,
    ) -> Result<Vec<u8>, Error> {
        let mut environment = environment();
        functions::add(&mut environment, snapshot, has_guessed, node);
        let program = CompiledTemplate::compile(&self.literals, &self.syntax)
            .expect("it has compiled before")
            .adapted(&self.literals);
        let input_bytes = || {
            let snapshot = snapshot.lock().expect("no holder panics");
            let read =
                snapshot.values().iter().map(|(key, value)| key.as_str().len() + value.len());
            self.source_bytes + read.sum::<usize>()
        };
        let outcome = memory.enforce(input_bytes, |steps| {
            environment.set_fuel(Some(steps));
            let mut text = program.run(&environment)?;
            header::restore_ending(&mut text, &self.ending);
            Ok(text)
        });
        let text = outcome.map_err(|error| {
            if error.kind() != ErrorKind::UndefinedError {
                return error;
            }
            let clearer = program.without_index_checks().run(&environment).err();
            clearer.filter(|clearer| clearer.line() == error.line()).unwrap_or(error)
        })?;
        arguments::check_length(text.len())?;
        Ok(text.into_bytes())
    }

    /// Converts MiniJinja's error into one that names the template's line, and says whether the
    /// template or a key's value is at fault. `has_read` is whether the template has read any key.
    /// If it has not, no value can be at fault.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the library may add kinds")]
    fn explain(&self, error: &Error, has_read: bool) -> RenderError {
        let line = error.line().map(|line| line + self.lines_skipped);
        let line = line.map(|line| format!(", line {line}")).unwrap_or_default();
        let locate = |why: &str| format!("{}{line}: {why}", self.name);
        let located =
            |cause: &CliError| CliError { message: locate(&cause.message), ..cause.clone() };
        let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
        match causes.find_map(|cause| cause.downcast_ref::<RenderError>()) {
            Some(RenderError::Read(cli_error)) => return RenderError::Read(cli_error.clone()),
            Some(RenderError::Data(cli_error)) => return RenderError::Data(located(cli_error)),
            Some(RenderError::Template(cli_error)) => {
                return RenderError::Template(located(cli_error));
            }
            None => {}
        }
        let (code, why) = match error.kind() {
            ErrorKind::OutOfFuel => {
                (ErrorCode::TooLarge, format!("the evaluation takes more than {STEPS_MAX} steps"))
            }
            ErrorKind::WriteFailure => {
                (ErrorCode::TooLarge, format!("the text is longer than {TEXT_BYTES_MAX} bytes"))
            }
            _ => (ErrorCode::BadRequest, describe(error)),
        };
        let cli_error = CliError::from(Failure::new(code, locate(&why)));
        match error.kind() {
            ErrorKind::UnknownFilter
            | ErrorKind::UnknownFunction
            | ErrorKind::UnknownTest
            | ErrorKind::TooManyArguments
            | ErrorKind::MissingArgument => RenderError::Template(cli_error),
            _ if has_read => RenderError::Data(cli_error),
            _ => RenderError::Template(cli_error),
        }
    }
}

fn describe(error: &Error) -> String {
    let kind = error.kind();
    error.detail().map_or_else(|| kind.to_string(), |detail| format!("{kind}: {detail}"))
}

/// Returns a MiniJinja environment for configuration files: nothing is escaped, and printing an
/// undefined value is an error.
fn environment<'a>() -> Environment<'a> {
    let mut environment = Environment::new();
    filters::add(&mut environment);
    operators::add(&mut environment);
    predicates::add(&mut environment);
    environment.set_unknown_method_callback(methods::call);
    environment.add_function("dict", maps::dict);
    environment.add_function("joiner", minijinja_contrib::globals::joiner);
    environment.add_function("namespace", nesting::namespace);
    environment.add_function("range", range::range);
    // MiniJinja's `debug()` would print values of any size, without counting steps.
    environment.remove_global("debug");
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    environment.set_fuel(Some(STEPS_MAX));
    // In debug mode, errors name the value that is undefined.
    environment.set_debug(true);
    environment
}
