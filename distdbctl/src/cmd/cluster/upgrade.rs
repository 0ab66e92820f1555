//! `upgrade finalize`: raises the cluster version.

use clap::Subcommand;
use distdb_protocol::access::STRICT_VERSION;
use distdb_protocol::ops::cluster::Settings;
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::output::answer::{CommandOutput, TextOutput};

/// The subcommands of `upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Raise the cluster version once all members are upgraded; this cannot be undone
    Finalize,
}

const ADMINS_NOTE: &str = "access rules now always apply. Unless there were rules for users, the \
    groups of the members' sockets have got admin, as distdbctl access list shows. To narrow that, \
    add a rule for each service, and run distdbctl access remove @GROUP admin";

/// Prepares `upgrade finalize`.
pub(crate) fn finalize() -> PreparedRequest {
    PreparedRequest::new(Request::UpgradeFinalize, |reply: Settings| {
        let when = if reply.changed { "now" } else { "already" };
        let text = format!("the cluster is {when} at version {}", reply.version);
        let has_rules = reply.seats > 0;
        let is_strict_now = reply.changed && reply.version == STRICT_VERSION && has_rules;
        let note = is_strict_now.then(|| ADMINS_NOTE.to_owned());
        CommandOutput::new(TextOutput::plain(text), reply).with_warning(note)
    })
}
