//! The language of `render --jinja`. Its functions read keys while the template is evaluated, so
//! the snapshot knows exactly which keys the text depends on.

mod filters;
mod functions;

use std::error::Error as _;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use common::identity::NodeName;
use common::ops::failure::{ErrorCode, Failure};
use common::text::CONVERT_HINT;
use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior};

use crate::cmd::render::snapshot::Snapshot;
use crate::cmd::render::source::Unfilled;
use crate::term::problem::Problem;

/// Limits time and memory: a step is an instruction, or 64 bytes that are created. It is enough for
/// a few lines for each of 100,000 keys. Unlike a timeout, it is the same on all machines.
const STEPS_MAX: u64 = 5_000_000;

/// Far more than a configuration file has.
const TEXT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// A template without syntax errors.
#[derive(Debug)]
pub(super) struct Jinja {
    name: String,
    source: String,
}

impl Jinja {
    pub(super) fn parse(name: &str, text: Vec<u8>) -> Result<Self, Problem> {
        let source = String::from_utf8(text).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = valid.split(|byte| *byte == b'\n').count();
            Failure::bad_request(format!("{name}, line {line}: it is not UTF-8; {CONVERT_HINT}"))
        })?;
        let jinja = Self { name: name.to_owned(), source };
        let parsed = environment().template_from_named_str(name, &jinja.source).map(drop);
        parsed.map_err(|error| jinja.explain(&error, false).into_problem())?;
        Ok(jinja)
    }

    /// The text, and the snapshot with what was read for it.
    pub(super) fn fill(
        &self,
        snapshot: Snapshot,
        node: &NodeName,
    ) -> (Result<Vec<u8>, Unfilled>, Snapshot) {
        let shared = Arc::new(Mutex::new(snapshot));
        let filled = self.evaluate(&shared, node);
        let snapshot = Arc::into_inner(shared).expect("the functions hold it only weakly");
        let snapshot = snapshot.into_inner().expect("no holder panics");
        let has_read = !snapshot.to_watch().is_empty();
        (filled.map_err(|error| self.explain(&error, has_read)), snapshot)
    }

    fn evaluate(&self, snapshot: &Arc<Mutex<Snapshot>>, node: &NodeName) -> Result<Vec<u8>, Error> {
        let mut environment = environment();
        functions::add(&mut environment, snapshot, node);
        filters::add(&mut environment);
        let mut text = Bounded(Vec::new());
        let template = environment.template_from_named_str(&self.name, &self.source)?;
        template.render_captured_to((), &mut text)?;
        Ok(text.0)
    }

    /// Names the line. If no key was read, the keys can't be the cause.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the library may add kinds")]
    fn explain(&self, error: &Error, has_read: bool) -> Unfilled {
        let line = error.line().map(|line| format!(", line {line}")).unwrap_or_default();
        let locate = |why: &str| format!("{}{line}: {why}", self.name);
        let located = |it: &Problem| Problem { message: locate(&it.message), ..it.clone() };
        let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
        match causes.find_map(|cause| cause.downcast_ref::<Unfilled>()) {
            Some(Unfilled::Read(problem)) => return Unfilled::Read(problem.clone()),
            Some(Unfilled::Data(problem)) => return Unfilled::Data(located(problem)),
            Some(Unfilled::Template(problem)) => return Unfilled::Template(located(problem)),
            None => {}
        }
        let (code, why) = match (error.kind(), error.detail()) {
            (ErrorKind::OutOfFuel, _) => {
                (ErrorCode::TooLarge, format!("the evaluation takes more than {STEPS_MAX} steps"))
            }
            (ErrorKind::WriteFailure, _) => {
                (ErrorCode::TooLarge, format!("the text is longer than {TEXT_BYTES_MAX} bytes"))
            }
            (kind, Some(detail)) => (ErrorCode::BadRequest, format!("{kind}: {detail}")),
            (kind, None) => (ErrorCode::BadRequest, kind.to_string()),
        };
        let problem = Problem::from(Failure::new(code, locate(&why)));
        match error.kind() {
            ErrorKind::UnknownFilter
            | ErrorKind::UnknownFunction
            | ErrorKind::UnknownTest
            | ErrorKind::TooManyArguments
            | ErrorKind::MissingArgument => Unfilled::Template(problem),
            _ if has_read => Unfilled::Data(problem),
            _ => Unfilled::Template(problem),
        }
    }
}

/// Set up for configuration files: nothing is escaped, what is undefined can't be printed, and a
/// line with only a statement leaves no line behind.
fn environment<'a>() -> Environment<'a> {
    let mut syntax = SyntaxConfig::builder();
    syntax.trim_blocks(true).lstrip_blocks(true).keep_trailing_newline(true);
    let mut environment = Environment::new();
    environment.set_syntax(syntax.build().expect("it has the default delimiters"));
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    environment.set_fuel(Some(STEPS_MAX));
    // Errors then name what is undefined.
    environment.set_debug(true);
    environment
}

/// A text of at most [`TEXT_BYTES_MAX`].
struct Bounded(Vec<u8>);

impl Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > TEXT_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
