//! `list`: prints keys and values, or their number.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use distdb_protocol::ops::keys::Range;
use distdb_protocol::ops::reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Page, Sort};
use distdb_protocol::ops::span::Span;
use serde::Serialize;

use crate::cmd::prefix_checks;
use crate::cmd::prepared_request::PreparedRequest;
use crate::cmd::printing::items::listed;
use crate::cmd::ranges::SortBy;
use crate::connect::binary_keys::{self, BinaryKeysFlag};
use crate::connect::client::CliNodeClient;
use crate::connect::omissions;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::arguments;
use crate::flags::{FreshnessFlags, GlobalFlags};
use crate::operands::flags::AsOfFlags;
use crate::operands::prefix;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct ListArgs {
    /// Only keys with this prefix; default: all
    pub(crate) prefix: Option<OsString>,
    /// Print only the keys
    #[arg(long)]
    pub(crate) keys: bool,
    /// Print only the values
    #[arg(long, conflicts_with_all = ["keys", "count"])]
    pub(crate) values: bool,
    /// Print only their number
    #[arg(long, conflicts_with = "keys")]
    pub(crate) count: bool,
    /// Only this key and those after it
    #[arg(long, value_name = "KEY")]
    pub(crate) start: Option<OsString>,
    /// Only the keys before this one
    #[arg(long, value_name = "KEY")]
    pub(crate) end: Option<OsString>,
    /// The maximum number of keys; 0: no limit
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    /// Sort by this, before the limit applies (raft mode)
    #[arg(long, value_name = "WHAT", value_enum, conflicts_with_all = ["count", "at"])]
    pub(crate) sort_by: Option<SortBy>,
    /// Sort in descending order (raft mode)
    #[arg(long, conflicts_with_all = ["count", "at"])]
    pub(crate) reverse: bool,
    #[command(flatten)]
    pub(crate) when: AsOfFlags,
    #[command(flatten)]
    pub(crate) freshness: FreshnessFlags,
    #[command(flatten)]
    pub(crate) binary: BinaryKeysFlag,
}

impl ListArgs {
    fn span(&self) -> Result<Span, CliError> {
        self.binary.span(self.prefix.as_deref(), self.start.as_deref(), self.end.as_deref())
    }
}

/// What `list --count` prints as JSON.
#[derive(Serialize)]
struct KeyCountOutput {
    count: u64,
}

/// Prepares the request for `list`. Pages are printed as they arrive, so a long list needs only the
/// memory of one page. In raft mode, all pages are read at the same revision.
pub(crate) fn list(list: &ListArgs) -> Result<PreparedRequest, CliError> {
    let sort = list.sort_by.map_or(Sort::Key, Sort::from);
    let values = list.values;
    if sort != Sort::Key || list.reverse || list.binary.is_on {
        let span = list.span()?;
        let mut scan = binary_keys::scan(span.clone(), list.when.moment());
        scan.sort = sort;
        scan.descending = list.reverse;
        scan.limit = list.limit.unwrap_or(0);
        scan.keys_only = list.keys;
        scan.count_only = list.count;
        scan.read = list.freshness.read();
        let prepared = if list.count {
            PreparedRequest::new(Request::Scan(scan), |page: Page| counted(page.count.unwrap_or(0)))
        } else {
            PreparedRequest::trying(Request::Scan(scan), move |page: Page| {
                listed(page.items, values)
            })
        };
        // Only keys in raft mode have a past, so a list of the past skips nothing.
        if list.when.moment().is_some() {
            return Ok(prepared);
        }
        return Ok(prepared.checking(move |client| {
            prefix_checks::refuse_other_modes(client, std::slice::from_ref(&span))
        }));
    }
    let range = Range {
        prefix: prefix(list.prefix.as_deref())?,
        start: list.start.as_deref().map(arguments::prefix).transpose()?,
        end: list.end.as_deref().map(arguments::prefix).transpose()?,
        // As in etcdctl, a limit of 0 means no limit.
        limit: list.limit.filter(|limit| *limit > 0),
        keys_only: list.keys,
        count_only: list.count,
        read: list.freshness.read(),
        at: list.when.moment(),
        ..Range::new()
    };
    let request = Request::List(range);
    Ok(if list.count {
        PreparedRequest::new(request, |reply: reply::List| counted(reply.count))
    } else {
        PreparedRequest::trying(request, move |reply: reply::List| listed(reply.items, values))
    })
}

fn counted(count: u64) -> CommandOutput<KeyCountOutput> {
    CommandOutput::new(TextOutput::plain(count), KeyCountOutput { count })
}

/// Runs `list` as a command of its own, rather than as a line of `batch`. Afterwards it warns if
/// the range also has binary keys, which were not listed.
pub(crate) fn list_any(
    globals: &GlobalFlags,
    list: &ListArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let prepared = self::list(list)?;
    let client = &mut CliNodeClient::new(globals)?;
    let (exit, omitted) = prepared.run_listing(client, output)?;
    output.flush()?;
    omissions::note_binary(omitted.as_ref(), output);
    Ok(exit)
}
