//! Waits for a daemon that is starting or restarting. This is safe for any request, because nothing
//! has been sent yet.

use std::time::{Duration, Instant};

use crate::client::connection;
use crate::term::flags::Globals;
use crate::term::output::Output;
use crate::term::problem::{Code, OwnCode, Problem};

/// Whether to wait if no daemon answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaits {
    /// Don't wait: a missing daemon is an answer, too.
    Nobody,
    /// Wait for a restarting node, or the machine's first. If other nodes exist but there is no
    /// trace of this one, its name is probably mistyped, so don't wait.
    Known,
    /// Always wait.
    Anyone,
}

impl Awaits {
    /// Whether waiting may solve the problem.
    pub(crate) fn is_worth_it(self, problem: &Problem) -> bool {
        match problem.code {
            Code::Own(OwnCode::NoDaemon) => self != Self::Nobody,
            Code::Own(OwnCode::UnknownNode) => self == Self::Anyone,
            Code::Own(_) | Code::Node(_) => false,
        }
    }
}

/// The first and the longest pause between attempts to connect.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(100));

/// After this long we say what we are waiting for: the name may be wrong.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Tries until a daemon is there, or `deadline` has come.
pub(crate) fn until_there<T>(
    awaits: Awaits,
    deadline: Instant,
    globals: &Globals,
    mut connect: impl FnMut() -> Result<T, Problem>,
) -> Result<T, Problem> {
    let (mut pause, mut word) = (PAUSES.0, Word::default());
    loop {
        let problem = match connect() {
            Err(problem) if awaits.is_worth_it(&problem) => problem,
            outcome => return outcome,
        };
        if Instant::now() + pause >= deadline {
            return Err(problem);
        }
        word.say_in_time(&problem, globals);
        if connection::pause(pause).is_err() {
            return Err(Problem::new(OwnCode::Interrupted, "interrupted"));
        }
        pause = PAUSES.1.min(pause * 2);
    }
}

/// The note that we are waiting, printed once.
#[derive(Debug)]
struct Word {
    due_at: Option<Instant>,
}

impl Default for Word {
    fn default() -> Self {
        Self { due_at: Some(Instant::now() + SILENCE_MAX) }
    }
}

impl Word {
    fn say_in_time(&mut self, problem: &Problem, globals: &Globals) {
        if self.due_at.take_if(|at| Instant::now() >= *at).is_some() {
            let timeout = humantime::format_duration(globals.timeout);
            Output::new(globals).note(&format!("{problem}; waiting for it for up to {timeout}"));
        }
    }
}

/// A period in which a long-running command has no working node.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// When it began, and whether "still waiting" was printed.
    lost: Option<(Instant, bool)>,
}

impl Outage {
    /// Reports a transient problem when it begins, and again after `--timeout`. If the user gave
    /// `--timeout`, it fails then instead. `then` completes "waiting ...".
    pub(crate) fn bear(
        &mut self,
        problem: Problem,
        then: &str,
        globals: &Globals,
        output: &Output,
    ) -> Result<(), Problem> {
        let Some((since, is_long)) = &mut self.lost else {
            self.lost = Some((Instant::now(), false));
            let is_gone =
                problem.code == Code::Own(OwnCode::Disconnected) && globals.host.is_none();
            let why = if is_gone { "the node closed the connection" } else { &problem.message };
            output.note(&format!("{why}; waiting {then}"));
            return Ok(());
        };
        if since.elapsed() < globals.timeout {
            return Ok(());
        }
        if globals.is_timeout_given {
            return Err(problem);
        }
        if !std::mem::replace(is_long, true) {
            let timeout = humantime::format_duration(globals.timeout);
            output.note(&format!(
                "{problem}; still waiting after {timeout} (use --timeout to set a limit)"
            ));
        }
        Ok(())
    }

    /// Ends the outage. Returns whether there was one.
    pub(crate) fn end(&mut self) -> bool {
        self.lost.take().is_some()
    }
}
