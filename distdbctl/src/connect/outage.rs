//! Warns the user of a long-running command that no node is available.

use std::time::Instant;

use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

/// Reports the periods in which a long-running command has no working node.
#[derive(Debug, Default)]
pub(crate) struct OutageReporter {
    /// When the current outage (no reachable node) began, and whether the reminder "still waiting"
    /// has been printed for it. `None` if there is no outage.
    lost: Option<(Instant, bool)>,
}

impl OutageReporter {
    /// Decides whether a long-running command goes on after the transient `error`: `Ok` means
    /// retry. The first error of an outage is printed as `ERROR; waiting THEN`, where `then` is a
    /// phrase such as "to resume".
    ///
    /// If the outage outlasts an explicit `--timeout`, the error is returned. If it outlasts the
    /// default timeout, one reminder is printed, and the command keeps waiting.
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
