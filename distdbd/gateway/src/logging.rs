//! Logging to standard error, in the same format as `distdbd`.

use std::io::{self, Write};
use std::sync::LazyLock;

use clap::ValueEnum;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::prelude::*;

/// How logs look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Starts the log. It leaves out what libraries say: HTTP/2 would log each frame.
pub fn start(format: LogFormat, level: Level) {
    let ours = Targets::new().with_target("distdb_etcd", level);
    let logs = tracing_subscriber::fmt()
        .with_writer(Stderr(Level::INFO))
        .with_max_level(level)
        .with_target(false)
        .with_ansi(false)
        // It would report them on the standard error that it could not write to, and panic.
        .log_internal_errors(false);
    match format {
        LogFormat::Text => logs.finish().with(ours).init(),
        LogFormat::Json => logs.json().flatten_event(true).finish().with(ours).init(),
    }
}

/// Says why the program ends. If that can't be written, there is still the exit code.
pub fn last_words(text: &str) {
    for line in text.split_inclusive('\n') {
        let _ = Stderr(Level::ERROR).write_all(line.as_bytes());
    }
}

/// Whether standard error is the journal. The variable alone may be inherited: systemd.exec(5).
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let ours = nix::sys::stat::fstat(io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    ours.is_ok_and(|ours| std::env::var("JOURNAL_STREAM") == Ok(ours))
});

/// Writes lines of one level; in the journal, after their priority: sd-daemon(3).
#[derive(Clone, Copy)]
struct Stderr(Level);

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let priority: &[u8] = match self.0 {
            _ if !*IS_JOURNAL => b"",
            Level::ERROR => b"<3>",
            Level::WARN => b"<4>",
            Level::INFO => b"<6>",
            _ => b"<7>",
        };
        io::stderr().write_all(&[priority, line].concat()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for Stderr {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self(*event.level())
    }
}
