//! What the processes of a store consume, by `/proc`.

use std::time::{Duration, Instant};
use std::{fs, io, thread};

/// The unit of times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// Process ids, with commas between them.
#[derive(Clone, Copy)]
pub(crate) struct ServerProcesses<'a>(pub(crate) &'a str);

/// Sums over all processes.
pub(crate) struct ServerUsage {
    pub(crate) seconds: f64,
    pub(crate) cpu_seconds: f64,
    pub(crate) written_bytes: f64,
}

impl ServerProcesses<'_> {
    /// Waits for the end of earlier work in the background, and measures `work`.
    pub(crate) fn measure(self, work: impl FnOnce() -> io::Result<()>) -> io::Result<ServerUsage> {
        for _ in 0..50 {
            let before = self.ticks()?;
            pause_until(Instant::now() + 20 * TICK);
            if self.ticks()? - before <= 2.0 {
                break;
            }
        }
        let ticks = self.ticks()?;
        let written = self.written()?;
        let begun = Instant::now();
        work()?;
        Ok(ServerUsage {
            seconds: begun.elapsed().as_secs_f64(),
            cpu_seconds: (self.ticks()? - ticks) * TICK.as_secs_f64(),
            written_bytes: self.written()? - written,
        })
    }

    /// Returns the MiB by which `work` raises the resident memory of the last process at its peak.
    pub(crate) fn growth_of_last(self, work: impl FnOnce() -> io::Result<()>) -> io::Result<f64> {
        const RESET_PEAK: &str = "5";
        let last = Self(self.0.rsplit(',').next().unwrap_or_default());
        let peak_kib = || {
            last.sum("status", |text| {
                let line = text.lines().find_map(|it| it.strip_prefix("VmHWM:"))?;
                line.split_whitespace().next()?.parse().ok()
            })
        };
        fs::write(format!("/proc/{}/clear_refs", last.0), RESET_PEAK)?;
        let before = peak_kib()?;
        work()?;
        Ok((peak_kib()? - before) / 1_024.0)
    }

    /// `utime` and `stime` of proc_pid_stat(5).
    fn ticks(self) -> io::Result<f64> {
        self.sum("stat", |text| {
            let fields = text.rsplit_once(") ")?.1.split(' ');
            fields.skip(11).take(2).map(|ticks| ticks.parse::<f64>().ok()).sum()
        })
    }

    fn written(self) -> io::Result<f64> {
        self.sum("io", |text| {
            text.lines().find_map(|it| it.strip_prefix("write_bytes: "))?.parse().ok()
        })
    }

    fn sum(self, file: &str, figure: impl Fn(&str) -> Option<f64>) -> io::Result<f64> {
        let of_process = |pid| {
            let path = format!("/proc/{pid}/{file}");
            let figure = fs::read_to_string(&path).ok().and_then(|text| figure(&text));
            figure.ok_or_else(|| io::Error::other(format!("can't read {path}")))
        };
        self.0.split(',').map(of_process).sum()
    }
}

pub(crate) fn pause_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}
