//! Keeps other users from reading secrets in a file that the shell has created for the output.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

/// What to do if [`make_private`] fails.
pub const HINT: &str = "write to a new file, after umask 077";

/// If `output` is a file that other users can read, gives it mode 0600. Call this before writing a
/// secret, a token or all keys. A file that was given to another group, such as the daemon's, may
/// stay readable by that group.
///
/// # Errors
///
/// Fails if the mode can't change, as for another user's file.
pub fn make_private(output: impl AsFd) -> io::Result<()> {
    let restrict = || {
        let file = File::from(output.as_fd().try_clone_to_owned()?);
        let metadata = file.metadata()?;
        let others = if metadata.gid() == nix::unistd::getegid().as_raw() { 0o077 } else { 0o007 };
        if metadata.is_file() && metadata.mode() & others != 0 {
            file.set_permissions(Permissions::from_mode(0o600))?;
        }
        Ok(())
    };
    restrict().map_err(|error: io::Error| {
        let message = format!("others can read the output, and its mode can't change: {error}");
        io::Error::new(error.kind(), message)
    })
}
