//! Blocks signals and reads them from a signalfd, so that distdbctl chooses when to handle them.

use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock};

use distdb_service::signals::{ENDING, ignored};
use distdb_service::stderr;
use nix::errno::Errno;
use nix::libc::SI_KERNEL;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::getsid;
use serde::{Deserialize, Serialize};

use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::process::signal_number::SignalNumber;
use crate::process::terminal;

/// The signals that [`UnixSignalReader`] always catches, in addition to those that terminate
/// distdbctl, such as SIGTERM.
const ALWAYS_CAUGHT: &[Signal] = &[Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGCHLD];

/// The signals that distdbctl catches only to forward them to a user's command, besides the
/// real-time signals.
///
/// Job control signals such as SIGTSTP are not listed, because they must suspend distdbctl too.
/// Neither are SIGPIPE and faults such as SIGSEGV, which concern distdbctl alone.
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

/// The signals that a terminal can generate. A signal counts as coming from the terminal if it is
/// in this list and the kernel has sent it. The list is needed because the kernel also sends
/// others, such as SIGALRM.
const TERMINAL_SIGNALS: &[Signal] =
    &[Signal::SIGINT, Signal::SIGQUIT, Signal::SIGHUP, Signal::SIGWINCH];

/// The only signal reader, since a process has only one signal mask.
static SIGNALS: OnceLock<UnixSignalReader> = OnceLock::new();

/// The signals that were blocked when this process started.
static INHERITED: LazyLock<SigSet> =
    LazyLock::new(|| SigSet::thread_get_mask().unwrap_or_else(|_| SigSet::empty()));

/// Whether distdbctl catches the real-time signals, to forward them to a user's command. Catching
/// means blocking them here, and unblocking them again for the command.
///
/// It is `false` if distdbctl was started with any of them blocked. Those must stay blocked for the
/// command, but the crate `nix` can only unblock all real-time signals at once.
static CATCHES_REAL_TIME: OnceLock<bool> = OnceLock::new();

/// Set only in `elect` and queue workers, by [`become_standby`]: whether the process had a
/// controlling terminal at that time.
///
/// It helps to interpret a SIGHUP from another process. If the terminal has disappeared since, the
/// signal means a hangup. Otherwise it is a request to reload.
static STANDBY_HAD_TERMINAL: OnceLock<bool> = OnceLock::new();

/// Reads the signals that have arrived.
#[derive(Debug)]
pub(crate) struct UnixSignalReader {
    fd: SignalFd,
    /// The signals that distdbctl's caller has ignored or blocked, as nohup(1) does with SIGHUP.
    /// Receiving one of them does not terminate distdbctl.
    muted: SigSet,
    seen: Mutex<SeenSignals>,
}

/// What [`UnixSignalReader`] remembers about past signals: which ones asked this process to
/// terminate, and whether a reload is pending.
#[derive(Debug, Default)]
struct SeenSignals {
    /// The terminating signals, each once, in the order of their arrival.
    ending: Vec<Signal>,
    /// The first terminating signal that came from the terminal, such as SIGINT for Ctrl-C.
    /// distdbctl raises it again when it exits, so that a calling shell script is interrupted too.
    from_terminal: Option<Signal>,
    /// The first terminating signal that came from a process, or from a hangup.
    without_key: Option<Signal>,
    /// `Some(true)` while a SIGHUP waits to be handled as a request to reload, and else
    /// `Some(false)`. `None` if this process does not reload on SIGHUP, because it has not called
    /// [`UnixSignalReader::keep_hangups`].
    hangup: Option<bool>,
    /// Whether this process had a controlling terminal when it turned on reloading by SIGHUP
    /// ([`UnixSignalReader::keep_hangups`]). If that terminal has gone since, a SIGHUP from the
    /// shell means "terminate" rather than "reload".
    had_terminal: bool,
}

impl SeenSignals {
    /// Whether a SIGHUP from the process `sender` is a request to reload, rather than to terminate.
    fn is_reload(&self, sender: u32) -> bool {
        // This branch is for `elect` and queue workers. If their terminal has disappeared, the
        // SIGHUP is probably the shell telling its jobs to terminate, so return `false`. Any other
        // SIGHUP requests a reload.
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
        if !is_from_terminal || signal == Signal::SIGHUP {
            self.without_key.get_or_insert(signal);
        }
    }
}

/// A signal that this process has received.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReceivedSignal {
    pub(crate) signal: SignalNumber,
    /// Whether the signal came from the terminal, as for Ctrl-C or a hangup, rather than a process.
    pub(crate) is_from_terminal: bool,
    /// The pid of the process that has sent the signal, or 0.
    pub(crate) sender: i32,
    /// Whether the signal terminates this process.
    pub(crate) is_ending: bool,
    /// Whether the signal may end a command. Unlike `is_ending`, this holds for a reload's SIGHUP.
    pub(crate) may_end_command: bool,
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
        // Install a dummy handler for SIGCHLD, in case distdbctl was started with that signal
        // ignored. The kernel would then discard the exit codes of our children. As a side effect,
        // commands start with the default action for SIGCHLD, as they do under flock(1).
        signal_hook::flag::register(Signal::SIGCHLD as i32, Arc::default()).map_err(|error| {
            CliError::broken(Errno::from_raw(error.raw_os_error().unwrap_or(0)), "signals")
        })?;
        // Remember which signals were ignored or blocked when distdbctl was started, as SIGHUP is
        // under nohup(1). They must not terminate distdbctl, but the signalfd below delivers them
        // like any other.
        let muted = ignored() | *INHERITED;
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        // The signalfd also covers the signals that may later be forwarded to a user's command.
        // These keep their normal effect until `catch_for_command` blocks them, because a signalfd
        // receives only blocked signals.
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
            let is_from_terminal = info.ssi_code == SI_KERNEL && signal.is_among(TERMINAL_SIGNALS);
            let mut seen = self.seen();
            let is_reload =
                signal == Signal::SIGHUP && !is_from_terminal && seen.is_reload(info.ssi_pid);
            if is_reload && seen.hangup.is_some() {
                seen.hangup = Some(true);
                continue;
            }
            let ends_us = |named: &Signal| ENDING.contains(named) && !self.muted.contains(*named);
            let terminating = signal.named().filter(ends_us);
            let ending = terminating.filter(|_| !is_reload);
            if let Some(ending) = ending {
                seen.record_ending(ending, is_from_terminal);
            }
            let sender = i32::try_from(info.ssi_pid).unwrap_or(0);
            let is_ending = ending.is_some();
            let may_end_command = terminating.is_some();
            return Some(ReceivedSignal {
                signal,
                is_from_terminal,
                sender,
                is_ending,
                may_end_command,
            });
        }
    }

    /// Returns the first terminating signal, if one has ever arrived. Other pending signals are
    /// discarded.
    pub(crate) fn ending(&self) -> Option<Signal> {
        while self.next().is_some() {}
        self.seen().ending.first().copied()
    }

    /// Returns the first terminating signal that was no key on the terminal, such as Ctrl-C. Other
    /// pending signals are discarded.
    pub(crate) fn ending_without_key(&self) -> Option<Signal> {
        self.ending()?;
        self.seen().without_key
    }

    /// Runs `work`, during which SIGTERM and SIGINT kill this process at once. This is for a long
    /// computation while there is no child to stop, and nothing to clean up.
    pub(crate) fn killable<T>(&self, work: impl FnOnce() -> T) -> T {
        let fatal = [Signal::SIGTERM, Signal::SIGINT].into_iter();
        let fatal = SigSet::from_iter(fatal.filter(|signal| !self.muted.contains(*signal)));
        fatal.thread_unblock().expect("the set is valid");
        let result = work();
        fatal.thread_block().expect("the set is valid");
        result
    }

    /// Makes SIGHUP mean "reload" from now on. The signal then neither terminates distdbctl nor
    /// reaches the user's command.
    ///
    /// Closing the terminal still terminates distdbctl, whether that SIGHUP comes from the kernel
    /// or from the shell.
    pub(crate) fn keep_hangups(&self) {
        let mut seen = self.seen();
        seen.hangup.get_or_insert(false);
        seen.had_terminal |= terminal::exists();
    }

    /// Whether a SIGHUP that requests a reload has arrived, and has not been taken yet.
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

/// Records which signals distdbctl's caller has blocked. Call this before anything blocks more.
pub(crate) fn note_inherited() {
    LazyLock::force(&INHERITED);
}

/// Blocks the signals that are only meant for a user's command, such as SIGALRM, so that they reach
/// the signal reader instead of killing this process. Call it before spawning any thread.
pub(crate) fn catch_for_command() {
    let named = CAUGHT_FOR_COMMAND.iter().copied();
    let catches_real_time = *CATCHES_REAL_TIME.get_or_init(|| !is_any_real_time_blocked());
    let signals = if catches_real_time { with_real_time(named) } else { named.collect() };
    signals.thread_block().expect("the set is valid");
}

/// Keeps SIGHUP, SIGUSR1 and other signals that are meant for the user's command from killing this
/// process while it waits to start that command, as in `elect`. Operators send SIGHUP to all
/// instances of a service, including those on standby. A terminal's hangup still ends this process.
/// Call it before spawning any thread.
pub(crate) fn become_standby() {
    STANDBY_HAD_TERMINAL.get_or_init(terminal::exists);
    let reloads = SigSet::from_iter([Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2]);
    reloads.thread_block().expect("the set is valid");
    catch_for_command();
}

/// The signals that distdbctl has blocked but its caller had not. They are unblocked for a command.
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

    /// Unblocks the signals that distdbctl has blocked for its own use. A child process calls this,
    /// so that the user's command does not inherit them as blocked.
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

/// The last step of `main`, after all cleanup. Normally returns `exit`. But if distdbctl has caught
/// a terminating signal from the terminal, such as Ctrl-C, it kills itself with that signal. In
/// some cases, it does so for a SIGINT from another process too.
///
/// That matters to a calling shell script, which aborts after Ctrl-C only if its child dies of the
/// signal.
pub(crate) fn conclude(exit: CliExitCode) -> CliExitCode {
    let Some(signals) = SIGNALS.get() else { return exit };
    // Look for a SIGINT that arrived too late to be forwarded to the user's command. Nothing has
    // acted on it, so distdbctl itself must die of it.
    let mut late = std::iter::from_fn(|| signals.next());
    let interrupt = late.find(|received| received.is_ending && received.signal == Signal::SIGINT);
    let seen = signals.seen();
    // A signal from another process normally leaves the exit code as it is. But if a SIGINT killed
    // the command, die of it too, because the calling script may also have received it.
    let was_fatal = seen.ending.contains(&Signal::SIGINT)
        && exit == CliExitCode::of_signal(Signal::SIGINT as i32);
    let interrupt = (was_fatal || interrupt.is_some()).then_some(Signal::SIGINT);
    // Like flock(1), die of any terminating signal from the terminal, however the command handled
    // it.
    seen.from_terminal.or(interrupt).map_or(exit, die_of)
}

/// Dies of a signal that was caught earlier, so that the parent process sees it as the cause of
/// death.
pub(crate) fn die_of(signal: Signal) -> CliExitCode {
    stderr::finish();
    // Don't dump core: after SIGQUIT, this process's core file would replace the command's.
    let _ = prctl::set_dumpable(false);
    let _ = SigSet::from(signal).thread_unblock();
    let _ = raise(signal);
    // This is reached only if the raised signal is ignored. Exit with the code that a shell reports
    // for a death by that signal.
    CliExitCode::of_signal(signal as i32)
}
