//! Opens a file that a flag names. If that fails, the error explains why the daemon may be unable
//! to read a file that the operator can read.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

pub(crate) fn open(path: &Path) -> io::Result<File> {
    File::open(path).map_err(|error| {
        let hint = if is_hidden_by_unit(path) {
            "the unit distdbd@ can't read home or temporary directories, so keep a secret in /etc, \
             and a backup in /var/lib/distdb-backup"
        } else if error.kind() == ErrorKind::PermissionDenied {
            "the daemon's user needs access to the file and its directory"
        } else {
            return error;
        };
        io::Error::new(error.kind(), format!("{error}; {hint}"))
    })
}

/// Whether systemd may be hiding `path` from the daemon: it is not found, and lies in a directory
/// that `ProtectHome=` or `PrivateTmp=` hides.
fn is_hidden_by_unit(path: &Path) -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
        && ["/home", "/root", "/tmp", "/var/tmp"].iter().any(|hidden| path.starts_with(hidden))
        && !path.exists()
}
