//! Signals that are blocked and read from a descriptor, so that we choose when to handle them.

use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock};

use distdb_process::signals::{ENDING, ignored};
use distdb_process::stderr;
use nix::errno::Errno;
use nix::libc::SI_KERNEL;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::getsid;
use serde::{Deserialize, Serialize};

use crate::process::signal_number::SignalNumber;
use crate::process::terminal;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;

/// The signals that every reader catches, beside the terminating ones.
const ALWAYS_CAUGHT: &[Signal] = &[Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGCHLD];

/// The named signals that are caught only to be forwarded to a user's command. The signals of job
/// control are missing, because they must stop us together with the command. So are SIGPIPE and
/// the signals of faults, such as SIGSEGV, which concern this process alone.
const CAUGHT_FOR_COMMAND: &[Signal] = &[
    Signal::SIGABRT,
    Signal::SIGALRM,
    Signal::SIGIO,
    Signal::SIGPROF,
    Signal::SIGPWR,
    Signal::SIGSTKFLT,
    Signal::SIGURG,
    Signal::SIGVTALRM,
    Signal::SIGWINCH,
    Signal::SIGXCPU,
    Signal::SIGXFSZ,
];

/// The signals that a terminal sends. The kernel sends others too, such as SIGALRM for a timer.
const OF_TERMINAL: &[Signal] = &[Signal::SIGINT, Signal::SIGQUIT, Signal::SIGHUP, Signal::SIGWINCH];

/// A process has one signal mask, and so one reader.
static SIGNALS: OnceLock<UnixSignalReader> = OnceLock::new();

/// The signals that were blocked when this process started.
static INHERITED: LazyLock<SigSet> =
    LazyLock::new(|| SigSet::thread_get_mask().unwrap_or_else(|_| SigSet::empty()));

/// Whether we catch the real-time signals for a command. nix can block and unblock them only all
/// together, so they are left alone if our caller has blocked one: the command must inherit that.
static CATCHES_REAL_TIME: OnceLock<bool> = OnceLock::new();

/// Set by [`become_standby`], to whether there was a controlling terminal then.
static STANDBY_HAD_TERMINAL: OnceLock<bool> = OnceLock::new();

/// Reads the signals that have arrived.
#[derive(Debug)]
pub(crate) struct UnixSignalReader {
    fd: SignalFd,
    /// The signals that our caller has ignored or blocked, as nohup(1) does. They don't end us.
    muted: SigSet,
    seen: Mutex<SeenSignals>,
}

/// What a reader remembers of the signals that it has read.
#[derive(Debug, Default)]
struct SeenSignals {
    /// The terminating signals, each once, in the order of their arrival.
    ending: Vec<Signal>,
    /// The first terminating signal that the terminal has sent.
    from_terminal: Option<Signal>,
    /// After [`UnixSignalReader::keep_hangups`]: whether a SIGHUP waits to be taken.
    hangup: Option<bool>,
    /// Whether there was a controlling terminal at [`UnixSignalReader::keep_hangups`].
    had_terminal: bool,
}

impl SeenSignals {
    /// Whether a SIGHUP from the process `sender` is a request to reload, which does not end us.
    fn is_reload(&self, sender: u32) -> bool {
        // A shell notifies its jobs of a closed terminal with SIGHUP.
        if let Some(had_terminal) = STANDBY_HAD_TERMINAL.get() {
            return !had_terminal || terminal::exists();
        }
        let is_leader = getsid(None).is_ok_and(|id| u32::try_from(id.as_raw()) == Ok(sender));
        let is_hangup = is_leader && self.had_terminal && !terminal::exists();
        self.hangup.is_some() && !is_hangup
    }

    fn record_ending(&mut self, signal: Signal, is_from_terminal: bool) {
        if !self.ending.contains(&signal) {
            self.ending.push(signal);
        }
        if is_from_terminal {
            self.from_terminal.get_or_insert(signal);
        }
    }
}

/// A signal that this process has received.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReceivedSignal {
    pub(crate) signal: SignalNumber,
    /// Whether the terminal has sent it, as for Ctrl-C or a hangup, and not a process.
    pub(crate) is_from_terminal: bool,
    /// Whether the signal terminates this process.
    pub(crate) is_ending: bool,
}

impl ReceivedSignal {
    /// Whether the signal asks to stop the user's command. SIGHUP from a process does not, because
    /// a service may take it as a request to reload.
    pub(crate) fn asks_to_stop(self) -> bool {
        self.is_ending && (self.signal != Signal::SIGHUP || self.is_from_terminal)
    }
}

impl UnixSignalReader {
    /// Starts catching the terminating signals, SIGUSR1, SIGUSR2 and SIGCHLD. Call it before
    /// spawning any thread.
    pub(crate) fn catch() -> Result<&'static Self, CliError> {
        // If our caller ignores SIGCHLD, so do we, and the kernel discards our children's exit
        // codes. Any handler ends that. As with flock(1), commands start with the default action.
        signal_hook::flag::register(Signal::SIGCHLD as i32, Arc::default()).map_err(|error| {
            CliError::broken(Errno::from_raw(error.raw_os_error().unwrap_or(0)), "signals")
        })?;
        // A blocked signal arrives even if it is ignored, so we have to know those.
        let muted = ignored() | *INHERITED;
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        // The descriptor gets a signal only while that is blocked, so it can name all of them.
        let readable = with_real_time(always_caught().chain(CAUGHT_FOR_COMMAND.iter().copied()));
        let blocked = SigSet::from_iter(always_caught()).thread_block();
        let fd = blocked.and_then(|()| SignalFd::with_flags(&readable, flags));
        let fd = fd.map_err(|errno| CliError::broken(errno, "signals"))?;
        Ok(SIGNALS.get_or_init(|| Self { fd, muted, seen: Mutex::default() }))
    }

    /// Returns the next signal that has arrived, without waiting.
    pub(crate) fn next(&self) -> Option<ReceivedSignal> {
        loop {
            let info = self.fd.read_signal().ok().flatten()?;
            let signal = SignalNumber::new(i32::try_from(info.ssi_signo).ok()?)?;
            let is_from_terminal = info.ssi_code == SI_KERNEL && signal.is_among(OF_TERMINAL);
            let mut seen = self.seen();
            let is_reload =
                signal == Signal::SIGHUP && !is_from_terminal && seen.is_reload(info.ssi_pid);
            if is_reload && seen.hangup.is_some() {
                seen.hangup = Some(true);
                continue;
            }
            let ends_us = |named: &Signal| ENDING.contains(named) && !self.muted.contains(*named);
            let ending = signal.named().filter(ends_us).filter(|_| !is_reload);
            if let Some(ending) = ending {
                seen.record_ending(ending, is_from_terminal);
            }
            return Some(ReceivedSignal { signal, is_from_terminal, is_ending: ending.is_some() });
        }
    }

    /// The first terminating signal, if one has ever arrived. Other waiting signals are discarded.
    pub(crate) fn ending(&self) -> Option<Signal> {
        while self.next().is_some() {}
        self.seen().ending.first().copied()
    }

    /// From now on, SIGHUP from a process neither terminates nor is forwarded. It means to read a
    /// file again, unless the shell sends it because the terminal is gone.
    pub(crate) fn keep_hangups(&self) {
        let mut seen = self.seen();
        seen.hangup.get_or_insert(false);
        seen.had_terminal |= terminal::exists();
    }

    /// Whether a hangup was kept, and not taken yet.
    pub(crate) fn has_hangup(&self) -> bool {
        self.seen().hangup == Some(true)
    }

    pub(crate) fn take_hangup(&self) -> bool {
        self.seen().hangup.as_mut().is_some_and(std::mem::take)
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    fn seen(&self) -> MutexGuard<'_, SeenSignals> {
        self.seen.lock().expect("no holder panics")
    }
}

/// Notes which signals our caller has blocked. Call it before anything blocks more.
pub(crate) fn note_inherited() {
    LazyLock::force(&INHERITED);
}

/// Blocks the signals that are only meant for a user's command, such as SIGALRM, so that they no
/// longer kill us, and a reader gets them. Call it before spawning any thread.
pub(crate) fn catch_for_command() {
    let named = CAUGHT_FOR_COMMAND.iter().copied();
    let catches_real_time = *CATCHES_REAL_TIME.get_or_init(|| !is_any_real_time_blocked());
    let signals = if catches_real_time { with_real_time(named) } else { named.collect() };
    signals.thread_block().expect("the set is valid");
}

/// Lets this process survive the signals that are meant for its command while that does not run.
/// An operator sends SIGHUP to all instances of a service, including those that wait to take over.
/// A terminal's hangup still ends this process. Call it before spawning any thread.
pub(crate) fn become_standby() {
    STANDBY_HAD_TERMINAL.get_or_init(terminal::exists);
    let reloads = SigSet::from_iter([Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2]);
    reloads.thread_block().expect("the set is valid");
    catch_for_command();
}

/// The signals that only we have blocked, and not our caller. A command starts without them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SignalsBlockedByUs {
    named: Vec<SignalNumber>,
    has_real_time: bool,
}

impl SignalsBlockedByUs {
    pub(super) fn now() -> Self {
        let caught = always_caught().chain(CAUGHT_FOR_COMMAND.iter().copied());
        let named = caught.filter(|signal| !INHERITED.contains(*signal));
        let named = named.map(SignalNumber::from).collect();
        Self { named, has_real_time: CATCHES_REAL_TIME.get() == Some(&true) }
    }

    /// Unblocks these signals in a helper process, which has inherited our mask.
    pub(super) fn unblock(&self) -> Result<(), Errno> {
        let named = self.named.iter().filter_map(|signal| signal.named());
        let signals = if self.has_real_time { with_real_time(named) } else { named.collect() };
        signals.thread_unblock()
    }
}

fn always_caught() -> impl Iterator<Item = Signal> {
    ENDING.iter().chain(ALWAYS_CAUGHT).copied()
}

/// The set of all real-time signals and of `named`.
fn with_real_time(named: impl Iterator<Item = Signal>) -> SigSet {
    let mut signals = SigSet::all();
    for signal in Signal::iterator() {
        signals.remove(signal);
    }
    signals.extend(named);
    signals
}

fn is_any_real_time_blocked() -> bool {
    let status = std::fs::read("/proc/thread-self/status").unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    mask >> Signal::SIGSYS as i32 != 0
}

/// How this process is to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessTermination {
    With(CliExitCode),
    By(Signal),
}

impl ProcessTermination {
    pub(crate) fn reach(self) -> CliExitCode {
        match self {
            Self::With(exit) => exit,
            Self::By(signal) => die_of(signal),
        }
    }
}

/// The last step, when all is released: dies of a signal that was put off, or returns `exit`.
///
/// A shell goes on with its script after Ctrl-C unless its child dies of the signal. So, like
/// flock(1), we die of what the terminal has sent, whatever the command has made of it. A signal
/// from a process is the command's to answer, and its exit code is passed on. Only of SIGINT do we
/// die if the command did: the calling script may have got it, too.
pub(crate) fn conclude(exit: CliExitCode) -> CliExitCode {
    let Some(signals) = SIGNALS.get() else { return exit };
    // No command is left that could answer these.
    let mut late = std::iter::from_fn(|| signals.next());
    let interrupt = late.find(|received| received.is_ending && received.signal == Signal::SIGINT);
    let seen = signals.seen();
    let was_fatal = seen.ending.contains(&Signal::SIGINT)
        && exit == CliExitCode::of_signal(Signal::SIGINT as i32);
    let interrupt = (was_fatal || interrupt.is_some()).then_some(Signal::SIGINT);
    seen.from_terminal.or(interrupt).map_or(exit, die_of)
}

/// Ends by a signal that was caught before, so that whoever started us sees just that.
pub(crate) fn die_of(signal: Signal) -> CliExitCode {
    stderr::finish();
    // After SIGQUIT, our core file would replace that of the command.
    let _ = prctl::set_dumpable(false);
    let _ = SigSet::from(signal).thread_unblock();
    let _ = raise(signal);
    // Where the signal is ignored we live on, and end with the exit code for it.
    CliExitCode::of_signal(signal as i32)
}
