//! Startup and shutdown for distdb's servers: signal handling, and reports to systemd.

use std::io;
use std::process::ExitCode;

use nix::sys::signal::{SIGHUP, SIGINT, SIGTERM, SigSet};
use sd_notify::NotifyState;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::{signals, stderr};

/// Runs the `main` of a server with non-blocking logging, and flushes the log at the end.
///
/// A slow startup can be interrupted: SIGTERM, SIGINT and SIGQUIT end the process at once until
/// this thread calls [`ShutdownSignals::listen`]. SIGHUP is blocked until that call.
pub fn run(main: impl FnOnce() -> ExitCode) -> ExitCode {
    SigSet::from(SIGHUP).thread_block().expect("the arguments are valid");
    signals::exit_as_process_one();
    stderr::never_block(|lines| {
        tracing::error!(lines, "dropped log lines, because stderr was blocked");
    });
    let code = main();
    stderr::finish();
    code
}

/// Receives SIGTERM and SIGINT, which tell a server to stop. SIGHUP is logged and ignored.
#[derive(Debug)]
pub struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl ShutdownSignals {
    /// Installs the handlers for SIGTERM, SIGINT and SIGHUP.
    pub fn listen() -> io::Result<Self> {
        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        let hangup = signal(SignalKind::hangup())?;
        signals::take_over(SIGTERM | SIGINT | SIGHUP);
        SigSet::from(SIGHUP).thread_unblock()?;
        Ok(Self { terminate, interrupt, hangup })
    }

    /// Waits for SIGTERM or SIGINT, and returns its name. SIGHUP is ignored, so that a server
    /// survives the loss of its terminal.
    pub async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.hangup.recv() => tracing::info!("ignoring SIGHUP; use SIGTERM to stop"),
            }
        }
    }
}

/// Reports the server's state to systemd. Does nothing unless systemd has started this process.
pub fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "can't notify the service manager");
    }
}
