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

use crate::process::terminal;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;

/// Also caught. The signals of job control are not: they stop us together with the command.
const OTHERS: &[Signal] = &[Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGCHLD];

/// A process has one signal mask, and so one reader.
static SIGNALS: OnceLock<UnixSignalReader> = OnceLock::new();

/// The signals that were blocked when this process started.
static INHERITED: LazyLock<SigSet> =
    LazyLock::new(|| SigSet::thread_get_mask().unwrap_or_else(|_| SigSet::empty()));

/// Signals that wait to be read.
#[derive(Debug)]
pub(crate) struct UnixSignalReader {
    fd: SignalFd,
    /// The signals that our caller has ignored or blocked, as nohup(1) does. They don't end us.
    muted: SigSet,
    seen: Mutex<SeenSignals>,
}

/// What has been read.
#[derive(Debug, Default)]
struct SeenSignals {
    /// The terminating signals, each once, in the order of their arrival.
    ending: Vec<Signal>,
    /// The first of them that the terminal has sent.
    from_terminal: Option<Signal>,
    /// Once hangups are kept: whether one has come.
    hangup: Option<bool>,
    /// Once hangups are kept: whether there was a controlling terminal.
    had_terminal: bool,
}

impl SeenSignals {
    /// Whether a SIGHUP from `sender` is the shell's, which notifies its jobs of a closed terminal.
    fn is_relayed_hangup(&self, sender: u32) -> bool {
        let is_leader = getsid(None).is_ok_and(|it| u32::try_from(it.as_raw()) == Ok(sender));
        is_leader && self.had_terminal && !terminal::exists()
    }
}

/// A signal that has come.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReceivedSignal {
    pub(crate) signal: Signal,
    /// Whether it is a key such as Ctrl-C, or a hangup of the terminal, and not from a process.
    pub(crate) is_from_terminal: bool,
    /// Whether the signal terminates this process.
    pub(crate) is_ending: bool,
}

impl ReceivedSignal {
    /// To a service, SIGHUP from a process may mean to reload.
    pub(crate) fn asks_to_stop(self) -> bool {
        self.is_ending && (self.signal != Signal::SIGHUP || self.is_from_terminal)
    }
}

impl UnixSignalReader {
    /// Starts catching the signals needed to run commands. Call it before spawning any thread.
    pub(crate) fn catch() -> Result<&'static Self, CliError> {
        // If our caller ignores SIGCHLD, so do we, and the kernel discards our children's exit
        // codes. Any handler ends that. As with flock(1), commands start with the default action.
        signal_hook::flag::register(Signal::SIGCHLD as i32, Arc::default()).map_err(|error| {
            CliError::broken(Errno::from_raw(error.raw_os_error().unwrap_or(0)), "signals")
        })?;
        // A blocked signal arrives even if it is ignored, so we have to know those.
        let muted = ignored() | *INHERITED;
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        let fd = caught().thread_block().and_then(|()| SignalFd::with_flags(&caught(), flags));
        let fd = fd.map_err(|errno| CliError::broken(errno, "signals"))?;
        Ok(SIGNALS.get_or_init(|| Self { fd, muted, seen: Mutex::default() }))
    }

    /// The next that has come.
    pub(crate) fn next(&self) -> Option<ReceivedSignal> {
        loop {
            let info = self.fd.read_signal().ok().flatten()?;
            let signal = Signal::try_from(i32::try_from(info.ssi_signo).ok()?).ok()?;
            let is_from_terminal = info.ssi_code == SI_KERNEL;
            let mut seen = self.seen();
            let may_be_kept = signal == Signal::SIGHUP && seen.hangup.is_some();
            if may_be_kept && !is_from_terminal && !seen.is_relayed_hangup(info.ssi_pid) {
                seen.hangup = Some(true);
                continue;
            }
            let is_ending = ENDING.contains(&signal) && !self.muted.contains(signal);
            if is_ending && !seen.ending.contains(&signal) {
                seen.ending.push(signal);
            }
            if is_ending && is_from_terminal {
                seen.from_terminal.get_or_insert(signal);
            }
            return Some(ReceivedSignal { signal, is_from_terminal, is_ending });
        }
    }

    /// A terminating signal, if one has ever come. Other signals that wait are discarded.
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

/// The signals that only we have blocked, and not our caller. A command starts without them.
pub(super) fn blocked_by_us() -> Vec<i32> {
    caught().iter().filter(|it| !INHERITED.contains(*it)).map(|it| it as i32).collect()
}

/// How we are to end.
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
    let interrupt = late.find(|it| it.is_ending && it.signal == Signal::SIGINT);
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

fn caught() -> SigSet {
    [ENDING, OTHERS].into_iter().flatten().copied().collect()
}
