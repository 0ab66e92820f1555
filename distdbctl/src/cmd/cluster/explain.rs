//! `explain`: says why reads or writes fail, and what to do.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use distdb_protocol::ops::admin::{self, Purpose};
use distdb_protocol::ops::cluster;
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::{CliNodeClient, decode};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::arguments;
use crate::flags::words;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};
use crate::output::quoting::quoted;
use crate::rollout::halts;

#[derive(Debug, ClapArgs)]
pub(crate) struct ExplainArgs {
    /// The key; default: keys in the cluster's default mode
    pub(crate) key: Option<OsString>,
    /// Check only reads, or only writes
    #[arg(long = "for", value_enum, value_name = "WHAT")]
    pub(crate) purpose: Option<PurposeName>,
}

words! {
    /// The values of `--for`.
    PurposeName: Purpose {
        /// Linearizable reads
        Read,
        /// Writes
        Write,
    }
}

pub(crate) fn explain(explain: &ExplainArgs) -> Result<PreparedRequest, CliError> {
    let key = explain.key.as_deref().map(arguments::key).transpose()?;
    let purpose = explain.purpose.map(Into::into);
    Ok(PreparedRequest::new(Request::Explain(admin::Explain { key, purpose }), to_output))
}

/// Runs the `explain` command: prints the node's diagnosis, plus a line for each configuration
/// rollout that a failure has halted. Inside `distdbctl batch`, [`explain`] is used instead, and
/// rollouts are not checked.
pub(crate) fn run(
    client: &mut CliNodeClient,
    args: &ExplainArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut reply: cluster::Explain = decode::result(&explain(args)?.send(client)?)?;
    for (rollout, failed) in halts::halted(client) {
        let what = format!("rollout {}", rollout.name);
        let is = format!("halted: {}", failed.describe_failure());
        reply.facts.push(cluster::Fact { what, is, ok: false });
        let name = quoted(rollout.name.as_ref());
        reply.next.get_or_insert(format!("distdbctl rollout {name}; then fix or revert its keys"));
    }
    output.answer(&to_output(reply))
}

fn to_output(reply: cluster::Explain) -> CommandOutput<cluster::Explain> {
    let is_ok = reply.ok;
    CommandOutput::new(TextOutput::Prose(screen(&reply)), reply).fail_unless(is_ok)
}

/// Formats the output of `explain`: the node's diagnosis, the facts that support it, and the
/// suggested next step.
fn screen(reply: &cluster::Explain) -> String {
    let width = reply.facts.iter().map(|fact| fact.what.chars().count()).max().unwrap_or(0);
    let mut lines = vec![reply.verdict.clone()];
    lines.extend(reply.facts.iter().map(|fact| {
        let mark = if fact.ok { "ok" } else { "!!" };
        format!("  {mark}  {:width$}  {}", fact.what, fact.is)
    }));
    lines.extend(reply.next.as_ref().map(|next| format!("next: {next}")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_stand_below_each_other() {
        let fact =
            |what: &str, is: &str, ok| cluster::Fact { what: what.into(), is: is.into(), ok };
        let screen = screen(&cluster::Explain {
            ok: false,
            verdict: "writes don't work: no quorum".into(),
            facts: vec![fact("leader", "none", false), fact("peer node2", "up", true)],
            next: Some("start node3".into()),
        });
        assert_eq!(
            screen,
            "writes don't work: no quorum\n  !!  leader      none\n  ok  peer node2  up\n\
             next: start node3"
        );
    }
}
