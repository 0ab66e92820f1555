//! Gives the lines of a batch the checks and hints that need a query of the node.

use crate::cli::command_table::Command;
use crate::cmd::data::conflicts::ConflictsCommand;
use crate::cmd::data::get::GetArgs;
use crate::cmd::data::list::ListArgs;
use crate::connect::client::{CliNodeClient, clock_warning};
use crate::connect::readable;
use crate::operands;
use crate::output::{CliOutputStreams, StderrMessageStyle};

/// Queries the node about the lines of a batch.
///
/// The queries use a separate connection, opened on first use. So they may not see the effects of
/// earlier lines that are still in flight.
pub(super) struct BatchPrefixChecker {
    pub(super) client: CliNodeClient,
    style: StderrMessageStyle,
}

impl BatchPrefixChecker {
    pub(super) fn new(client: CliNodeClient, style: StderrMessageStyle) -> Self {
        Self { client, style }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others don't cover a prefix")]
    pub(super) fn check(&mut self, command: &Command) {
        let output = || CliOutputStreams::with_style(self.style);
        let read = match command {
            Command::Get(GetArgs { when, .. }) | Command::List(ListArgs { when, .. })
                if when.at.is_some() =>
            {
                return clock_warning::warn_once(&mut self.client);
            }
            Command::Diff(diff) => &diff.prefix,
            Command::Conflicts(ConflictsCommand::List { prefix }) => prefix,
            _ => return,
        };
        if let Ok(prefix) = operands::prefix(read.as_deref()) {
            readable::note_if_partly_hidden(&mut self.client, &prefix, &output());
        }
    }
}
