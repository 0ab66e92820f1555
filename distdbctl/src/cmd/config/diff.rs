//! `diff`: prints the keys that differ between two revisions or times.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use distdb_protocol::ops::keys::{self, Moment};
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::reply;
use distdb_protocol::ops::request::Request;

use crate::cmd::prefix_update::{self, PrefixSnapshot};
use crate::cmd::prepared_request::PreparedRequest;
use crate::cmd::printing::differences;
use crate::connect::client::CliNodeClient;
use crate::connect::omissions;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::operands;
use crate::operands::flags::RevisionOrTime;
use crate::output::CliOutputStreams;

#[derive(Debug, ClapArgs)]
pub(crate) struct DiffArgs {
    /// The older revision or time
    #[arg(value_parser = RevisionOrTime::read)]
    pub(crate) from: RevisionOrTime,
    /// The newer revision or time; default: the latest
    #[arg(value_parser = RevisionOrTime::read)]
    pub(crate) to: Option<RevisionOrTime>,
    /// Only keys with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
}

impl DiffArgs {
    /// Returns the arguments FROM and TO of `diff` as revisions, or `None` if either was given as a
    /// time. The inner `None` means that TO was omitted.
    fn revisions(&self) -> Option<(u64, Option<u64>)> {
        match (self.from.moment, self.to.as_ref().map(|to| to.moment)) {
            (Moment::Revision(from), None) => Some((from, None)),
            (Moment::Revision(from), Some(Moment::Revision(to))) => Some((from, Some(to))),
            (Moment::UnixMs(_), _) | (_, Some(Moment::UnixMs(_))) => None,
        }
    }
}

pub(crate) fn diff(diff: &DiffArgs) -> Result<PreparedRequest, CliError> {
    let prefix = operands::prefix(diff.prefix.as_deref())?;
    let (from, to) =
        diff.revisions().ok_or_else(|| CliError::usage("in a batch, diff takes only revisions"))?;
    let request = Request::Diff(keys::Diff { prefix, to, ..keys::Diff::new(from) });
    Ok(PreparedRequest::trying(request, |reply: reply::Diff| {
        let is_same = reply.items.is_empty();
        Ok(differences::listed(reply.items)?.or(is_same, CliExitCode::NO))
    }))
}

/// Runs the `diff` command, with FROM and TO given as revisions or times. It warns about keys that
/// the diff leaves out: binary keys, and keys hidden by access rules. A `diff` line in
/// `distdbctl batch` doesn't use this function, and accepts only revisions.
pub(crate) fn diff_any(
    globals: &GlobalFlags,
    diff: &DiffArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let prefix = operands::prefix(diff.prefix.as_deref())?;
    let client = &mut CliNodeClient::new(globals)?;
    let (exit, omitted) = match diff.revisions() {
        Some(_) => self::diff(diff)?.run_listing(client, output)?,
        None => diff_times(client, diff, output)?,
    };
    omissions::note_binary(omitted.as_ref(), output);
    omissions::note_forbidden(omitted.as_ref(), &prefix, output);
    Ok(exit)
}

/// Runs `diff` if FROM or TO is a time. The node's `diff` operation accepts only revisions, so this
/// reads the keys as of both points, and compares them in the client.
fn diff_times(
    client: &mut CliNodeClient,
    diff: &DiffArgs,
    output: &mut CliOutputStreams,
) -> Result<(CliExitCode, Option<Omitted>), CliError> {
    let prefix = operands::prefix(diff.prefix.as_deref())?;
    let before = PrefixSnapshot::read(client, &prefix, Some(diff.from.warned(output)))?;
    let after =
        PrefixSnapshot::read(client, &prefix, diff.to.as_ref().map(|to| to.warned(output)))?;
    let items: Vec<_> = prefix_update::differences(&before.settings, &after.settings).collect();
    let is_same = items.is_empty();
    let exit = output.answer(&differences::listed(items)?.or(is_same, CliExitCode::NO))?;
    let both = before.omitted.into_iter().chain(after.omitted);
    Ok((exit, both.max_by_key(|omitted| omitted.binary)))
}
