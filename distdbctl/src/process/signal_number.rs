//! Signals by number, because nix's `Signal` lacks the real-time signals.

use std::fmt;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use rustix::process::{Signal as RustixSignal, kill_process, kill_process_group};
use rustix_libc_wrappers::process::SignalExt;
use serde::{Deserialize, Serialize};

/// Any signal of Linux, including the real-time signals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SignalNumber(i32);

impl SignalNumber {
    /// Returns the signal `number`, or `None` if there is no such signal or the C library reserves
    /// it.
    pub(crate) fn new(number: i32) -> Option<Self> {
        RustixSignal::from_raw(number).map(|_| Self(number))
    }

    /// Converts to nix's `Signal`. Returns `None` for a real-time signal, which that type lacks.
    pub(crate) fn named(self) -> Option<Signal> {
        Signal::try_from(self.0).ok()
    }

    pub(crate) fn is_among(self, signals: &[Signal]) -> bool {
        self.named().is_some_and(|signal| signals.contains(&signal))
    }

    pub(super) fn as_raw(self) -> i32 {
        self.0
    }

    /// Sends the signal to `process`. Returns `false` if that has ended, or belongs to another user.
    pub(super) fn send_to(self, process: Pid) -> bool {
        self.for_rustix(process).is_some_and(|(signal, pid)| kill_process(pid, signal).is_ok())
    }

    /// Sends the signal to a process group. Errors are ignored: its processes may have ended, or
    /// may belong to another user.
    pub(super) fn send_to_group(self, group: Pid) {
        if let Some((signal, group)) = self.for_rustix(group) {
            let _ = kill_process_group(group, signal);
        }
    }

    fn for_rustix(self, pid: Pid) -> Option<(RustixSignal, rustix::process::Pid)> {
        RustixSignal::from_raw(self.0).zip(rustix::process::Pid::from_raw(pid.as_raw()))
    }
}

impl From<Signal> for SignalNumber {
    fn from(signal: Signal) -> Self {
        Self(signal as i32)
    }
}

impl PartialEq<Signal> for SignalNumber {
    fn eq(&self, signal: &Signal) -> bool {
        self.0 == *signal as i32
    }
}

impl fmt::Display for SignalNumber {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.named() {
            Some(signal) => write!(formatter, "{signal}"),
            None => write!(formatter, "signal {}", self.0),
        }
    }
}

/// Parses the value of `--stop-signal`: a number, or a name as kill(1) takes it.
pub(crate) fn parse_stop_signal(text: &str) -> Result<SignalNumber, String> {
    let number = text.parse().ok().or_else(|| number_of_name(&text.to_ascii_uppercase()));
    match number.and_then(SignalNumber::new) {
        Some(signal) if signal == Signal::SIGSTOP => {
            Err("SIGSTOP only pauses a process; use the signal that ends it, such as TERM".into())
        }
        Some(signal) => Ok(signal),
        None => Err("not a signal; use a name such as INT or SIGQUIT, or a number".into()),
    }
}

/// Returns the number of the signal `name`, which is in upper case, with or without `SIG`.
fn number_of_name(name: &str) -> Option<i32> {
    let name = name.strip_prefix("SIG").unwrap_or(name);
    let first = RustixSignal::rt_min().as_raw();
    let last = RustixSignal::rt_max().as_raw();
    let (base, offset) = match name.split_at_checked("RTMIN".len()) {
        Some(("RTMIN", offset)) => (first, offset),
        Some(("RTMAX", offset)) => (last, offset),
        Some(_) | None => return format!("SIG{name}").parse().ok().map(|name: Signal| name as i32),
    };
    if offset.is_empty() {
        return Some(base);
    }
    let offset: i8 = offset.parse().ok().filter(|_| offset.starts_with(['+', '-']))?;
    Some(base + i32::from(offset)).filter(|number| (first..=last).contains(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_signal_is_a_name_in_any_case_or_a_number() {
        for text in ["INT", "int", "SIGINT", "SigInt", "2"] {
            assert_eq!(parse_stop_signal(text), Ok(Signal::SIGINT.into()), "{text}");
        }
        assert_eq!(parse_stop_signal("winch"), Ok(Signal::SIGWINCH.into()));
        let first = RustixSignal::rt_min().as_raw();
        assert_eq!(parse_stop_signal("RTMIN"), Ok(SignalNumber(first)));
        assert_eq!(parse_stop_signal("SIGRTMIN+3"), Ok(SignalNumber(first + 3)));
        assert_eq!(parse_stop_signal("rtmax-1"), Ok(SignalNumber(63)));
        assert_eq!(parse_stop_signal("64"), Ok(SignalNumber(64)));
    }

    #[test]
    fn what_can_stop_no_command_is_refused() {
        for text in ["", "0", "-15", "65", "32", "SIG", "TERN", "STOP", "RTMIN-20", "RTMIN3", "ö"]
        {
            assert!(parse_stop_signal(text).is_err(), "{text}");
        }
    }
}
