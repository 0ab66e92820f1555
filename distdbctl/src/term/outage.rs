//! Warns the user of a long-running command that no node is available.

use std::time::Instant;

use crate::term::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

/// Reports the periods in which a long-running command has no working node.
#[derive(Debug, Default)]
pub(crate) struct OutageReporter {
    /// When the current outage began, and whether "still waiting" was printed; `None` outside an
    /// outage.
    lost: Option<(Instant, bool)>,
}

impl OutageReporter {
    /// Handles a transient `error` of a long-running command. The first error of an outage is
    /// printed, followed by "waiting" and the text `then`.
    ///
    /// Once the outage outlasts the timeout, a second message is printed. If the user gave
    /// `--timeout` explicitly, the error is returned instead.
    pub(crate) fn tolerate(
        &mut self,
        error: CliError,
        then: &str,
        globals: &GlobalFlags,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        let Some((since, is_long)) = &mut self.lost else {
            self.lost = Some((Instant::now(), false));
            let is_gone = error.code == CliErrorCode::Own(LocalErrorCode::Disconnected)
                && globals.host.is_none();
            let why = if is_gone { "the node closed the connection" } else { &error.message };
            output.note(&format!("{why}; waiting {then}"));
            return Ok(());
        };
        if since.elapsed() < globals.timeout {
            return Ok(());
        }
        if globals.is_timeout_given {
            return Err(error);
        }
        if !std::mem::replace(is_long, true) {
            let timeout = humantime::format_duration(globals.timeout);
            output.note(&format!(
                "{error}; still waiting after {timeout} (use --timeout to set a limit)"
            ));
        }
        Ok(())
    }

    /// Ends the outage. Returns whether there was one.
    pub(crate) fn end(&mut self) -> bool {
        self.lost.take().is_some()
    }
}
