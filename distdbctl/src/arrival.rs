//! Waits for a daemon that is not there yet: one that starts, or restarts. What was never sent may
//! be sent later, whatever it is.

use std::time::{Duration, Instant};

use crate::args::Globals;
use crate::connection;
use crate::output::Output;
use crate::problem::{Code, OwnCode, Problem};

/// Who is waited for where nobody is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaits {
    /// Nobody: that no daemon is there is an answer, too.
    Nobody,
    /// One that restarts, or the first of the machine; not one of whom nothing is there where
    /// others are: that is most likely a name that was mistyped.
    Known,
    /// Whoever may come.
    Anyone,
}

impl Awaits {
    /// Whether it may be otherwise later.
    pub(crate) fn is_worth_it(self, problem: &Problem) -> bool {
        match problem.code {
            Code::Own(OwnCode::NoDaemon) => self != Self::Nobody,
            Code::Own(OwnCode::UnknownNode) => self == Self::Anyone,
            Code::Own(_) | Code::Node(_) => false,
        }
    }
}

/// Between two looks at the socket, at first and in the end.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(100));

/// Who waits for longer is told what for: the name may be a wrong one.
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

/// What is said to somebody who waits, once.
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

/// The time in which something that lasts has no node that works.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// Since when, and whether that was said to last.
    lost: Option<(Instant, bool)>,
}

impl Outage {
    /// Bears a problem that may pass: says so at first, and again once it has lasted for `--timeout`;
    /// where somebody has given that, it is the end. `then` is what it waits for.
    pub(crate) fn bear(
        &mut self,
        problem: Problem,
        then: &str,
        globals: &Globals,
        output: &Output,
    ) -> Result<(), Problem> {
        let Some((since, is_long)) = &mut self.lost else {
            self.lost = Some((Instant::now(), false));
            let is_gone = problem.code == Code::Own(OwnCode::Disconnected);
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

    /// It is over. Tells whether there was one.
    pub(crate) fn end(&mut self) -> bool {
        self.lost.take().is_some()
    }
}
