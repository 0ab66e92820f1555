//! Warnings for commands that need data or an open stream on stdin, but find it already at its end.

use std::io::stdin;
use std::os::fd::AsFd;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::{SFlag, fstat, stat};

use crate::cli::command_table::Command;
use crate::cli::usage_warnings::{UsageWarning, UsageWarningCondition, UsageWarningTiming};
use crate::cmd::data::conflicts::ConflictsCommand;
use crate::cmd::jobs::queue::flags::QueueCommand;

#[expect(clippy::wildcard_enum_match_arm, reason = "the others take no value or lock from stdin")]
pub(super) fn warning(command: &Command) -> Option<UsageWarning> {
    match command {
        Command::Put(_) => Some(empty_value("the key's new value")),
        Command::Queue(QueueCommand::Push(_)) => Some(empty_value("the new item")),
        Command::Conflicts(ConflictsCommand::Resolve(_)) => Some(empty_value("the resolved value")),
        Command::Lock(lock) if lock.is_held_until_stdin_ends() => {
            released_at_once("the lock is released", "add -- CMD, or --lease ID")
        }
        Command::Elect(elect) if !elect.observe && elect.command.is_empty() => {
            released_at_once("the leadership ends", "add -- CMD, such as -- sleep infinity")
        }
        _ => None,
    }
}

/// The warning that a value is empty because stdin had no data. Typically `CMD` has failed in
/// `CMD | distdbctl put KEY`.
///
/// It also happens with `distdbctl put KEY $(CMD)` if `CMD` prints nothing. Without a VALUE
/// argument, `put` reads stdin, which is empty under cron.
fn empty_value(subject: &str) -> UsageWarning {
    let message = format!(
        "warning: {subject} is empty, because stdin had no data; check the command that \
         should give the value, or pass '' as VALUE"
    );
    UsageWarning::new(UsageWarningTiming::Success, message).given(UsageWarningCondition::EmptyStdin)
}

/// Returns a warning if stdin will end immediately, for a command such as `distdbctl lock NAME`,
/// which holds its lock only until stdin ends. That happens after `&` in a script, and under cron
/// and systemd.
fn released_at_once(effect: &str, advice: &str) -> Option<UsageWarning> {
    let cause = why_stdin_ends_at_once()?;
    let message = format!("warning: {effect} at once, because {cause}; to keep it, {advice}");
    Some(UsageWarning::new(UsageWarningTiming::Start, message))
}

/// Returns why stdin will end immediately, without reading from it. Returns `None` if another
/// process or a person decides when it ends.
fn why_stdin_ends_at_once() -> Option<&'static str> {
    let stdin = stdin();
    let file = fstat(stdin.as_fd()).ok()?;
    let kind = SFlag::from_bits_truncate(file.st_mode) & SFlag::S_IFMT;
    if kind == SFlag::S_IFREG {
        return Some("stdin is a file");
    }
    if kind == SFlag::S_IFCHR {
        let is_null = file.st_rdev == stat("/dev/null").ok()?.st_rdev;
        return is_null.then_some("stdin is /dev/null, as after & in a script");
    }
    let mut watched = [PollFd::new(stdin.as_fd(), PollFlags::empty())];
    poll(&mut watched, PollTimeout::ZERO).ok()?;
    watched[0].revents()?.contains(PollFlags::POLLHUP).then_some("stdin has already ended")
}
