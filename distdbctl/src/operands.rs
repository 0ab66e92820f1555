//! Turns the values and prefixes on a command line into those of a request.

pub(crate) mod flags;

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Read, stdin};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use clap::Args as ClapArgs;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::sizes::RAFT_VALUE_BYTES_MAX;
use distdb_protocol::value::Value;

use crate::error::{CliError, LocalErrorCode};
use crate::flags::arguments;
use crate::operands::flags::ValueSourceArgs;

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
        Some(value) if source.is_literal => value_of(value),
        Some(value) if value == "-" => read_value(),
        Some(value) if names_file(value) => {
            let hint = "to store the file's contents, replace VALUE with <FILE; to store the text, \
                        write -- before it";
            Err(CliError::usage("VALUE has the form @FILE, and that file exists").with_hint(hint))
        }
        Some(value) => value_of(value),
        None if stdin().is_terminal() => {
            Err(CliError::usage("VALUE is missing, and stdin is a terminal").with_hint(
                "pass VALUE, redirect a file with < FILE, or use '-' to read from the terminal",
            ))
        }
        // In `while read key value; do put $key $value; done <FILE`, an empty `$value` leaves the
        // rest of FILE on stdin. A pipe has no position, so `tell` fails for it.
        None if rustix::fs::tell(stdin()).is_ok_and(|position| position > 0) => {
            let message = "VALUE is missing, and stdin is a file that has been partly read";
            let hint =
                r#"quote the variable, as in -- "$value", or use '-' for the rest of the file"#;
            Err(Failure::bad_request(message).with_hint(hint).into())
        }
        None => read_value(),
    }
}

/// Whether `value` is `@FILE`, by which curl and Consul read a value from a file.
fn names_file(value: &OsStr) -> bool {
    let path = value.as_bytes().strip_prefix(b"@").map(|path| Path::new(OsStr::from_bytes(path)));
    path.is_some_and(|path| path.exists() && !path.is_dir())
}

/// Reads the value from stdin. An empty pipe or file is refused, because a failed command leaves
/// one, as in `false | distdbctl put KEY`.
fn read_value() -> Result<Value, CliError> {
    let mut bytes = Vec::new();
    // Read one byte past the limit, to distinguish a value that is too long from one that just
    // fits.
    let mut limited = stdin().lock().take(RAFT_VALUE_BYTES_MAX as u64 + 1);
    limited.read_to_end(&mut bytes).map_err(|error| {
        CliError::new(LocalErrorCode::Input, format!("can't read stdin: {error}"))
    })?;
    if bytes.is_empty() && !stdin().is_terminal() {
        let hint = "check the command that should give the value; if it may be empty, pass it as \
                    an argument, as in put KEY -- \"$(...)\"";
        return Err(Failure::bad_request("stdin is empty, so nothing was stored")
            .with_hint(hint)
            .into());
    }
    checked_value(bytes)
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
