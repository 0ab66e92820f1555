//! Finds the sockets of the nodes on this machine.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use distdb_protocol::identity::NodeName;

/// The name of the socket in a node's directory.
pub const SOCKET: &str = "control.sock";

/// The runtime directory of root, and of the systemd unit.
pub const SYSTEM: &str = "/run/distdb";

/// The runtime directory: the one that is `given`, else root's, else the login session's.
pub fn runtime_dir(
    given: Option<OsString>,
    is_root: bool,
    of_session: Option<OsString>,
) -> Option<PathBuf> {
    let is_set = |dir: &OsString| !dir.is_empty();
    let given = given.filter(is_set).map(PathBuf::from);
    let of_session = || of_session.filter(is_set).map(|dir| Path::new(&dir).join("distdb"));
    given.or_else(|| is_root.then(|| SYSTEM.into())).or_else(of_session)
}

/// The sockets in a runtime directory, in the order of their nodes' names.
pub fn sockets_in(runtime_dir: &Path) -> Vec<(NodeName, PathBuf)> {
    // A directory that is missing or can't be read holds no socket that could be connected.
    let entries = fs::read_dir(runtime_dir).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries
        .filter_map(|entry| {
            let name = entry.file_name().to_str()?.parse().ok()?;
            let path = entry.path().join(SOCKET);
            path.symlink_metadata().is_ok().then_some((name, path))
        })
        .collect();
    found.sort();
    found
}
