//! Parsers for the arguments that several commands take: keys, prefixes and durations.

use std::ffi::OsStr;
use std::time::Duration;

use common::key::{Key, KeyError, check_prefix};
use common::ops::failure::{ErrorCode, Failure};
use distdb_input::duration;

use crate::term::error::CliError;

/// The host in a URL or in HOST:PORT.
pub(crate) fn host_of(endpoint: &str) -> &str {
    let address = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest).trim();
    let host = match address.strip_prefix('[') {
        Some(inner) => inner.split(']').next(),
        None => address.split([':', '/']).next(),
    };
    host.unwrap_or_default()
}

/// A key of the command line.
pub(crate) fn key(text: &OsStr) -> Result<Key, CliError> {
    Ok(Key::try_from(utf8(text)?).map_err(|error| key_failure(&error))?)
}

/// A prefix of the command line.
pub(crate) fn prefix(text: &OsStr) -> Result<String, CliError> {
    let text = utf8(text)?;
    check_prefix(text).map_err(|error| key_failure(&error))?;
    Ok(text.to_owned())
}

pub(crate) fn utf8(text: &OsStr) -> Result<&str, CliError> {
    let wrong = || Failure::bad_request(format!("key {text:?} is not UTF-8")).into();
    text.to_str().ok_or_else(wrong)
}

pub(crate) fn key_failure(error: &KeyError) -> Failure {
    match error {
        KeyError::TooLong(_) | KeyError::BinaryTooLong(_) => {
            Failure::new(ErrorCode::TooLarge, error.to_string())
        }
        KeyError::Empty | KeyError::Control(_) => Failure::bad_request(error.to_string()),
    }
}

/// Nobody waits longer than that; and clocks can be added to it.
const DURATION_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

pub(crate) fn duration_or_zero(text: &str) -> Result<Duration, String> {
    let duration = Some(duration::read(text)?).filter(|it| *it <= DURATION_MAX);
    duration.ok_or_else(|| duration::refusal(text, "must be at most one year"))
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = duration_or_zero(text)?;
    let is_enough = duration >= Duration::from_millis(1);
    if is_enough { Ok(duration) } else { Err("must be at least 1ms".to_owned()) }
}

/// Shorter than an answer may take on a busy machine, a lease would be lost for nothing.
const TTL_MIN: Duration = Duration::from_secs(1);

/// How long a lease lasts.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration_or_zero(text)?;
    if ttl >= TTL_MIN { Ok(ttl) } else { Err("must be at least 1s".to_owned()) }
}
