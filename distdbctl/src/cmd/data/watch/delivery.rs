//! Delivers changes: prints them, or runs a command for them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use distdb_protocol::key::Key;
use distdb_protocol::ops::watching::WatchEvent;
use nix::sys::signal::Signal;
use serde::Serialize;

use crate::cmd::data::watch::flags::{WatchArgs, WatchCommandErrorPolicy, WatchExecGranularity};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::CliOutputStreams;
use crate::output::answer::{self, CommandOutput, PrintableAnswer, TextOutput};
use crate::process::child::ChildCommandRunner;
use crate::process::signals::{ProcessTermination, UnixSignalReader};
use crate::process::waiting;

/// The pause before rerunning a failed command; it doubles after each failure.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The longest pause before `watch` reruns a failed command. It is short, so that the watch
/// recovers soon after the cause is fixed.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Changes that are delivered together: those of one revision, or of several pending revisions.
#[derive(Debug, Clone)]
pub(super) struct WatchChangeBatch {
    pub(super) events: Vec<WatchEvent>,
    /// Once this batch is delivered, the watch has delivered all changes up to and including this
    /// revision.
    revision: u64,
    /// One revision can change many keys. If this batch has only some of the changes of
    /// `revision + 1`, this is the key of the last one that it has.
    last: Option<Key>,
}

impl WatchChangeBatch {
    pub(super) fn new(events: Vec<WatchEvent>, revision: u64) -> Self {
        Self { events, revision, last: None }
    }

    pub(super) fn append(&mut self, events: Vec<WatchEvent>, revision: u64) {
        self.events.extend(events);
        self.revision = revision;
    }

    /// Keeps only the first `count` changes. Also moves the batch's resume position (`revision` and
    /// `last`) back, so that a resumed watch delivers the dropped changes.
    fn truncate(&mut self, count: usize) {
        let left = self.events.iter().skip(count).map(|event| event.revision.saturating_sub(1));
        self.revision = left.chain([self.revision]).min().expect("there is the last");
        self.events.truncate(count);
        let is_cut = |event: &&WatchEvent| event.revision == self.revision + 1;
        self.last = self.events.iter().rfind(is_cut).map(|event| event.key.clone());
    }
}

/// The result of delivering a batch: how far it was handled, and whether the watch ends.
#[derive(Debug)]
pub(super) struct WatchDeliveryOutcome {
    /// The position to save in the `--cursor` file; `None` leaves the file unchanged. It consists
    /// of the last completely handled revision and, if the following revision was handled in part,
    /// the last key handled there.
    pub(super) handled: Option<(u64, Option<Key>)>,
    /// `Some` if the watch is over: the exit code or signal with which `distdbctl` must end.
    pub(super) end: Option<ProcessTermination>,
}

/// Prints changes or passes them to the user's command, and counts them for `--count`.
pub(super) struct WatchChangeConsumer<'a> {
    watch: &'a WatchArgs,
    runner: Option<ChildCommandRunner<'a>>,
    left: Option<u64>,
    /// Whether the current changes must all be delivered, even if that exceeds `--count`.
    ///
    /// This is set for the initial listing of keys (`--initial`), if a `--cursor` file is used.
    /// That file can't record a position in the middle of the listing.
    pub(super) is_indivisible: bool,
}

impl<'a> WatchChangeConsumer<'a> {
    pub(super) fn new(watch: &'a WatchArgs, output: &CliOutputStreams) -> Result<Self, CliError> {
        let words = watch.command.as_slice();
        let is_run = !words.is_empty();
        let runner = is_run.then(|| ChildCommandRunner::new(words, output.style())).transpose()?;
        Ok(Self { watch, runner, left: watch.count, is_indivisible: false })
    }

    /// Returns the reader of caught signals. Signals are caught only if the watch runs a command.
    pub(super) fn signals(&self) -> Option<&UnixSignalReader> {
        self.runner.as_ref().map(|runner| runner.signals)
    }

    /// Whether as many changes have been delivered as `--count` asks for.
    pub(super) fn is_done(&self) -> bool {
        self.left == Some(0)
    }

    pub(super) fn take(
        &mut self,
        mut batch: WatchChangeBatch,
        output: &mut CliOutputStreams,
    ) -> Result<WatchDeliveryOutcome, CliError> {
        if let Some(left) = self.left.filter(|_| !self.is_indivisible) {
            batch.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        }
        self.left = self.left.map(|left| left.saturating_sub(batch.events.len() as u64));
        let mut delivered = batch.clone();
        let ended = match &self.runner {
            None => print(&batch.events, output).map(|()| None)?,
            Some(runner) => {
                WatchCommandRunner { watch: self.watch, runner, output }.handle(batch)?
            }
        };
        Ok(match ended {
            Some((end, handled)) => {
                delivered.truncate(handled);
                // Save the progress in the `--cursor` file, unless the changes belong to the
                // initial listing of keys. The file can't record a position within that listing.
                let is_noted = handled > 0 && !self.is_indivisible;
                let handled = is_noted.then_some((delivered.revision, delivered.last));
                WatchDeliveryOutcome { handled, end: Some(end) }
            }
            None => {
                let is_over = self.is_done() && !self.is_indivisible;
                let end = is_over.then_some(ProcessTermination::With(CliExitCode::DONE));
                WatchDeliveryOutcome { handled: Some((delivered.revision, delivered.last)), end }
            }
        })
    }
}

/// Runs the user's command for the changes of one batch.
struct WatchCommandRunner<'a> {
    watch: &'a WatchArgs,
    runner: &'a ChildCommandRunner<'a>,
    output: &'a CliOutputStreams,
}

impl WatchCommandRunner<'_> {
    /// Runs the command for `batch`. If the watch must stop, returns how the process ends, and how
    /// many changes were handled.
    fn handle(
        &self,
        batch: WatchChangeBatch,
    ) -> Result<Option<(ProcessTermination, usize)>, CliError> {
        let revisions: Vec<u64> = batch.events.iter().map(|event| event.revision).collect();
        let all = revisions.len();
        let events = match self.watch.deliver {
            WatchExecGranularity::Each => batch.events,
            WatchExecGranularity::Latest => last_of_each_key(batch.events),
            WatchExecGranularity::Batch if batch.events.is_empty() => return Ok(None),
            WatchExecGranularity::Batch => {
                return Ok(self.run_for_all(&batch)?.map(|end| (end, 0)));
            }
        };
        for (before, event) in events.into_iter().enumerate() {
            let undone = event.revision;
            let Some(end) = self.run_for(event)? else { continue };
            let handled = if self.watch.deliver == WatchExecGranularity::Each {
                before
            } else {
                // With `--deliver latest`, superseded changes were dropped, so the index is not
                // that of the batch. A binary search won't do: the revisions of different
                // replication modes are unrelated, so the list may be unsorted.
                revisions.iter().position(|revision| *revision >= undone).unwrap_or(all)
            };
            return Ok(Some((end, handled)));
        }
        Ok(None)
    }

    fn run_for(&self, event: WatchEvent) -> Result<Option<ProcessTermination>, CliError> {
        let variables = [
            ("DISTDB_EVENT", event.kind.as_str().to_owned()),
            ("DISTDB_KEY", event.key.as_str().to_owned()),
            ("DISTDB_REVISION", event.revision.to_string()),
        ];
        let value = answer::value(&event.value, &event.value_b64)?.unwrap_or_default();
        self.run(&variables, &value)
    }

    fn run_for_all(
        &self,
        batch: &WatchChangeBatch,
    ) -> Result<Option<ProcessTermination>, CliError> {
        let variables = [
            ("DISTDB_COUNT", batch.events.len().to_string()),
            ("DISTDB_REVISION", batch.revision.to_string()),
        ];
        let mut lines = Vec::new();
        for event in &batch.events {
            serde_json::to_writer(&mut lines, event).expect("strings and numbers serialize");
            lines.push(b'\n');
        }
        self.run(&variables, &lines)
    }

    /// Runs the command, and applies `--on-error` if it fails. Returns `Some` if the watch must
    /// stop; the changes of this run then don't count as handled.
    fn run(
        &self,
        variables: &[(&str, String)],
        input: &[u8],
    ) -> Result<Option<ProcessTermination>, CliError> {
        let mut pause = PAUSE_MIN;
        loop {
            let exit = self.runner.run(variables, input.to_vec())?;
            let signal = self.runner.signals.ending();
            let is_done = exit == CliExitCode::DONE;
            if let Some(signal) = signal {
                let end = if is_done {
                    ProcessTermination::By(signal)
                } else {
                    ProcessTermination::With(exit)
                };
                // An interrupted command may exit with 0 from a trap, without having done its work.
                return Ok(Some(end));
            }
            let code = exit.code();
            match self.watch.on_error {
                WatchCommandErrorPolicy::Retry
                | WatchCommandErrorPolicy::Skip
                | WatchCommandErrorPolicy::Stop
                    if is_done =>
                {
                    return Ok(None);
                }
                WatchCommandErrorPolicy::Stop => {
                    return Ok(Some(ProcessTermination::With(exit)));
                }
                WatchCommandErrorPolicy::Skip => {
                    self.output.note(&format!("the command exited with {code}; skipped"));
                    return Ok(None);
                }
                WatchCommandErrorPolicy::Retry => {
                    let shown = humantime::format_duration(pause);
                    self.output
                        .note(&format!("the command exited with {code}; retrying in {shown}"));
                    if let Some(signal) = self.sleep_unless_signalled(pause) {
                        return Ok(Some(ProcessTermination::By(signal)));
                    }
                    pause = PAUSE_MAX.min(pause * 2);
                }
            }
        }
    }

    /// Sleeps for `pause`. If a terminating signal arrives, returns it at once.
    fn sleep_unless_signalled(&self, pause: Duration) -> Option<Signal> {
        let until = Instant::now() + pause;
        while Instant::now() < until {
            waiting::until_readable_by([self.runner.signals.as_fd()], Some(until));
            if let Some(signal) = self.runner.signals.ending() {
                return Some(signal);
            }
        }
        None
    }
}

/// The newest change of each key, in the order of their revisions.
fn last_of_each_key(events: Vec<WatchEvent>) -> Vec<WatchEvent> {
    let mut seen = BTreeSet::new();
    let newest_first = events.into_iter().rev();
    let mut last: Vec<_> = newest_first.filter(|event| seen.insert(event.key.clone())).collect();
    last.reverse();
    last
}

fn print(events: &[WatchEvent], output: &mut CliOutputStreams) -> Result<(), CliError> {
    for event in events {
        output.answer(event).map(drop)?;
    }
    output.flush()
}

impl PrintableAnswer for WatchEvent {
    fn text(&self) -> Result<TextOutput, CliError> {
        let value = answer::value(&self.value, &self.value_b64)?;
        let previous = answer::value(&self.previous, &self.previous_b64)?;
        let name = [self.kind.as_str().as_bytes(), self.key.as_bytes()].map(<[u8]>::to_vec);
        // The columns are kind, key, value and previous value. If there is only a previous value,
        // as after a deletion, print an empty value so that the columns stay in place.
        let value = value.or(previous.as_ref().map(|_| Vec::new()));
        Ok(TextOutput::Cells(vec![name.into_iter().chain(value).chain(previous).collect()]))
    }
}

/// The JSON output of `--progress`: the revision up to which all changes have been printed.
#[derive(Serialize)]
struct WatchProgressLine {
    progress: u64,
}

pub(super) fn print_progress(progress: u64, output: &mut CliOutputStreams) -> Result<(), CliError> {
    let text =
        TextOutput::Cells(vec![vec![b"progress".to_vec(), progress.to_string().into_bytes()]]);
    output.answer(&CommandOutput::new(text, WatchProgressLine { progress }))?;
    output.flush()
}

#[cfg(test)]
mod tests {
    use distdb_protocol::ops::bytes;
    use distdb_protocol::ops::watching::EventKind;
    use distdb_protocol::value::Value;

    use super::*;

    fn put(key: &str, revision: u64) -> WatchEvent {
        let (value, value_b64) = bytes::split(Value::default());
        let key = Key::try_from(key).unwrap();
        let kind = EventKind::Put;
        WatchEvent {
            kind,
            key,
            value,
            value_b64,
            previous: None,
            previous_b64: None,
            revision,
            by: None,
        }
    }

    fn summary(events: &[WatchEvent]) -> Vec<(&str, u64)> {
        events.iter().map(|event| (event.key.as_str(), event.revision)).collect()
    }

    #[test]
    fn the_latest_of_a_key_stands_for_those_before() {
        let events = vec![put("a", 1), put("b", 1), put("a", 2), put("c", 3)];
        assert_eq!(summary(&last_of_each_key(events)), [("b", 1), ("a", 2), ("c", 3)]);
    }

    /// A revision counts as handled only if all its changes are.
    #[test]
    fn a_revision_that_is_cut_is_not_handled() {
        let mut batch = WatchChangeBatch::new(vec![put("a", 4), put("b", 5), put("c", 5)], 5);
        batch.append(vec![put("d", 8)], 9);
        batch.truncate(4);
        assert_eq!((batch.events.len(), batch.revision), (4, 9));
        batch.truncate(3);
        assert_eq!((batch.events.len(), batch.revision), (3, 7));
        batch.truncate(2);
        assert_eq!((batch.events.len(), batch.revision), (2, 4));
        batch.truncate(0);
        assert_eq!(batch.revision, 3);
    }
}
