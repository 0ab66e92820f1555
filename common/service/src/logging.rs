//! Logging to standard error. Under systemd, each line begins with its priority, as described in
//! sd-daemon(3).

use std::io::{self, Write};
use std::sync::LazyLock;

use clap::ValueEnum;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::prelude::*;

use crate::stderr;

/// The format of log lines, as chosen with `--log`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Whether standard error is connected to the systemd journal. `JOURNAL_STREAM` must match its
/// device and inode, because the variable may have been inherited; see systemd.exec(5).
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let ours =
        nix::sys::stat::fstat(io::stderr()).map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
    ours.is_ok_and(|ours| std::env::var("JOURNAL_STREAM") == Ok(ours))
});

/// Parses the value of `--log-level`.
pub fn level(text: &str) -> Result<Level, String> {
    // Also accept "warning" and "err", which are the names that syslog and journalctl use.
    match text.to_ascii_lowercase().as_str() {
        "warning" => Ok(Level::WARN),
        "err" => Ok(Level::ERROR),
        name => name.parse().map_err(|_| "expected error, warn, info, debug or trace".to_owned()),
    }
}

/// Installs the global logger, which writes to standard error.
pub fn start(format: LogFormat, level: Level) {
    start_with_copy(format, level, io::sink);
}

/// Installs the global logger like [`start`], and also writes each line of level `info` or above to
/// a writer that `copy` returns.
pub fn start_with_copy<W: Write + 'static>(format: LogFormat, level: Level, copy: fn() -> W) {
    // Log only distdb's own crates: the HTTP/2 library would log every frame.
    let ours = Targets::new().with_target("distdb", level);
    let logs = tracing_subscriber::fmt()
        .with_writer(StderrWriter(Level::INFO).and(copy.with_max_level(Level::INFO)))
        .with_max_level(level)
        .with_target(false)
        .with_ansi(false)
        // The subscriber would write its own errors straight to standard error, which may block or
        // panic.
        .log_internal_errors(false);
    match format {
        LogFormat::Text => logs.finish().with(ours).init(),
        LogFormat::Json => logs.json().flatten_event(true).finish().with(ours).init(),
    }
}

/// Writes a final error message or a startup warning to standard error, without needing the logger.
/// A write error is ignored, since the exit code still reports a failure.
pub fn last_words(text: &str) {
    for line in text.split_inclusive('\n') {
        let _ = StderrWriter(Level::ERROR).write_all(line.as_bytes());
    }
}

/// Escapes the control characters and bidirectional text marks in a log line, since any user can
/// put them into a key or an access rule. This applies to log files too, because they end up on a
/// terminal sooner or later. The escapes are those of JSON, so a JSON line keeps its meaning.
fn escape_for_terminal(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    let (text, end) = line.strip_suffix('\n').map_or((&*line, ""), |text| (text, "\n"));
    let mut shown = String::with_capacity(line.len());
    for sign in text.chars() {
        let is_unsafe = sign.is_control()
            || matches!(sign, '\u{61c}' | '\u{200e}' | '\u{200f}')
            || matches!(sign, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if is_unsafe && sign != '\t' {
            shown.push_str(&format!(r"\u{:04x}", u32::from(sign)));
        } else {
            shown.push(sign);
        }
    }
    shown + end
}

/// Writes log lines of one level to standard error. Each call of `write` must pass one whole line.
#[derive(Clone, Copy)]
struct StderrWriter(Level);

impl Write for StderrWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let priority = match self.0 {
            _ if !*IS_JOURNAL => "",
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            _ => "<7>",
        };
        stderr::write([priority, &escape_for_terminal(line)].concat());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for StderrWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self(*event.level())
    }
}
