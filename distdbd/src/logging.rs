//! Logging to standard error. Under systemd each line begins with its priority: sd-daemon(3).

mod queue;

use std::io::{self, Write};
use std::sync::{Arc, LazyLock};

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::MakeWriterExt;

use crate::args::{Args, LogFormat};
use crate::driver::report::LogEnd;
use crate::logging::queue::Queue;

/// Whether standard error is the journal. The variable alone may be inherited: systemd.exec(5).
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let ours = nix::sys::stat::fstat(io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    ours.is_ok_and(|ours| std::env::var("JOURNAL_STREAM") == Ok(ours))
});

/// `None` if there is no thread for it.
static QUEUE: LazyLock<Option<Arc<Queue>>> = LazyLock::new(|| {
    let report = |lines| tracing::error!(lines, "dropped log lines, because stderr was blocked");
    Queue::start(write_now, report).ok()
});

pub(crate) fn start(args: &Args) {
    let logs = tracing_subscriber::fmt()
        .with_writer(Stderr(Level::INFO).and((|| LogEnd).with_max_level(Level::INFO)))
        .with_max_level(args.log_level)
        .with_target(false)
        .with_ansi(false)
        // It would write them straight to standard error, which may block or panic.
        .log_internal_errors(false);
    match args.log {
        LogFormat::Text => logs.init(),
        LogFormat::Json => logs.json().flatten_event(true).init(),
    }
}

/// Says why the daemon ends. If that can't be written, there is still the exit code.
pub(crate) fn last_words(text: &str) {
    for line in text.split_inclusive('\n') {
        let _ = Stderr(Level::ERROR).write_all(line.as_bytes());
    }
}

/// Waits briefly for the lines that a slow standard error has not taken yet.
pub(crate) fn finish() {
    QUEUE.iter().for_each(|queue| queue.finish());
}

/// There is nowhere to report a failure.
fn write_now(line: &str) {
    let _ = io::stderr().write_all(line.as_bytes());
}

/// A line without control characters or those of bidirectional text, which any user can put into
/// a key or a rule. A log reaches a terminal sooner or later, so this holds for files, too. The
/// escapes are those of JSON, and a line of JSON keeps its meaning.
fn visible(line: &[u8]) -> String {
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

/// Writes lines of one level. Each write is one line.
#[derive(Clone, Copy)]
struct Stderr(Level);

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let priority = match self.0 {
            _ if !*IS_JOURNAL => "",
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            _ => "<7>",
        };
        let text = [priority, &visible(line)].concat();
        match &*QUEUE {
            Some(queue) => queue.push(text),
            None => write_now(&text),
        }
        Ok(line.len())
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
