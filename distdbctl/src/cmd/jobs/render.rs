//! `render`: keeps a file up to date with keys.
//!
//! Each pass renders the [`template_file`] with a snapshot of the keys, and writes that [`content`]
//! to the [`output_file`], which runs the [`hooks`].

mod content;
mod flags;
mod hooks;
mod output_file;
pub(crate) mod plain_template;
mod template_file;

use std::time::{Duration, Instant};

use crate::cmd::jobs::key_follower::KeyFollower;
use crate::cmd::jobs::render::content::RenderContent;
use crate::cmd::jobs::render::hooks::RenderHooks;
use crate::cmd::jobs::render::output_file::RenderOutputFile;
use crate::cmd::jobs::render::template_file::TemplateFile;
use crate::connect::change_watcher::ChangeWaitOutcome;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::process::child::{self, ChildCommandRunner};
use crate::process::signals::{ProcessTermination, UnixSignalReader};
use crate::template::render_error::RenderError;

pub(crate) use flags::RenderArgs;

/// The initial and the maximum backoff before a failed write, check or reload is retried.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

/// The interval for polling whether the output file was deleted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn render(
    globals: &GlobalFlags,
    args: &RenderArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    // Load the template first. Its path may name an inherited file descriptor, such as `/dev/fd/3`,
    // and `RenderOutputFile::new` closes those.
    let template = TemplateFile::load(args, output)?;
    let target = RenderOutputFile::new(args)?;
    let keys = KeyFollower::new(globals, template.selections(), args.first_read)?;
    let shell = child::shell("");
    let runner = ChildCommandRunner::new(&shell, output.style())?;
    let signals = runner.signals;
    let mut render_loop = RenderLoop {
        args,
        content: RenderContent::new(globals, args, template, keys, signals),
        target,
        hooks: RenderHooks::new(runner, args.command_timeout, output.style()),
        signals,
        is_first: true,
        retry: None,
        last_warning: None,
    };
    let end = if args.once { render_loop.once(output) } else { render_loop.follow(output) };
    // The marker file stays, so the next `render` repeats a reload that ends only here.
    render_loop.hooks.await_reload(&mut || false);
    end.map(ProcessTermination::reach)
}

/// The state that `render` keeps between passes. A pass reads the keys and updates the output file.
struct RenderLoop<'a> {
    args: &'a RenderArgs,
    content: RenderContent<'a>,
    target: RenderOutputFile<'a>,
    hooks: RenderHooks<'a>,
    signals: &'static UnixSignalReader,
    /// `true` until `render` has completed its first attempt to update the output file.
    is_first: bool,
    /// After a failed update of the output file: when to retry, and the current backoff.
    retry: Option<(Instant, Duration)>,
    /// The last printed warning, kept so that it is not repeated.
    last_warning: Option<String>,
}

impl RenderLoop<'_> {
    fn once(&mut self, output: &mut CliOutputStreams) -> Result<ProcessTermination, CliError> {
        let text = self.fill(output).map_err(RenderError::into_cli_error)?;
        let verdict = self.target.update(&text, &mut self.hooks, &mut || false, output)?;
        if verdict == CliExitCode::DONE {
            let exit = self.target.reload_if_due(&mut self.hooks, &mut || false)?;
            return Ok(ProcessTermination::With(exit));
        }
        // An earlier text may have been written without a successful reload.
        if self.signals.ending().is_none() {
            self.target.reload_if_due(&mut self.hooks, &mut || false)?;
        }
        if let Some(signal) = self.signals.ending() {
            return Ok(ProcessTermination::By(signal));
        }
        output.note(&self.rejection(verdict));
        Ok(ProcessTermination::With(CliExitCode::FOUND_SOMETHING))
    }

    /// Renders the template, which may take seconds. A signal has to wait only if a reload must get
    /// it.
    fn fill(&mut self, output: &CliOutputStreams) -> Result<Vec<u8>, RenderError> {
        if self.hooks.is_reloading() {
            return self.content.fill(output);
        }
        self.signals.killable(|| self.content.fill(output))
    }

    fn follow(&mut self, output: &mut CliOutputStreams) -> Result<ProcessTermination, CliError> {
        self.signals.keep_hangups();
        loop {
            let cause = self.wait(output)?;
            if let ChangeWaitOutcome::Interrupted(signal) = cause {
                return Ok(ProcessTermination::By(signal));
            }
            let has_hung_up = self.content.take_hangup(output);
            // A running reload may have moved the file away.
            let is_restored = !self.hooks.is_reloading() && self.target.restore(output);
            // Render even without a change if it is time for a retry. Also do the first render at
            // once if the user allows stale data. Normally it waits for the watches to start, which
            // needs a quorum.
            let is_due = self.retry.is_some_and(|(at, _)| at <= Instant::now())
                || self.is_first && self.args.first_read.may_be_stale();
            if cause == ChangeWaitOutcome::Changed || has_hung_up || is_restored || is_due {
                self.pass(output)?;
            }
        }
    }

    /// Waits until a key that the template uses changes. Except before the first render, it then
    /// waits for a pause of `--settle` in the changes, but at most ten times that long.
    ///
    /// Also returns when it is time to retry, or to check that the output file exists.
    fn wait(&mut self, output: &CliOutputStreams) -> Result<ChangeWaitOutcome, CliError> {
        let look_at = Instant::now() + POLL_INTERVAL;
        let until = self.retry.map_or(look_at, |(at, _)| at.min(look_at));
        let cause = self.content.wait(until, output)?;
        let latest = Instant::now() + self.args.settle * 10;
        while !self.is_first && cause == ChangeWaitOutcome::Changed && Instant::now() < latest {
            let until = latest.min(Instant::now() + self.args.settle);
            match self.content.wait(until, output)? {
                ChangeWaitOutcome::Changed => {}
                ChangeWaitOutcome::Due => break,
                interrupted @ ChangeWaitOutcome::Interrupted(_) => return Ok(interrupted),
            }
        }
        Ok(cause)
    }

    /// Renders the template, updates the output file and runs the reload, or prints why it can't.
    /// Returns an error only if retrying would not help.
    fn pass(&mut self, output: &mut CliOutputStreams) -> Result<(), CliError> {
        let pause =
            self.retry.take().map_or(RETRY_PAUSES.0, |(_, pause)| RETRY_PAUSES.1.min(pause * 2));
        let file = self.target.name();
        let is_written = match self.fill(output) {
            Ok(text) => {
                let written = self.write(&text, output);
                self.retry_after_failure(written, pause, output)?
            }
            Err(RenderError::Read(error)) if self.hooks.is_reloading() => {
                self.content.tolerate(error, output)?;
                false
            }
            Err(RenderError::Read(error)) => return self.content.tolerate(error, output),
            Err(RenderError::Template(error)) if self.is_first => return Err(error),
            Err(RenderError::Template(error) | RenderError::Data(error)) => {
                self.warn(format!("{error}; {file} stays as it is"), output);
                false
            }
        };
        // Run a pending reload in any case: an earlier text may have had no successful one.
        let reloaded = self.reload(output);
        if is_written {
            let is_current = self.retry_after_failure(reloaded, pause, output)?;
            if is_current && !self.hooks.is_reloading() && self.last_warning.take().is_some() {
                output.note(&format!("{file} is up to date again"));
            }
        } else if reloaded != Ok(None) {
            self.retry = Some((Instant::now() + pause, pause));
        }
        self.is_first = false;
        Ok(())
    }

    /// Runs `--check` on the rendered `text`, and writes the output file. Returns a warning if the
    /// check has failed.
    fn write(
        &mut self,
        text: &[u8],
        output: &mut CliOutputStreams,
    ) -> Result<Option<String>, CliError> {
        let notes = CliOutputStreams::with_style(output.style());
        let is_newer_waiting = &mut || self.content.has_changed_from(text, &notes);
        let verdict = self.target.update(text, &mut self.hooks, is_newer_waiting, output)?;
        Ok((verdict != CliExitCode::DONE).then(|| self.rejection(verdict)))
    }

    /// Runs or awaits a pending reload, but only until the next pass is due. Returns a warning if
    /// the reload has failed.
    fn reload(&mut self, output: &CliOutputStreams) -> Result<Option<String>, CliError> {
        if self.signals.ending().is_some() {
            return Ok(None);
        }
        let is_retry_due = || self.retry.is_some_and(|(at, _)| at <= Instant::now());
        let is_pass_due = &mut || self.content.has_change(output) || is_retry_due();
        let code = self.target.reload_if_due(&mut self.hooks, is_pass_due)?.code();
        Ok((code != 0).then(|| format!("the reload failed with exit code {code}; retrying")))
    }

    /// Takes the `outcome` of a step, and returns whether it is a success. After a failure that may
    /// pass, it warns, and plans a retry after `pause`.
    fn retry_after_failure(
        &mut self,
        outcome: Result<Option<String>, CliError>,
        pause: Duration,
        output: &CliOutputStreams,
    ) -> Result<bool, CliError> {
        let warning = match outcome {
            Ok(None) => return Ok(true),
            Ok(Some(warning)) => warning,
            // In the first pass, an unwritable file is a configuration error. Later it is probably
            // temporary, such as a full disk.
            Err(error)
                if error.code == CliErrorCode::Own(LocalErrorCode::Output) && !self.is_first =>
            {
                error.message
            }
            Err(error) => return Err(error),
        };
        self.warn(warning, output);
        self.retry = Some((Instant::now() + pause, pause));
        Ok(false)
    }

    fn warn(&mut self, warning: String, output: &CliOutputStreams) {
        if self.last_warning.as_ref() != Some(&warning) {
            output.note(&warning);
        }
        self.last_warning = Some(warning);
    }

    fn rejection(&self, exit: CliExitCode) -> String {
        let code = exit.code();
        let file = self.target.name();
        format!("the check failed with exit code {code}; {file} stays as it is")
    }
}
