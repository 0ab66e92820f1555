//! `put`, `get`, `delete` and `list`.

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Read, stdin};
use std::os::unix::ffi::OsStrExt;

use clap::Args as ClapArgs;
use common::clock::context::Context;
use common::ops::acks::Acks;
use common::ops::cluster::Modes;
use common::ops::compare::Conditions;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{self, Range, Selection};
use common::ops::reply;
use common::ops::request::Request;
use common::ops::scan::{DeleteRange, Page, RangeDeleted, Sort};
use common::ops::span::Span;
use common::sizes::RAFT_VALUE_BYTES_MAX;
use common::time::millis;
use common::value::Value;
use serde::Serialize;

use crate::cmd::ask::Ask;
use crate::cmd::binary::{self, Binary};
use crate::cmd::flags::{Guard, PutGuard, Source, When, Writing};
use crate::cmd::items::{listed, written};
use crate::cmd::ranges::{self, Bounds, SortBy};
use crate::cmd::siblings;
use crate::term::answer::{self, Answer, CommandOutput, Text};
use crate::term::arguments;
use crate::term::client::Client;
use crate::term::exit::Exit;
use crate::term::flags::{Freshness, Globals};
use crate::term::output::Output;
use crate::term::problem::{CliError, Code, OwnCode};

#[derive(Debug, ClapArgs)]
pub(crate) struct Put {
    /// The key: 1 to 1,024 bytes of UTF-8 without control characters
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) source: Source,
    #[command(flatten)]
    pub(crate) guard: Guard,
    #[command(flatten)]
    pub(crate) put_guard: PutGuard,
    #[command(flatten)]
    pub(crate) writing: Writing,
    #[command(flatten)]
    pub(crate) binary: Binary,
}

impl Put {
    /// One without a flag.
    pub(crate) fn plain(key: &OsStr, value: &OsStr) -> Self {
        let source = Source { value: Some(value.into()), is_literal: false };
        let (guard, put_guard, writing, binary) = Default::default();
        Self { key: key.into(), source, guard, put_guard, writing, binary }
    }
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Get {
    /// The key
    pub(crate) key: OsString,
    /// Print all concurrent values, one per line: value, NODE:COUNTER of its write, time
    #[arg(long)]
    pub(crate) siblings: bool,
    /// Wait until the node has the writes in this `context`, from an earlier response (causal mode)
    #[arg(long, value_name = "TEXT")]
    pub(crate) context: Option<Context>,
    #[command(flatten)]
    pub(crate) when: When,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
    #[command(flatten)]
    pub(crate) binary: Binary,
}

/// The flags of `delete` that stand for its key.
const MANY: [&str; 4] = ["prefix", "all", "start", "end"];

#[derive(Debug, ClapArgs)]
pub(crate) struct Delete {
    /// The key
    #[arg(required_unless_present_any = MANY, conflicts_with_all = MANY)]
    pub(crate) key: Option<OsString>,
    /// Delete all keys with this prefix; it must not be empty (use --all for all keys)
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    /// Delete all keys
    #[arg(long, conflicts_with_all = ["prefix", "start", "end"])]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) bounds: Bounds,
    #[command(flatten)]
    pub(crate) guard: Guard,
    #[command(flatten)]
    pub(crate) writing: Writing,
    #[command(flatten)]
    pub(crate) binary: Binary,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct List {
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
    pub(crate) when: When,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
    #[command(flatten)]
    pub(crate) binary: Binary,
}

impl List {
    fn span(&self) -> Result<Span, CliError> {
        self.binary.span(self.prefix.as_deref(), self.start.as_deref(), self.end.as_deref())
    }
}

/// The value is read last, after all arguments have been checked.
pub(super) fn put(put: Put) -> Result<Ask, CliError> {
    let (guard, previous) = (put.put_guard, put.guard.previous);
    let if_value = guard.if_value.map(|value| checked(value.as_bytes().to_vec()));
    let conditions = Conditions {
        if_absent: guard.if_absent,
        if_exists: guard.if_exists,
        if_value: if_value.transpose()?,
        ..conditions(&put.guard)
    };
    let asked = keys::Put {
        acks: put.writing.acks(),
        context: put.writing.context,
        conditions,
        lease: guard.lease,
        ttl_ms: guard.ttl.map(millis),
        previous,
        ..keys::Put::new(put.binary.key(&put.key)?, Value::default())
    };
    let keeps = guard.keep_value || guard.keep_lease;
    check_acks(asked.takes_consensus() || keeps, asked.acks)?;
    let asked =
        if guard.keep_value { asked } else { keys::Put { value: value(&put.source)?, ..asked } };
    if keeps {
        let ask = ranges::put_keeping(asked, guard.keep_value, guard.keep_lease);
        return Ok(ask.once(put.writing.once));
    }
    let request = Request::Put(asked);
    let ask = if previous {
        Ask::trying(request, |reply: reply::Written| {
            let value = answer::value(&reply.previous, &reply.previous_b64)?;
            Ok(CommandOutput::new(Text::Previous(reply.revision.to_string(), value), reply))
        })
    } else {
        Ask::new(request, written)
    };
    Ok(ask.once(put.writing.once))
}

fn conditions(guard: &Guard) -> Conditions {
    let Guard { if_revision, fence, previous: _ } = *guard;
    Conditions { if_revision, fence, ..Conditions::default() }
}

/// Writes that need consensus always wait for a majority.
fn check_acks(takes_consensus: bool, acks: Acks) -> Result<(), CliError> {
    match acks {
        Acks::Nodes(1) | Acks::Majority => Ok(()),
        Acks::Nodes(_) | Acks::All if takes_consensus => Err(CliError::usage(
            "with a condition, --acks can only be majority: conditions need raft mode",
        )),
        Acks::Nodes(_) | Acks::All => Ok(()),
    }
}

/// The value that the command line has, or stdin.
pub(super) fn value(source: &Source) -> Result<Value, CliError> {
    match &source.value {
        Some(value) if source.is_literal || value != "-" => checked(value.as_bytes().to_vec()),
        None if stdin().is_terminal() => {
            Err(CliError::usage("VALUE is missing, and stdin is a terminal").with_hint(
                "pass VALUE, redirect a file with < FILE, or use '-' to read from the terminal",
            ))
        }
        None | Some(_) => checked(read_value()?),
    }
}

fn read_value() -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    // One byte past the bound tells a value that is too long from one that just fits.
    let mut limited = stdin().lock().take(RAFT_VALUE_BYTES_MAX as u64 + 1);
    match limited.read_to_end(&mut bytes) {
        Ok(_) => Ok(bytes),
        Err(error) => Err(CliError::new(OwnCode::Input, format!("can't read stdin: {error}"))),
    }
}

pub(super) fn checked(bytes: Vec<u8>) -> Result<Value, CliError> {
    let is_cut = bytes.len() > RAFT_VALUE_BYTES_MAX;
    Value::try_from(bytes).map_err(|error| {
        let message = if is_cut {
            "value is longer than the limit of 1,572,864 bytes".to_owned()
        } else {
            error.to_string()
        };
        Failure::new(ErrorCode::TooLarge, message).into()
    })
}

pub(super) fn get(get: Get) -> Result<Ask, CliError> {
    let request = Request::Get(keys::Get {
        read: get.freshness.read(),
        context: get.context,
        at: get.when.moment(),
        ..keys::Get::new(get.binary.key(&get.key)?)
    });
    Ok(if get.siblings {
        Ask::trying(request, siblings::shown)
    } else {
        Ask::new(request, |reply: reply::Get| reply)
    })
}

/// The value and a newline; of a set the elements, a line each.
impl Answer for reply::Get {
    fn text(&self) -> Result<Text, CliError> {
        let Some(item) = &self.item else { return Ok(Text::NOTHING) };
        let value = answer::of(item)?;
        Ok(if self.conflict || self.siblings.is_empty() {
            Text::Value(value)
        } else {
            Text::Set(siblings::elements(&self.siblings)?, value)
        })
    }

    fn note(&self, _is_verbose: bool) -> Option<String> {
        let key = self.item.as_ref().filter(|_| self.conflict).map(|item| &item.key)?;
        let siblings = self.siblings.len();
        Some(format!(
            "the key has {siblings} siblings (concurrent values); see distdbctl \
             conflicts show {key}"
        ))
    }

    fn exit(&self) -> Exit {
        match (self.found, self.conflict) {
            (false, _) => Exit::NO,
            (true, true) => Exit::CONFLICT,
            (true, false) => Exit::DONE,
        }
    }
}

pub(super) fn delete(delete: Delete) -> Result<Ask, CliError> {
    let (binary, named) = (delete.binary, delete.prefix.as_deref());
    if named.is_some_and(OsStr::is_empty) {
        return Err(CliError::usage("an empty --prefix would delete every key")
            .with_hint("use --all if that is what you want"));
    }
    if delete.key.is_none() && (delete.bounds.are_given() || delete.guard.previous || binary.is_on)
    {
        let span = delete.bounds.span(named, binary)?;
        if !conditions(&delete.guard).is_empty() {
            return Err(CliError::usage("--if-revision and --fence don't work with a range"));
        }
        check_acks(true, delete.writing.acks())?;
        return Ok(ranges::delete(span, delete.guard.previous).once(delete.writing.once));
    }
    let selection = match &delete.key {
        Some(key) => Selection::Key(binary.key(key)?),
        None => Selection::Prefix(prefix(named)?),
    };
    let asked = keys::Delete {
        acks: delete.writing.acks(),
        context: delete.writing.context,
        conditions: conditions(&delete.guard),
        previous: delete.guard.previous,
        ..keys::Delete::new(selection)
    };
    check_acks(asked.takes_consensus(), asked.acks)?;
    let (previous, once) = (asked.previous, delete.writing.once);
    Ok(Ask::trying(Request::Delete(asked), move |reply| deleted(reply, previous)).once(once))
}

/// How many there were, or the value before.
fn deleted(reply: reply::Delete, previous: bool) -> Result<CommandOutput<reply::Delete>, CliError> {
    let (count, is_any) = (reply.deleted.to_string(), reply.deleted > 0);
    let text = if previous {
        Text::Previous(count, answer::value(&reply.written.previous, &reply.written.previous_b64)?)
    } else {
        Text::Plain(count)
    };
    Ok(CommandOutput::new(text, reply).or(is_any, Exit::NO))
}

/// Outside a batch, a prefix may span several modes.
pub(super) fn delete_any(
    client: &mut Client,
    delete: Delete,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let ask = self::delete(delete)?;
    if let Some(span) = ask.request.span() {
        return ranges::delete_and_list(client, &ask, span, output);
    }
    match ask.ask(client) {
        Err(problem)
            if problem.code == Code::Node(ErrorCode::ModeMismatch) && ask.once.is_none() =>
        {
            let reply = delete_of_modes(client, &ask.request, problem)?;
            output.answer(&deleted(reply, false)?)
        }
        line => output.answer(&*(ask.view)(&line?)?),
    }
}

/// Deletes the keys one by one: a prefix that spans modes can't be deleted in one request, nor with
/// `once`.
fn delete_of_modes(
    client: &mut Client,
    request: &Request,
    refusal: CliError,
) -> Result<reply::Delete, CliError> {
    let Request::Delete(delete) = request else { return Err(refusal) };
    let Selection::Prefix(prefix) = &delete.selection else { return Err(refusal) };
    let modes: Modes = client.ask(&Request::Modes)?;
    let is_within = |of: &str| of.starts_with(prefix) && of != prefix;
    if delete.takes_consensus() || !modes.modes.iter().any(|row| is_within(&row.prefix)) {
        return Err(refusal);
    }
    let range = Range { prefix: prefix.clone(), keys_only: true, ..Range::new() };
    let mut all = reply::Delete::default();
    let mut other = client.another();
    client.pages(Request::List(range), |_, page: reply::List| {
        for item in page.items {
            let one = keys::Delete { selection: Selection::Key(item.key), ..delete.clone() };
            let one: reply::Delete = other.ask(&Request::Delete(one))?;
            all.deleted += one.deleted;
            all.written.revision = one.written.revision;
        }
        Ok(())
    })?;
    if binary::has_any(client, prefix, None)? {
        let rest = Request::DeleteRange(DeleteRange::new(Span::prefix(prefix)));
        let RangeDeleted { deleted, revision, .. } = client.ask(&rest)?;
        (all.deleted, all.written.revision) = (all.deleted + deleted, revision);
    }
    Ok(all)
}

/// What `list --count` prints as JSON.
#[derive(Serialize)]
struct Count {
    count: u64,
}

/// However long the list, the memory it takes is a page's. In raft mode all pages are as of the
/// revision of the first.
pub(super) fn list(list: &List) -> Result<Ask, CliError> {
    let (sort, values) = (list.sort_by.map_or(Sort::Key, Sort::from), list.values);
    if sort != Sort::Key || list.reverse || list.binary.is_on {
        let mut scan = binary::scan(list.span()?, list.when.moment());
        (scan.sort, scan.descending, scan.limit) = (sort, list.reverse, list.limit.unwrap_or(0));
        (scan.keys_only, scan.count_only, scan.read) =
            (list.keys, list.count, list.freshness.read());
        return Ok(if list.count {
            Ask::new(Request::Scan(scan), |page: Page| counted(page.count.unwrap_or(0)))
        } else {
            Ask::trying(Request::Scan(scan), move |page: Page| listed(page.items, values))
        });
    }
    let range = Range {
        prefix: prefix(list.prefix.as_deref())?,
        start: list.start.as_deref().map(arguments::prefix).transpose()?,
        end: list.end.as_deref().map(arguments::prefix).transpose()?,
        // As etcdctl has it, 0 is no limit.
        limit: list.limit.filter(|limit| *limit > 0),
        keys_only: list.keys,
        count_only: list.count,
        read: list.freshness.read(),
        at: list.when.moment(),
        ..Range::new()
    };
    let request = Request::List(range);
    Ok(if list.count {
        Ask::new(request, |reply: reply::List| counted(reply.count))
    } else {
        Ask::trying(request, move |reply: reply::List| listed(reply.items, values))
    })
}

fn counted(count: u64) -> CommandOutput<Count> {
    CommandOutput::new(Text::plain(count), Count { count })
}

/// Outside a batch, it also says what it leaves out.
pub(super) fn list_any(
    globals: &Globals,
    list: &List,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let (ask, client) = (self::list(list)?, &mut Client::new(globals)?);
    let exit = ask.run(client, output)?;
    output.flush()?;
    binary::note_omitted(client, &list.span()?, &[list.when.moment()], output);
    Ok(exit)
}

/// Without one, all keys are meant.
pub(super) fn prefix(text: Option<&OsStr>) -> Result<String, CliError> {
    text.map_or(Ok(String::new()), arguments::prefix)
}
