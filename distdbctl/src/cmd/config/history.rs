//! `history`: prints the past values of keys.

mod key_tail;
pub(crate) mod log;

use std::ffi::OsString;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args as ClapArgs;
use distdb_protocol::key::Key;
use distdb_protocol::ops::access::By;
use distdb_protocol::ops::keys;
use distdb_protocol::ops::reply::{self, Version};
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::binary_keys::BinaryKeysFlag;
use crate::error::CliError;
use crate::output::answer::{self, CommandOutput, TextOutput, or_dash};

#[derive(Debug, ClapArgs)]
pub(crate) struct HistoryArgs {
    /// The key
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    pub(crate) key: Option<OsString>,
    /// All keys with this prefix, including deleted ones
    #[arg(long, conflicts_with = "binary")]
    pub(crate) prefix: Option<OsString>,
    /// Print only this many of the latest changes
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    #[command(flatten)]
    pub(crate) binary: BinaryKeysFlag,
}

/// Prepares a `history KEY` line of `distdbctl batch`, which must be a single request. The
/// standalone `history` command uses [`log::print`] instead.
pub(crate) fn history(key: Key) -> PreparedRequest {
    let request = Request::History(keys::History::new(key));
    PreparedRequest::trying(request, |reply: reply::History| {
        let lines = reply.versions.iter().map(cells).collect::<Result<_, _>>()?;
        Ok(CommandOutput::each(TextOutput::Cells(lines), reply.versions)
            .with_warning(log::compaction_warning(reply.floor)))
    })
}

fn author(By { user, agent_user, node, .. }: &By) -> String {
    match agent_user {
        Some(agent_user) => format!("{user}/{agent_user}@{node}"),
        None => format!("{user}@{node}"),
    }
}

fn cells(version: &Version) -> Result<Vec<Vec<u8>>, CliError> {
    let time = version.unix_ms.and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms)));
    let time = time.map(|time| humantime::format_rfc3339_millis(time).to_string());
    let cells = [
        version.revision.to_string(),
        version.kind.as_str().to_owned(),
        or_dash(time),
        or_dash(version.by.as_ref().map(author)),
    ];
    let value = answer::value(&version.value, &version.value_b64)?;
    Ok(cells.into_iter().map(String::into_bytes).chain(value).collect())
}
