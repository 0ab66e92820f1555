//! `delete`: deletes a key, a range, or all keys with a prefix.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use distdb_protocol::client::prefix::lacks_separator;
use distdb_protocol::ops::cluster::Modes;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::{self, Range, Selection};
use distdb_protocol::ops::reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{DeleteRange, RangeDeleted};
use distdb_protocol::ops::span::Span;

use crate::cmd::prefix_checks;
use crate::cmd::prepared_request::PreparedRequest;
use crate::cmd::ranges::{self, RangeFlags};
use crate::cmd::undo_warning::{self, BulkDeletion};
use crate::connect::binary_keys::BinaryKeysFlag;
use crate::connect::client::CliNodeClient;
use crate::connect::omissions;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::operands::flags::{ConditionFlags, WriteFlags, check_acks, conditions};
use crate::operands::prefix;
use crate::output::CliOutputStreams;
use crate::output::answer::{self, CommandOutput, TextOutput};

/// The flags of `delete` that select several keys, and so replace the KEY operand.
const MULTI_KEY_FLAGS: [&str; 4] = ["prefix", "all", "start", "end"];

#[derive(Debug, ClapArgs)]
pub(crate) struct DeleteArgs {
    /// The key
    #[arg(required_unless_present_any = MULTI_KEY_FLAGS, conflicts_with_all = MULTI_KEY_FLAGS)]
    pub(crate) key: Option<OsString>,
    /// Delete all keys with this prefix; it must not be empty (use --all for all keys)
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    /// Delete all keys
    #[arg(long, conflicts_with_all = ["prefix", "start", "end"])]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) bounds: RangeFlags,
    #[command(flatten)]
    pub(crate) guard: ConditionFlags,
    #[command(flatten)]
    pub(crate) writing: WriteFlags,
    #[command(flatten)]
    pub(crate) binary: BinaryKeysFlag,
}

pub(crate) fn delete(delete: DeleteArgs) -> Result<PreparedRequest, CliError> {
    let prefix = delete.binary.prefix(delete.prefix.as_deref().unwrap_or_default())?;
    if delete.prefix.is_some() {
        prefix_checks::refuse_accidental(&prefix, "use --all if that is what you want")?;
    }
    let may_have_neighbours = lacks_separator(&prefix);
    let prepared = unchecked(delete)?;
    let range = prepared.request.span().cloned();
    if !may_have_neighbours && range.is_none() {
        return Ok(prepared);
    }
    Ok(prepared.checking(move |client| {
        if may_have_neighbours {
            prefix_checks::refuse_ambiguous(client, &prefix, None)?;
        }
        prefix_checks::refuse_other_modes(client, range.as_slice())
    }))
}

fn unchecked(delete: DeleteArgs) -> Result<PreparedRequest, CliError> {
    let binary = delete.binary;
    let named = delete.prefix.as_deref();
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
    let operation = keys::Delete {
        acks: delete.writing.acks(),
        context: delete.writing.context,
        conditions: conditions(&delete.guard),
        previous: delete.guard.previous,
        ..keys::Delete::new(selection)
    };
    check_acks(operation.takes_consensus(), operation.acks)?;
    let previous = operation.previous;
    let once = delete.writing.once;
    Ok(PreparedRequest::trying(Request::Delete(operation), move |reply| to_output(reply, previous))
        .once(once))
}

/// Formats the reply: the number of deleted keys and, with `--previous`, the deleted value.
fn to_output(
    reply: reply::Delete,
    previous: bool,
) -> Result<CommandOutput<reply::Delete>, CliError> {
    let count = reply.deleted.to_string();
    let is_any = reply.deleted > 0;
    let text = if previous {
        TextOutput::Previous(
            count,
            answer::value(&reply.written.previous, &reply.written.previous_b64)?,
        )
    } else {
        TextOutput::Plain(count)
    };
    Ok(CommandOutput::new(text, reply).or(is_any, CliExitCode::NO))
}

/// Runs `delete` as a command of its own, rather than as a line of `batch`. Unlike in `batch`, the
/// keys with the prefix may be in several replication modes.
pub(crate) fn delete_any(
    client: &mut CliNodeClient,
    delete: DeleteArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let prepared = self::delete(delete)?;
    prepared.check(client)?;
    if let Some(span) = prepared.request.span() {
        return ranges::delete_and_list(client, &prepared, span, output);
    }
    match prepared.send(client) {
        Err(error)
            if error.code == CliErrorCode::Node(ErrorCode::ModeMismatch)
                && prepared.once.is_none() =>
        {
            let reply = delete_across_modes(client, &prepared.request, error)?;
            output.answer(&to_output(reply, false)?)
        }
        line => {
            let line = line?;
            undo_warning::if_beyond_history(client, BulkDeletion::of(&line), output);
            output.answer(&*(prepared.view)(&line)?)
        }
    }
}

/// Deletes the keys with a prefix one by one. This is the fallback when the node refuses a single
/// request, because the keys are in several replication modes. If the fallback doesn't apply to
/// `request`, returns the node's error `refusal`.
///
/// Don't call this with `--once`, which can deduplicate only a single request.
fn delete_across_modes(
    client: &mut CliNodeClient,
    request: &Request,
    refusal: CliError,
) -> Result<reply::Delete, CliError> {
    let Request::Delete(delete) = request else { return Err(refusal) };
    let Selection::Prefix(prefix) = &delete.selection else { return Err(refusal) };
    let modes: Modes = client.call(&Request::Modes)?;
    let is_within = |of: &str| of.starts_with(prefix) && of != prefix;
    if delete.takes_consensus() || !modes.modes.iter().any(|row| is_within(&row.prefix)) {
        return Err(refusal);
    }
    let span = Span::prefix(prefix);
    let range = Range { prefix: prefix.clone(), keys_only: true, ..Range::new() };
    let mut all = reply::Delete::default();
    let mut other = client.another();
    let omitted =
        omissions::whole_pages(client, Request::List(range), &span, |_, page: reply::List| {
            for item in page.items {
                let one = keys::Delete { selection: Selection::Key(item.key), ..delete.clone() };
                let one: reply::Delete = other.call(&Request::Delete(one))?;
                all.deleted += one.deleted;
                all.written.revision = one.written.revision;
            }
            Ok(())
        })?;
    if omissions::has_binary(client, omitted.as_ref(), &span, None)? {
        let rest = Request::DeleteRange(DeleteRange::new(span));
        let RangeDeleted { deleted, revision, .. } = client.call(&rest)?;
        all.deleted += deleted;
        all.written.revision = revision;
    }
    Ok(all)
}
