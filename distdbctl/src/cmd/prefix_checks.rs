//! Checks that a prefix or range selects neither more keys nor fewer than its user expects.
//! [`distdb_protocol::client::prefix`] has the rules that the libraries share.

use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::prefix::{
    NeighbourSearch, folder_of, is_accidental, key_of_other_mode,
};
use distdb_protocol::modes::end_of;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::span::Span;

use crate::connect::client::{CliNodeClient, SessionlessDriver};
use crate::error::CliError;
use crate::formats::excerpt;
use crate::output::quoting::quoted;

/// Refuses a prefix that an empty variable has probably left. `all` says how to select all keys.
pub(crate) fn refuse_accidental(prefix: &[u8], all: &str) -> Result<(), CliError> {
    if !is_accidental(prefix) {
        return Ok(());
    }
    Err(if prefix.is_empty() {
        CliError::usage("an empty prefix would select every key").with_hint(all)
    } else {
        CliError::usage("the prefix is only a slash, as if a variable before it were empty")
            .with_hint("for all keys that begin with /, use --start / --end 0")
    })
}

/// Fails if `prefix` matches a current key that lies outside its folder, probably by accident.
pub(crate) fn refuse_ambiguous(
    client: &mut CliNodeClient,
    prefix: &[u8],
    read: Option<Read>,
) -> Result<(), CliError> {
    refuse_neighbour(&search_neighbours(client, prefix, read)?)
}

pub(crate) fn search_neighbours<'a>(
    client: &mut CliNodeClient,
    prefix: &'a [u8],
    read: Option<Read>,
) -> Result<NeighbourSearch<'a>, CliError> {
    Ok(run_blocking(NeighbourSearch::at_node(&mut SessionlessDriver(client), prefix, read))?)
}

/// Fails if `search` has found a neighbour, and names the spelling of both readings.
pub(crate) fn refuse_neighbour(search: &NeighbourSearch<'_>) -> Result<(), CliError> {
    let Some(key) = search.neighbour() else { return Ok(()) };
    let prefix = String::from_utf8_lossy(search.prefix());
    let key = excerpt::key(&key.to_string());
    let message = format!("the prefix {prefix:?} also matches {key}, outside its folder");
    let [folder, start, end] =
        [folder_of(&prefix), prefix.to_string(), end_of(&prefix).unwrap_or_default()]
            .map(|word| quoted(word.as_ref()));
    let hint = format!(
        "write {folder} for the folder alone; for all these keys, give --start {start} --end {end}"
    );
    Err(Failure::bad_request(message).with_hint(hint).into())
}

/// Fails if one of `spans` has a key in causal or broadcast mode, which a request for a range would skip.
pub(crate) fn refuse_other_modes(
    client: &mut CliNodeClient,
    spans: &[Span],
) -> Result<(), CliError> {
    let found = run_blocking(key_of_other_mode(&mut SessionlessDriver(client), spans))?;
    let Some((key, mode)) = found else { return Ok(()) };
    let key = excerpt::key(key.as_str());
    let message = format!("{key} is in {} mode, but a range needs raft mode", mode.as_str());
    let hint = "select only keys in raft mode, or use a plain list or delete --prefix";
    Err(Failure::new(ErrorCode::ModeMismatch, message).with_hint(hint).into())
}
