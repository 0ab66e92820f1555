//! The flags for a range of keys, and the parts of `put`, `delete` and `list` that use ranges or the
//! operation `transact`.

use std::ffi::{OsStr, OsString};

use clap::Args as ClapArgs;
use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::{Relation, Target};
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::keys::{self, Range, Selection};
use distdb_protocol::ops::reply::{Item, Written};
use distdb_protocol::ops::request::{OnceId, Request};
use distdb_protocol::ops::scan::{DeleteRange, RangeDeleted, Scan, Sort};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{
    Assign, Comparison, Step, StepDone, Transacted, Transaction,
};

use crate::cmd::prefix_checks;
use crate::cmd::prepared_request::PreparedRequest;
use crate::cmd::printing::items::{self, cells};
use crate::cmd::printing::truncation;
use crate::cmd::undo_warning::{self, BulkDeletion};
use crate::connect::binary_keys::BinaryKeysFlag;
use crate::connect::client::{CliNodeClient, decode};
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::flags::words;
use crate::operands;
use crate::output::CliOutputStreams;
use crate::output::answer::{self, CommandOutput, TextOutput};

// The flags `--start` and `--end`, which limit a command to a range of keys.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct RangeFlags {
    /// Only this key and those after it
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// Only the keys before this one
    #[arg(long, value_name = "KEY")]
    end: Option<OsString>,
}

impl RangeFlags {
    pub(crate) fn are_given(&self) -> bool {
        self.start.is_some() || self.end.is_some()
    }

    /// Returns the range of the keys with `prefix` between `--start` and `--end`.
    pub(crate) fn span(
        &self,
        prefix: Option<&OsStr>,
        binary: BinaryKeysFlag,
    ) -> Result<Span, CliError> {
        let start = self.start.as_deref();
        let end = self.end.as_deref();
        // An empty bound usually comes from an unset shell variable.
        if [start, end].into_iter().flatten().any(OsStr::is_empty) {
            return Err(CliError::usage("--start and --end must not be empty")
                .with_hint("omit the flag for a range that is open at that end"));
        }
        binary.span(prefix, start, end)
    }

    /// Returns the keys to revert or export. `all` says how the command selects all keys.
    pub(crate) fn select(&self, prefix: Option<&OsStr>, all: &str) -> Result<KeyScope, CliError> {
        let span = self.span(prefix, BinaryKeysFlag::default())?;
        let named = operands::prefix(prefix)?;
        if prefix.is_some() {
            prefix_checks::refuse_accidental(named.as_bytes(), all)?;
        }
        let is_range = self.are_given();
        let prefix = match span.cover() {
            Selection::Prefix(cover) if is_range => cover,
            Selection::Prefix(_) | Selection::Key(_) => named.clone(),
        };
        Ok(KeyScope { named, prefix, with_binary: span.with_binary(), span, is_range })
    }
}

/// The keys that a user has selected with a prefix, a range, or both.
#[derive(Debug)]
pub(crate) struct KeyScope {
    /// The prefix that the user has given, which may be ambiguous; empty if there is none.
    pub(crate) named: String,
    /// A prefix of all these keys.
    pub(crate) prefix: String,
    pub(crate) span: Span,
    with_binary: Span,
    /// Whether the user has given a bound.
    pub(crate) is_range: bool,
}

impl KeyScope {
    pub(crate) fn has(&self, key: &Key) -> bool {
        self.with_binary.has(key)
    }

    /// Returns a request that lists the text keys.
    pub(crate) fn to_list(&self) -> Range {
        let all = Range { prefix: self.prefix.clone(), ..Range::new() };
        match self.span.clone() {
            Span::Range { start, end } if self.is_range => Range { start: Some(start), end, ..all },
            Span::Range { .. } | Span::Key(_) | Span::Bytes { .. } => all,
        }
    }

    /// The message for a selection without keys.
    pub(crate) fn no_key(&self) -> String {
        if self.is_range {
            "no key is in the range".to_owned()
        } else {
            format!("no key has the prefix {:?}", self.prefix)
        }
    }
}

words! {
    /// What keys are sorted by.
    SortBy: Sort {
        /// The key's bytes
        Key,
        /// The number of writes
        Version,
        /// The revision that created it
        Create,
        /// The revision of its last write
        Mod,
        /// The value's bytes
        Value,
    }
}

/// Prepares a put that leaves the key's value or lease unchanged. A plain put can't do that, so it
/// is sent as a transaction.
pub(crate) fn put_keeping(put: keys::Put, keep_value: bool, keep_lease: bool) -> PreparedRequest {
    let keys::Put { key, value, conditions, lease, previous, .. } = put;
    let mut assign = Assign::new(key.clone());
    assign.value = (!keep_value).then_some(value);
    assign.keep_value = keep_value;
    assign.lease = lease;
    assign.keep_lease = keep_lease;
    assign.previous = previous;
    let conditions = [
        conditions.if_exists.then_some((Relation::Greater, Target::Version(0))),
        conditions.if_revision.map(|revision| (Relation::Equal, Target::Mod(revision))),
        conditions.if_value.map(|value| (Relation::Equal, Target::Value(value))),
    ];
    let of_key = |(relation, target)| Comparison::new(key.clone().into(), relation, target);
    let mut transaction = Transaction::of([Step::Put(assign)]);
    transaction.compares = conditions.into_iter().flatten().map(of_key).collect();
    PreparedRequest::trying(Request::Transact(transaction), keeping_put_output)
}

/// Sends a put whose `put.lease`, if set, may be the lease that the key already has.
///
/// Only a lease's owner may attach it, so the node denies the put if the lease is another user's.
/// The put is then retried with `keep_lease`, which anybody may use.
pub(crate) fn put_with_lease(
    client: &mut CliNodeClient,
    put: keys::Put,
    once: Option<&OnceId>,
) -> Result<Written, CliError> {
    match client.call_raw(&Request::Put(put.clone()), once) {
        Err(error)
            if put.lease.is_some() && error.code == CliErrorCode::Node(ErrorCode::Denied) =>
        {
            let keeping = put_keeping(keys::Put { lease: None, ..put }, false, true);
            written(&decode::result(&client.call_raw(&keeping.request, once)?)?)
        }
        line => decode::result(&line?),
    }
}

fn written(done: &Transacted) -> Result<Written, CliError> {
    if !done.succeeded {
        return Err(Failure::new(ErrorCode::ConditionFailed, "the condition is false").into());
    }
    Ok(Written { duplicate: done.duplicate, ..Written::at(done.revision) })
}

fn keeping_put_output(done: Transacted) -> Result<CommandOutput<Written>, CliError> {
    let written = written(&done)?;
    let Some(StepDone::Put { previous: Some(page) }) = done.results.into_iter().next() else {
        return Ok(items::written(written));
    };
    if let Some(revision) = page.revision.filter(|_| page.cut) {
        let message = "the value was stored, but the previous one is too long for the answer";
        let error = CliError::from(Failure::new(ErrorCode::TooLarge, message));
        let hint = format!("read it with distdbctl get --rev {revision}");
        return Err(error.applied(Applied::Yes).with_hint(hint));
    }
    let item = page.items.into_iter().next();
    let (previous, previous_b64) = item.map_or((None, None), |item| (item.value, item.value_b64));
    let text =
        TextOutput::Previous(done.revision.to_string(), answer::value(&previous, &previous_b64)?);
    Ok(CommandOutput::new(text, Written { previous, previous_b64, ..written }))
}

pub(crate) fn delete(span: Span, previous: bool) -> PreparedRequest {
    let mut delete = DeleteRange::new(span);
    delete.previous = previous;
    PreparedRequest::trying(Request::DeleteRange(delete), deletion_output)
}

/// Runs the deletion of a range outside a batch. With `--previous`, it fetches all pages of the
/// deleted keys.
pub(crate) fn delete_and_list(
    client: &mut CliNodeClient,
    prepared: &PreparedRequest,
    span: &Span,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let line = prepared.send(client)?;
    let mut done: RangeDeleted = decode::result(&line)?;
    let rest = done.previous.as_ref().and_then(|page| Scan::new(span.clone()).rest(page));
    if let Some((all, rest)) = done.previous.as_mut().zip(rest) {
        let fetched = client.pages(Request::Scan(rest), |_, page| {
            all.append(page);
            Ok(())
        });
        // If fetching the `--previous` values fails, the deletion has still succeeded. So only
        // warn, and print the pages that did arrive.
        if let Err(error) = fetched {
            output.note(&error.to_string());
        }
    }
    undo_warning::if_beyond_history(client, BulkDeletion::of(&line), output);
    output.answer(&deletion_output(done)?)
}

/// Formats the reply: the number of deleted keys, or with `--previous` their keys and values.
fn deletion_output(done: RangeDeleted) -> Result<CommandOutput<RangeDeleted>, CliError> {
    let (text, warning) = match &done.previous {
        Some(page) => (TextOutput::Cells(rows(&page.items)?), truncation::in_page(page)),
        None => (TextOutput::plain(done.deleted), None),
    };
    let unlisted = done.previous.as_ref().and_then(|page| done.deleted.checked_sub(page.count?));
    let note = unlisted.filter(|count| *count > 0).map(|count| {
        let before = done.revision - 1;
        format!(
            "binary keys that were also deleted: {count}; list --binary --rev {before} shows them"
        )
    });
    let has_deleted = done.deleted > 0;
    let printed = CommandOutput::new(text, done).or(has_deleted, CliExitCode::NO);
    Ok(printed.or(warning.is_none(), CliExitCode::BAD_DATA).with_warning(warning.or(note)))
}

/// Returns one row of cells for each item: its key and its value.
pub(crate) fn rows(items: &[Item]) -> Result<Vec<Vec<Vec<u8>>>, CliError> {
    items.iter().map(cells).collect()
}
