//! `revert`: writes the old values of keys again.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::Args as ClapArgs;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{Delete, Moment, Put, Range, Selection};
use distdb_protocol::ops::locks::LeaseShow;
use distdb_protocol::ops::permission::{Permission, rule_for_span};
use distdb_protocol::ops::reply::{self, Item};
use distdb_protocol::ops::request::Request;

use crate::cmd::config::history::log;
use crate::cmd::prefix_checks;
use crate::cmd::prefix_update::{self, PrefixSnapshot, ValueWithLease};
use crate::cmd::printing::{differences, items};
use crate::cmd::ranges::{self, KeyScope, RangeFlags};
use crate::connect::client::{CliNodeClient, decode};
use crate::connect::omissions;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::flags::GlobalFlags;
use crate::flags::arguments;
use crate::formats::excerpt;
use crate::operands::flags::{AsOfFlags, IdempotencyFlag, RevisionOrTime};
use crate::output::CliOutputStreams;
use crate::output::quoting::quoted;
use crate::rollout::halts;

const ADVICE_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, ClapArgs)]
pub(crate) struct RevertArgs {
    /// The key, unless you give --prefix, --start or --end
    key: Option<OsString>,
    /// Restore the state as of this revision or time; required, here or with --rev or --at
    revision: Option<OsString>,
    /// Restore all keys with this prefix at once, and delete those created since
    #[arg(long)]
    prefix: Option<OsString>,
    #[command(flatten)]
    bounds: RangeFlags,
    /// Only print what would change
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    when: AsOfFlags,
    #[command(flatten)]
    once: IdempotencyFlag,
}

impl RevertArgs {
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        let keys = if self.prefix.is_some() || self.bounds.are_given() {
            rule_for_span(&self.bounds.select(self.prefix.as_deref(), "").ok()?.span)?
        } else {
            arguments::key(self.key.as_ref()?).ok()?.to_string()
        };
        Some(prefix_update::needs(keys, self.dry_run))
    }
}

pub(crate) fn revert(
    globals: &GlobalFlags,
    args: &RevertArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    // `revert` takes a key or a prefix, and then a revision. With `--prefix`, clap puts the
    // revision into the first operand, `key`. So collect whichever arguments are present, in order.
    let is_range = args.bounds.are_given();
    let prefix = args.prefix.clone().or_else(|| is_range.then(OsString::new));
    let words = Vec::from_iter([&prefix, &args.key, &args.revision].into_iter().flatten());
    let (name, at) = match (words.as_slice(), args.when.moment()) {
        (&[name], Some(at)) => (name, at),
        (&[name, point], None) => {
            let wrong = |why| CliError::usage(format!("{point:?} is no revision or time: {why}"));
            (name, RevisionOrTime::read(&point.to_string_lossy()).map_err(wrong)?.warned(output))
        }
        _ => {
            let usual = "KEY REVISION, or --prefix PREFIX REVISION";
            let operands = if is_range { "only a REVISION" } else { usual };
            let error = CliError::usage(format!("expected {operands}"));
            let lacks_revision = words.len() == 1 && args.when.moment().is_none();
            let advice = match (&args.prefix, &args.key) {
                (Some(prefix), _) if lacks_revision => Some(format!(
                    "distdbctl history --prefix {} shows the changes; give a revision before the \
                     one to undo",
                    quoted(prefix)
                )),
                (_, Some(key)) if lacks_revision && !is_range => {
                    missing_revision_hint(globals, key)
                }
                _ => None,
            };
            let usual = || "--rev or --at may stand for REVISION".to_owned();
            return Err(error.with_hint(advice.unwrap_or_else(usual)));
        }
    };
    let client = &mut CliNodeClient::new(globals)?;
    if prefix.is_none() {
        return revert_key(client, &arguments::key(name)?, at, args, output);
    }
    if args.once.once.is_some() {
        return Err(CliError::usage("--once works only with one key"));
    }
    let scope = args.bounds.select(args.prefix.as_deref(), "name a prefix, such as app/")?;
    revert_prefix(client, &scope, at, args.dry_run, output)
}

/// For a `revert KEY` without a revision, returns a hint with the command that undoes the key's
/// last change. The lookup has a short timeout, so that a slow node doesn't delay the usage error.
fn missing_revision_hint(globals: &GlobalFlags, name: &OsStr) -> Option<String> {
    let timeout = globals.timeout.min(ADVICE_TIME_MAX);
    let mut client =
        CliNodeClient::new(&GlobalFlags { timeout, quiet: true, ..globals.clone() }).ok()?;
    how_to_undo(&mut client, &arguments::key(name).ok()?)
}

fn how_to_undo(client: &mut CliNodeClient, key: &Key) -> Option<String> {
    let revision = log::previous_put(client, key)?;
    let key = quoted(key.as_str().as_ref());
    Some(format!("to undo its last change, run distdbctl revert {key} {revision}"))
}

fn revert_prefix(
    client: &mut CliNodeClient,
    scope: &KeyScope,
    at: Moment,
    is_dry_run: bool,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let (then, now) = PrefixSnapshot::read_changed(client, scope, at)?;
    if now.has_binary {
        output.escape_controls();
    }
    omissions::require_whole(client, now.omitted.as_ref(), &scope.span)?;
    let keys = then.settings.keys().chain(now.settings.keys());
    let search = prefix_checks::search_neighbours(client, scope.named.as_bytes(), None)?;
    prefix_checks::refuse_neighbour(&search.and(keys))?;
    if then.key_count() == 0 && now.key_count() == 0 {
        let verb = if scope.is_range { "was" } else { "had it" };
        let message = format!("{}, and none {verb} then", scope.no_key());
        return Err(Failure::new(ErrorCode::NotFound, message).into());
    }
    let mut wanted = BTreeMap::new();
    let mut warnings = Vec::new();
    let mut usable = BTreeMap::new();
    for (key, then) in then.settings {
        let now = now.settings.get(&key);
        let setting = restored(client, &then, now, &mut usable)?;
        if now.is_none() && then.lease.is_some() && setting.lease.is_none() {
            // Don't restore a deleted key whose lease has ended or belongs to another user. Without
            // a lease, the key would never expire, and might advertise a service that is gone.
            warnings.push(format!(
                "{key} is not restored, because its lease has ended, or is another user's"
            ));
            continue;
        }
        if now.is_none_or(|now| now.value != then.value) {
            warnings.extend(lost_ttl_warning(&key, &then, now, &setting));
        } else if now.is_some_and(|now| now.lease.is_some() != then.lease.is_some()) {
            warnings.push(format!("{key} differs only in its lease; revert it by itself"));
        }
        wanted.insert(key, setting);
    }
    let exit = now.change_to(&wanted, is_dry_run, client, output)?;
    for warning in &warnings {
        output.note(warning);
    }
    Ok(exit)
}

/// Restores `key` to its state at `at`. The write is a compare-and-swap on the key's current
/// revision, so that it overwrites no concurrent change. With `--once` (an idempotent request), it
/// is unconditional, because a rerun must send an identical request.
fn revert_key(
    client: &mut CliNodeClient,
    key: &Key,
    at: Moment,
    args: &RevertArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let then = old_item(client, key, at)?.as_ref().map(ValueWithLease::of).transpose()?;
    let item = client.call::<reply::Get>(&Request::get(key.clone(), None))?.item;
    let now = item.as_ref().map(ValueWithLease::of).transpose()?;
    let wanted = then
        .as_ref()
        .map(|then| restored(client, then, now.as_ref(), &mut BTreeMap::new()))
        .transpose()?;
    let warning = match (then.as_ref().zip(wanted.as_ref()), &now) {
        (Some((then, wanted)), None) if then.lease.is_some() && wanted.lease.is_none() => {
            let message =
                format!("{key} would never expire: its lease has ended, or is another user's");
            let hint = "read the value with get --rev or --at, and put it with or without --ttl";
            return Err(Failure::bad_request(message).with_hint(hint).into());
        }
        (Some((then, wanted)), _) => lost_ttl_warning(key, then, now.as_ref(), wanted),
        (None, Some(_)) => Some(format!("{key} did not exist then, so reverting deletes it")),
        (None, None) => {
            refuse_prefix(client, key, at)?;
            let advice =
                how_to_undo(client, key).map(|hint| format!("; {hint}")).unwrap_or_default();
            let key = excerpt::key(key.as_str());
            Some(format!("nothing to change: {key} does not exist, and did not exist then{advice}"))
        }
    };
    let change = prefix_update::difference(key, now.as_ref(), wanted.as_ref());
    if change.is_some() {
        halts::warn_of_change(client, &[key.as_str()], output);
    }
    if args.dry_run {
        let changes = differences::changed(Vec::from_iter(change), output)?;
        return output.answer(&changes.with_warning(warning));
    }
    let once = args.once.once.as_ref();
    // Make the write conditional on the revision just read, so that it overwrites no concurrent
    // change. With `--once`, omit the condition: a rerun must send an identical request, but could
    // read a different revision.
    let if_revision = once.is_none().then(|| item.map_or(0, |item| item.mod_revision));
    let conditions = Conditions { if_revision, ..Conditions::default() };
    let written = if let Some(ValueWithLease { value, lease }) = wanted {
        let put = Put { conditions, lease, ..Put::new(key.clone(), value) };
        ranges::put_with_lease(client, put, once)?
    } else {
        let delete = Delete { conditions, ..Delete::new(Selection::Key(key.clone())) };
        decode::result(&client.call_raw(&Request::Delete(delete), once)?)?
    };
    let warning = warning.filter(|_| !written.duplicate);
    output.answer(&items::written(written).with_warning(warning))
}

/// Reads `key` as of the revision or time `at`, for `revert`.
///
/// Suppose a key was last written at revision 5, and history is compacted up to 100. `history`
/// still shows that value with revision 5, so `revert` must accept 5. Any other compacted revision
/// fails.
fn old_item(client: &mut CliNodeClient, key: &Key, at: Moment) -> Result<Option<Item>, CliError> {
    match (log::item_at(client, key, at), at) {
        (Err(error), Moment::Revision(revision)) if error.floor.is_some() => {
            let (_, oldest) = log::at_oldest(revision, |at| log::item_at(client, key, at))?;
            oldest.filter(|item| item.mod_revision == revision).map(Some).ok_or(error)
        }
        (outcome, _) => outcome,
    }
}

/// Returns the value and the lease that `revert` writes for a key. The value is the old one, from
/// `then`. The lease is:
///
/// - none, if the old value had no lease;
/// - otherwise the key's current lease, if there is one;
/// - otherwise the old lease, if it is still usable.
///
/// `usable` caches which old leases are usable, because each lookup fetches all keys of the lease.
fn restored(
    client: &mut CliNodeClient,
    then: &ValueWithLease,
    now: Option<&ValueWithLease>,
    usable: &mut BTreeMap<LeaseId, bool>,
) -> Result<ValueWithLease, CliError> {
    let lease = match (then.lease, now.and_then(|now| now.lease)) {
        (None, _) => None,
        (Some(_), Some(current)) => Some(current),
        (Some(old), None) => {
            let known = usable.get(&old).copied().map_or_else(|| is_usable(client, old), Ok)?;
            usable.insert(old, known);
            known.then_some(old)
        }
    };
    Ok(ValueWithLease { value: then.value.clone(), lease })
}

fn is_usable(client: &mut CliNodeClient, lease: LeaseId) -> Result<bool, CliError> {
    match client.call::<reply::Lease>(&Request::LeaseShow(LeaseShow::new(lease))) {
        Err(error)
            if error.is_lease_over() || error.code == CliErrorCode::Node(ErrorCode::Denied) =>
        {
            Ok(false)
        }
        shown => shown.map(|_| true),
    }
}

fn lost_ttl_warning(
    key: &Key,
    then: &ValueWithLease,
    now: Option<&ValueWithLease>,
    wanted: &ValueWithLease,
) -> Option<String> {
    let why = match (wanted.lease, then.lease, now.and_then(|now| now.lease)) {
        (Some(_), ..) | (None, None, None) => return None,
        (None, Some(_), _) => "its lease has ended, or is another user's",
        (None, None, Some(_)) => "it had no lease then",
    };
    Some(format!("warning: {key} becomes permanent, because {why}; put --ttl makes it expire"))
}

/// Fails with a hint to use `--prefix` if `key`, which doesn't exist, has keys below it.
fn refuse_prefix(client: &mut CliNodeClient, key: &Key, at: Moment) -> Result<(), CliError> {
    let prefix = format!("{}/", key.as_str().trim_end_matches(['/', '*']));
    let has_keys = |at| {
        let range = Range { prefix: prefix.clone(), at, limit: Some(1), ..Range::new() };
        client.call(&Request::List(range)).is_ok_and(|page: reply::List| page.count > 0)
    };
    if ![Some(at), None].into_iter().any(has_keys) {
        return Ok(());
    }
    let failure =
        Failure::new(ErrorCode::NotFound, format!("{key} is not a key; nothing was restored"));
    Err(failure
        .with_hint(format!("for the keys below it, use --prefix {}", shell_words::quote(&prefix)))
        .into())
}
