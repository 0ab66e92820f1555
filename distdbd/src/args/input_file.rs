//! Opens a file that a flag names, and explains why the daemon may not see what the operator sees.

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

/// Whether `ProtectHome=` or `PrivateTmp=` may be why a file seems to be missing.
fn is_hidden_by_unit(path: &Path) -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
        && ["/home", "/root", "/tmp", "/var/tmp"].iter().any(|it| path.starts_with(it))
        && !path.exists()
}
