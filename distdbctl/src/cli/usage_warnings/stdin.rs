//! Warnings for commands that need data on stdin, but find it already at its end.

use crate::cli::command_table::Command;
use crate::cli::usage_warnings::{UsageWarning, UsageWarningCondition, UsageWarningTiming};
use crate::cmd::data::conflicts::ConflictsCommand;
use crate::cmd::jobs::queue::flags::QueueCommand;

#[expect(clippy::wildcard_enum_match_arm, reason = "the others take no value from stdin")]
pub(super) fn warning(command: &Command) -> Option<UsageWarning> {
    match command {
        Command::Put(_) => Some(empty_value("the key's new value")),
        Command::Queue(QueueCommand::Push(_)) => Some(empty_value("the new item")),
        Command::Conflicts(ConflictsCommand::Resolve(_)) => Some(empty_value("the resolved value")),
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
