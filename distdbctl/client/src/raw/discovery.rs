//! Finds the sockets of the nodes on this machine.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use distdb_protocol::identity::NodeName;

/// The name of the socket in a node's directory.
pub const SOCKET: &str = "control.sock";

/// The runtime directory of root, and of the systemd unit.
pub const SYSTEM: &str = "/run/distdb";

/// Returns the directory in which the nodes' sockets are found. It is the first of these that
/// applies, or `None` if none does:
/// 1. `given`, if it is set.
/// 2. [`SYSTEM`], if the user is root.
/// 3. `$XDG_RUNTIME_DIR/distdb`, where `of_session` is that variable's value.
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

/// Lists the nodes that have a socket in `runtime_dir`, with the sockets' paths, sorted by name.
pub fn sockets_in(runtime_dir: &Path) -> Vec<(NodeName, PathBuf)> {
    // Ignore errors: a missing or unreadable directory counts as having no sockets.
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

/// Finds the socket of `node`, or the only socket in the runtime directory if `node` is `None`.
/// Used by servers that run beside the daemon, such as the etcd gateway.
pub fn socket_of(node: Option<&NodeName>, given_dir: Option<PathBuf>) -> io::Result<PathBuf> {
    let is_root = nix::unistd::geteuid().is_root();
    let own = || runtime_dir(None, is_root, env::var_os("XDG_RUNTIME_DIR"));
    let dir = given_dir.or_else(|| own().filter(|dir| dir.exists()));
    let dir = dir.unwrap_or_else(|| SYSTEM.into());
    match (node, sockets_in(&dir).as_slice()) {
        (Some(node), _) => Ok(dir.join(node.as_str()).join(SOCKET)),
        (None, [(_, only)]) => Ok(only.clone()),
        (None, all) => {
            let dir = dir.display();
            let count = all.len();
            Err(io::Error::other(format!("{dir} has {count} sockets; add --node or --socket")))
        }
    }
}
