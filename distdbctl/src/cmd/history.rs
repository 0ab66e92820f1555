//! `history`, `diff`, `revert` and `compact`: the past values of keys.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::time::{Duration, UNIX_EPOCH};

use clap::Args as ClapArgs;
use common::ops::compare::Conditions;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{self, Moment, Selection};
use common::ops::reply::{self, Compacted, Difference, Version};
use common::ops::request::Request;
use common::time::millis;

use crate::cmd::ask::Ask;
use crate::cmd::flags::Once;
use crate::cmd::{items, kv};
use crate::term::answer::{self, Said, Text, or_dash};
use crate::term::arguments::{self, duration};
use crate::term::client::{Client, decode};
use crate::term::exit::Exit;
use crate::term::output::Output;
use crate::term::problem::Problem;

#[derive(Debug, ClapArgs)]
pub(crate) struct History {
    /// The key
    pub(crate) key: OsString,
    /// Print only this many of the latest changes
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Diff {
    /// The older revision
    pub(crate) from: u64,
    /// The newer revision; default: the latest
    pub(crate) to: Option<u64>,
    /// Only keys with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Revert {
    /// The key
    pub(crate) key: OsString,
    /// Restore its value as of this revision
    pub(crate) revision: u64,
    #[command(flatten)]
    pub(crate) once: Once,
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

pub(super) fn history(key: &OsStr) -> Result<Ask, Problem> {
    let request = Request::History(keys::History::new(arguments::key(key)?));
    Ok(Ask::trying(request, |reply: reply::History| told(reply.versions)))
}

/// The most recent changes. Finding them takes reading the whole history.
pub(super) fn latest(
    client: &mut Client,
    key: &OsStr,
    limit: u64,
    output: &mut Output,
) -> Result<Exit, Problem> {
    let mut latest = VecDeque::new();
    let last = client.pages(history(key)?.request, |_, page: reply::History| {
        latest.extend(page.versions);
        let rest = latest.len() as u64;
        drop(latest.drain(..usize::try_from(rest.saturating_sub(limit)).unwrap_or(0)));
        Ok(())
    });
    last?;
    output.answer(&told(latest.into())?)
}

fn told(versions: Vec<Version>) -> Result<Said<Version>, Problem> {
    let lines = versions.iter().map(cells).collect::<Result<_, _>>()?;
    Ok(Said::each(Text::Cells(lines), versions))
}

fn cells(version: &Version) -> Result<Vec<Vec<u8>>, Problem> {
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

pub(super) fn diff(diff: Diff) -> Result<Ask, Problem> {
    let prefix = kv::prefix(diff.prefix.as_deref())?;
    let request = Request::Diff(keys::Diff { prefix, to: diff.to, ..keys::Diff::new(diff.from) });
    Ok(Ask::trying(request, |reply: reply::Diff| {
        let (lines, is_one) = (reply.items.iter().map(difference), reply.items.is_empty());
        let text = Text::Cells(lines.collect::<Result<_, _>>()?);
        Ok(Said::each(text, reply.items).or(is_one, Exit::NO))
    }))
}

fn difference(item: &Difference) -> Result<Vec<Vec<u8>>, Problem> {
    let before = answer::value(&item.before, &item.before_b64)?;
    let after = answer::value(&item.after, &item.after_b64)?;
    let mark = match (&before, &after) {
        (None, _) => "+",
        (_, None) => "-",
        (Some(_), Some(_)) => "~",
    };
    let name = [mark, item.key.as_str()].map(|cell| cell.as_bytes().to_vec());
    Ok(name.into_iter().chain(before).chain(after).collect())
}

/// The write is conditional on the revision that was read, so it undoes no concurrent write.
pub(super) fn revert(
    client: &mut Client,
    revert: &Revert,
    output: &mut Output,
) -> Result<Exit, Problem> {
    let key = arguments::key(&revert.key)?;
    let at = Some(Moment::Revision(revert.revision));
    let then: reply::Get =
        client.ask(&Request::Get(keys::Get { at, ..keys::Get::new(key.clone()) }))?;
    let now: reply::Get = client.ask(&Request::get(key.clone(), None))?;
    let seen = now.item.as_ref().map_or(0, |item| item.mod_revision);
    // Done once it is the same whenever it is tried: it must not name what is seen this time.
    let if_revision = if revert.once.once.is_some() { None } else { Some(seen) };
    let conditions = Conditions { if_revision, ..Conditions::default() };
    let once = revert.once.once.as_ref();
    let written = match then.item {
        Some(item) => {
            let value = answer::of(&item)?;
            let put = keys::Put { conditions, ..keys::Put::new(key, kv::checked(value)?) };
            decode::result(&client.ask_line(&Request::Put(put), once)?)?
        }
        None => {
            let delete = keys::Delete::new(Selection::Key(key));
            let delete = Request::Delete(keys::Delete { conditions, ..delete });
            decode::result::<reply::Delete>(&client.ask_line(&delete, once)?)?.written
        }
    };
    output.answer(&items::written(written))
}

pub(super) fn compact(compact: &Compact) -> Result<Ask, Problem> {
    let keep = match (compact.revision, compact.keep) {
        (Some(revision), _) => keys::Compact::To(revision),
        (None, Some(age)) => keys::Compact::Older(millis(age)),
        (None, None) => {
            let failure = Failure::new(ErrorCode::BadRequest, "REVISION or --keep is missing");
            return Err(failure.into());
        }
    };
    let see = |reply: Compacted| Said::new(Text::plain(reply.floor), reply);
    Ok(Ask::new(Request::Compact(keep), see))
}
