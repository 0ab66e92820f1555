//! Signals that are blocked and read from a descriptor, so that we choose when to handle them.

use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use crate::term::exit::Exit;
use crate::term::problem::Problem;

/// The terminating signals.
const ENDING: &[Signal] = &[Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT];

/// Forwarded to a running command, in addition to the terminating signals.
const HANDED_ON: &[Signal] = &[Signal::SIGUSR1, Signal::SIGUSR2];

/// Also caught while a command runs. Blocking `SIGTTOU` lets a background process set the
/// terminal's foreground group.
const CAUGHT: &[Signal] = &[Signal::SIGCHLD, Signal::SIGTTOU];

/// Signals that wait to be read.
#[derive(Debug)]
pub(crate) struct Signals {
    fd: SignalFd,
    /// The first terminating signal that was read.
    ending: OnceLock<Signal>,
    /// Once hangups are kept: whether one has come.
    hangup: OnceLock<AtomicBool>,
}

impl Signals {
    /// Starts catching the signals needed to run commands. Call it before spawning any thread.
    pub(crate) fn catch() -> Result<Self, Problem> {
        // If our caller ignores SIGCHLD, so do we, and the kernel discards our children's exit
        // codes. Any handler ends that. As with flock(1), commands start with the default action.
        signal_hook::flag::register(Signal::SIGCHLD as i32, Arc::default()).map_err(|error| {
            Problem::broken(Errno::from_raw(error.raw_os_error().unwrap_or(0)), "signals")
        })?;
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        let fd = caught().thread_block().and_then(|()| SignalFd::with_flags(&caught(), flags));
        Ok(Self {
            fd: fd.map_err(|errno| Problem::broken(errno, "signals"))?,
            ending: OnceLock::new(),
            hangup: OnceLock::new(),
        })
    }

    /// The next that has come.
    pub(crate) fn next(&self) -> Option<Signal> {
        let info = self.fd.read_signal().ok().flatten()?;
        let signal = Signal::try_from(i32::try_from(info.ssi_signo).ok()?).ok()?;
        if let (Signal::SIGHUP, Some(hangup)) = (signal, self.hangup.get()) {
            hangup.store(true, Ordering::Relaxed);
            return self.next();
        }
        if ENDING.contains(&signal) && !(signal == Signal::SIGHUP && ignores_hangup()) {
            self.ending.get_or_init(|| signal);
        }
        Some(signal)
    }

    /// A terminating signal, if one has ever come. Other signals that wait are discarded.
    pub(crate) fn ending(&self) -> Option<Signal> {
        while self.next().is_some() {}
        self.ending.get().copied()
    }

    /// From now on, SIGHUP neither terminates nor is forwarded. It asks to read a file again.
    pub(crate) fn keep_hangups(&self) {
        self.hangup.get_or_init(AtomicBool::default);
    }

    /// Whether a hangup was kept, and not taken yet.
    pub(crate) fn has_hangup(&self) -> bool {
        self.hangup.get().is_some_and(|it| it.load(Ordering::Relaxed))
    }

    pub(crate) fn take_hangup(&self) -> bool {
        self.hangup.get().is_some_and(|it| it.swap(false, Ordering::Relaxed))
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Unblocks the signals before an exec.
pub(crate) fn release() {
    let _ = caught().thread_unblock();
}

/// What a running command gets for a signal of ours. It may be stopped, as by a read of the terminal.
pub(crate) fn forwarded(signal: Signal) -> impl Iterator<Item = Signal> {
    let is_ending = ENDING.contains(&signal);
    let own = (is_ending || HANDED_ON.contains(&signal)).then_some(signal);
    own.into_iter().chain(is_ending.then_some(Signal::SIGCONT))
}

/// Whether we were started by nohup(1): a blocked signal arrives even if it is ignored.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|it| it & 1 == 1)
}

/// How we are to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    With(Exit),
    By(Signal),
}

impl End {
    pub(crate) fn reach(self) -> Exit {
        match self {
            Self::With(exit) => exit,
            Self::By(signal) => die_of(signal),
        }
    }
}

/// Ends by a signal that was caught before, so that whoever started us sees just that.
pub(crate) fn die_of(signal: Signal) -> Exit {
    let mut signals = SigSet::empty();
    signals.add(signal);
    let _ = signals.thread_unblock();
    let _ = raise(signal);
    // Where it is ignored we live on, and end with the exit code for it.
    Exit::of_signal(signal as i32)
}

fn caught() -> SigSet {
    [ENDING, HANDED_ON, CAUGHT].into_iter().flatten().copied().collect()
}
