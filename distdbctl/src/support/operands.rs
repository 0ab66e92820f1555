//! Turns the values and prefixes on a command line into those of a request.

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Read, stdin};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args as ClapArgs;
use common::ops::failure::{ErrorCode, Failure};
use common::sizes::RAFT_VALUE_BYTES_MAX;
use common::value::Value;

use crate::support::flags::ValueSourceArgs;
use crate::term::arguments;
use crate::term::error::{CliError, LocalErrorCode};

// A prefix that is required, as an operand or as a flag.
#[derive(Debug, ClapArgs)]
#[group(required = true, multiple = false)]
pub(crate) struct RequiredPrefix {
    /// The prefix of the keys, such as app/; required, here or with --prefix
    prefix: Option<OsString>,
    /// The same as the operand PREFIX
    #[arg(long = "prefix", value_name = "PREFIX")]
    prefix_flag: Option<OsString>,
}

impl RequiredPrefix {
    pub(crate) fn read(&self) -> Result<String, CliError> {
        prefix(self.prefix.as_deref().or(self.prefix_flag.as_deref()))
    }
}

pub(crate) fn value_of(text: &OsStr) -> Result<Value, CliError> {
    checked_value(text.as_encoded_bytes().to_vec())
}

/// Returns the value from the command line, or reads it from stdin if it is missing or `-`.
pub(crate) fn value(source: &ValueSourceArgs) -> Result<Value, CliError> {
    match &source.value {
        Some(value) if source.is_literal || value != "-" => {
            checked_value(value.as_bytes().to_vec())
        }
        None if stdin().is_terminal() => {
            Err(CliError::usage("VALUE is missing, and stdin is a terminal").with_hint(
                "pass VALUE, redirect a file with < FILE, or use '-' to read from the terminal",
            ))
        }
        None | Some(_) => checked_value(read_value()?),
    }
}

fn read_value() -> Result<Vec<u8>, CliError> {
    let mut bytes = Vec::new();
    // Read one byte past the limit, to distinguish a value that is too long from one that just
    // fits.
    let mut limited = stdin().lock().take(RAFT_VALUE_BYTES_MAX as u64 + 1);
    match limited.read_to_end(&mut bytes) {
        Ok(length) => {
            HAS_READ_EMPTY_STDIN.store(length == 0 && !stdin().is_terminal(), Ordering::Relaxed);
            Ok(bytes)
        }
        Err(error) => {
            Err(CliError::new(LocalErrorCode::Input, format!("can't read stdin: {error}")))
        }
    }
}

/// Whether the value was read from an empty stdin. A global is enough, because a process reads at
/// most one value from stdin.
static HAS_READ_EMPTY_STDIN: AtomicBool = AtomicBool::new(false);

/// Whether [`value`] read an empty value from a pipe or file on stdin.
///
/// That usually means that `cmd` has failed in `cmd | distdbctl put KEY`. It can also happen with
/// `distdbctl put KEY $(cmd)`. If `cmd` prints nothing, the shell passes no value, so `put` reads
/// stdin.
pub(crate) fn has_read_empty_stdin() -> bool {
    HAS_READ_EMPTY_STDIN.load(Ordering::Relaxed)
}

pub(crate) fn checked_value(bytes: Vec<u8>) -> Result<Value, CliError> {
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

/// Parses an optional prefix. A missing one becomes the empty prefix, which matches all keys.
pub(crate) fn prefix(text: Option<&OsStr>) -> Result<String, CliError> {
    text.map_or(Ok(String::new()), arguments::prefix)
}
