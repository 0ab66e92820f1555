//! `history`, `diff` and `compact`: the past values of keys.

pub(super) mod log;

use std::ffi::OsString;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args as ClapArgs;
use common::key::Key;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{self, Moment};
use common::ops::reply::{self, Compacted, Version};
use common::ops::request::Request;
use common::ops::span::Span;
use common::time::millis;

use crate::cmd::ask::Ask;
use crate::cmd::binary::{self, Binary};
use crate::cmd::flags::Point;
use crate::cmd::plan::{self, Keys};
use crate::cmd::{differences, kv};
use crate::term::answer::{self, CommandOutput, Text, or_dash};
use crate::term::arguments::duration;
use crate::term::client::Client;
use crate::term::exit::Exit;
use crate::term::flags::Globals;
use crate::term::output::Output;
use crate::term::problem::CliError;

#[derive(Debug, ClapArgs)]
pub(crate) struct History {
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
    pub(crate) binary: Binary,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Diff {
    /// The older revision or time
    #[arg(value_parser = Point::read)]
    pub(crate) from: Point,
    /// The newer revision or time; default: the latest
    #[arg(value_parser = Point::read)]
    pub(crate) to: Option<Point>,
    /// Only keys with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
}

impl Diff {
    /// `None` if it has a time.
    fn revisions(&self) -> Option<(u64, Option<u64>)> {
        match (self.from.moment, self.to.as_ref().map(|to| to.moment)) {
            (Moment::Revision(from), None) => Some((from, None)),
            (Moment::Revision(from), Some(Moment::Revision(to))) => Some((from, Some(to))),
            (Moment::UnixMs(_), _) | (_, Some(Moment::UnixMs(_))) => None,
        }
    }
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Compact {
    /// The first revision to keep
    #[arg(required_unless_present = "keep", conflicts_with = "keep")]
    pub(crate) revision: Option<u64>,
    /// Keep changes up to this age
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) keep: Option<Duration>,
}

/// For a batch, which has only one request for it.
pub(super) fn history(key: Key) -> Ask {
    let request = Request::History(keys::History::new(key));
    Ask::trying(request, |reply: reply::History| {
        let lines = reply.versions.iter().map(cells).collect::<Result<_, _>>()?;
        Ok(CommandOutput::each(Text::Cells(lines), reply.versions)
            .with_warning(log::cut_at(reply.floor)))
    })
}

fn cells(version: &Version) -> Result<Vec<Vec<u8>>, CliError> {
    let time = version.unix_ms.and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms)));
    let time = time.map(|time| humantime::format_rfc3339_millis(time).to_string());
    let cells = [
        version.revision.to_string(),
        version.kind.as_str().to_owned(),
        or_dash(time),
        or_dash(version.by.as_ref().map(|by| format!("{}@{}", by.user, by.node))),
    ];
    let value = answer::value(&version.value, &version.value_b64)?;
    Ok(cells.into_iter().map(String::into_bytes).chain(value).collect())
}

pub(super) fn diff(diff: &Diff) -> Result<Ask, CliError> {
    let prefix = kv::prefix(diff.prefix.as_deref())?;
    let (from, to) =
        diff.revisions().ok_or_else(|| CliError::usage("in a batch, diff takes only revisions"))?;
    let request = Request::Diff(keys::Diff { prefix, to, ..keys::Diff::new(from) });
    Ok(Ask::trying(request, |reply: reply::Diff| {
        let is_same = reply.items.is_empty();
        Ok(differences::listed(reply.items)?.or(is_same, Exit::NO))
    }))
}

/// Outside a batch, it also takes times, and says what it leaves out.
pub(super) fn diff_any(
    globals: &Globals,
    diff: &Diff,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let span = Span::prefix(&kv::prefix(diff.prefix.as_deref())?);
    let client = &mut Client::new(globals)?;
    let exit = match diff.revisions() {
        Some(_) => self::diff(diff)?.run(client, output)?,
        None => diff_times(client, diff, output)?,
    };
    let moments = [Some(diff.from.moment), diff.to.as_ref().map(|to| to.moment)];
    binary::note_omitted(client, &span, &moments, output);
    Ok(exit)
}

/// A node compares only revisions, so both states are read.
fn diff_times(client: &mut Client, diff: &Diff, output: &mut Output) -> Result<Exit, CliError> {
    let prefix = kv::prefix(diff.prefix.as_deref())?;
    let before = Keys::read(client, &prefix, Some(diff.from.warned(output)))?;
    let after = Keys::read(client, &prefix, diff.to.as_ref().map(|to| to.warned(output)))?;
    let items = plan::differences(&before.settings, &after.settings);
    let is_same = items.is_empty();
    output.answer(&differences::listed(items)?.or(is_same, Exit::NO))
}

pub(super) fn compact(compact: &Compact) -> Result<Ask, CliError> {
    let keep = match (compact.revision, compact.keep) {
        (Some(revision), _) => keys::Compact::To(revision),
        (None, Some(age)) => keys::Compact::Older(millis(age)),
        (None, None) => {
            let failure = Failure::new(ErrorCode::BadRequest, "REVISION or --keep is missing");
            return Err(failure.into());
        }
    };
    let see = |reply: Compacted| CommandOutput::new(Text::plain(reply.floor), reply);
    Ok(Ask::new(Request::Compact(keep), see))
}
