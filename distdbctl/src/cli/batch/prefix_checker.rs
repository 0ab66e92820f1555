//! Gives the lines of a batch the warnings of [`prefix_warnings`] and [`clock_warning`].

use crate::cli::command_table::Command;
use crate::cmd::cluster::access;
use crate::cmd::data::conflicts::ConflictsCommand;
use crate::cmd::data::get::GetArgs;
use crate::cmd::data::list::ListArgs;
use crate::support::{operands, prefix_warnings};
use crate::term::client::{CliNodeClient, clock_warning};
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

/// Only this many `delete --prefix` lines per batch are checked for a prefix that matches more keys
/// than intended. Each check queries the node and stalls the batch, which may have thousands of
/// such lines.
const CHECKED_DELETES_MAX: usize = 16;
const CHECKED_RULES_MAX: usize = 16;

/// Warns about likely mistakes in a batch, such as a wrong prefix. It detects them by querying the
/// node.
///
/// The queries use a separate connection, opened on first use. So they may not see the effects of
/// earlier lines that are still in flight.
pub(super) struct BatchPrefixChecker {
    client: CliNodeClient,
    style: StderrMessageStyle,
    deletes_left: usize,
    rules_left: usize,
}

impl BatchPrefixChecker {
    pub(super) fn new(client: CliNodeClient, style: StderrMessageStyle) -> Self {
        Self { client, style, deletes_left: CHECKED_DELETES_MAX, rules_left: CHECKED_RULES_MAX }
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
            Command::Delete(delete) if self.deletes_left > 0 => {
                let whole = delete.whole_prefix();
                if let Some(prefix) =
                    whole.filter(|prefix| prefix_warnings::lacks_separator(prefix))
                {
                    prefix_warnings::if_ambiguous_at_node(&mut self.client, prefix, &output());
                    self.deletes_left -= 1;
                }
                return;
            }
            Command::Access(command) if self.rules_left > 0 => {
                self.rules_left -= 1;
                return access::warn_of_effects(&mut self.client, command, &output());
            }
            _ => return,
        };
        if let Ok(prefix) = operands::prefix(read.as_deref()) {
            prefix_warnings::if_partly_hidden(&mut self.client, &prefix, &output());
        }
    }
}
