//! Parsers for the arguments that several commands take: keys, prefixes and durations.

use std::ffi::OsStr;
use std::time::Duration;

use distdb_input::duration;
use distdb_protocol::key::{Key, KeyError, check_prefix};
use distdb_protocol::ops::failure::{ErrorCode, Failure};

use crate::error::CliError;

/// Extracts the host from a URL or from HOST:PORT.
pub(crate) fn host_of(endpoint: &str) -> &str {
    let address = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest).trim();
    let host = match address.strip_prefix('[') {
        Some(inner) => inner.split(']').next(),
        None => address.split([':', '/']).next(),
    };
    host.unwrap_or_default()
}

/// Parses and validates a command-line argument as a key.
pub(crate) fn key(text: &OsStr) -> Result<Key, CliError> {
    Ok(Key::try_from(utf8(text)?).map_err(|error| key_failure(&error))?)
}

/// Parses and validates a command-line argument as a key prefix.
pub(crate) fn prefix(text: &OsStr) -> Result<String, CliError> {
    let text = utf8(text)?;
    check_prefix(text).map_err(|error| key_failure(&error))?;
    Ok(text.to_owned())
}

pub(crate) fn utf8(text: &OsStr) -> Result<&str, CliError> {
    let wrong = || Failure::bad_request("the key is not UTF-8").into();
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

/// The longest accepted duration. The limit keeps additions to a clock from overflowing.
const DURATION_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

pub(crate) fn duration_or_zero(text: &str) -> Result<Duration, String> {
    let duration = Some(duration::read(text)?).filter(|duration| *duration <= DURATION_MAX);
    duration.ok_or_else(|| duration::refusal(text, "must be at most one year"))
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let duration = duration_or_zero(text)?;
    let is_enough = duration >= Duration::from_millis(1);
    if is_enough { Ok(duration) } else { Err("must be at least 1ms".to_owned()) }
}

/// From this number on, a delay without a unit is more likely milliseconds than seconds.
const DELAY_SECONDS_MIN: u64 = 10;

/// Parses a duration that is usually below a second, and may be zero.
pub(crate) fn delay(text: &str) -> Result<Duration, String> {
    duration::check_unit(text, DELAY_SECONDS_MIN)?;
    duration_or_zero(text)
}

/// The shortest accepted TTL. A shorter lease could expire merely because a busy machine answers
/// slowly.
const TTL_MIN: Duration = Duration::from_secs(1);

/// Parses the TTL of a lease.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration_or_zero(text)?;
    if ttl >= TTL_MIN { Ok(ttl) } else { Err("must be at least 1s".to_owned()) }
}
