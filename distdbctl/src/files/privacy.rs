//! Keeps other users from reading secrets in a file that the shell has created for the output.

use std::os::fd::AsFd;

use distdb_service::privacy;

use crate::error::{CliError, LocalErrorCode};

/// Calls [`privacy::make_private`], and gives its failure a hint and an exit code.
pub(crate) fn make_private(output: impl AsFd) -> Result<(), CliError> {
    privacy::make_private(output).map_err(|error| {
        CliError::new(LocalErrorCode::Output, error.to_string()).with_hint(privacy::HINT)
    })
}
