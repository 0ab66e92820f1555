//! Finds the sockets of the nodes on this machine.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use distdb_protocol::identity::NodeName;
use nix::unistd::{User, geteuid};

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

/// Returns the runtime directory in which a client looks for sockets: `given` if it is set, the
/// user's own if they run a daemon, and otherwise [`SYSTEM`]. Returns `None` if the user runs a
/// daemon, but `XDG_RUNTIME_DIR` is not set.
pub fn runtime_dir_of_client(given: Option<OsString>) -> Option<PathBuf> {
    let is_root = geteuid().is_root();
    let is_given = given.as_ref().is_some_and(|dir| !dir.is_empty());
    let own = runtime_dir(given, is_root, env::var_os("XDG_RUNTIME_DIR"));
    if is_root || is_given {
        return own;
    }
    // If there is no system-wide runtime directory, choose the user's own even if it does not exist
    // yet: the user's first daemon may be about to create it.
    let may_be_own = own.as_ref().is_some_and(|dir| dir.exists() || !Path::new(SYSTEM).exists());
    if may_be_own || has_private_daemon() { own } else { Some(SYSTEM.into()) }
}

/// Whether this user seems to run their own daemon, because one of distdbd's per-user directories
/// exists. Such a user must not be sent to the system's daemon, which may belong to another
/// cluster.
fn has_private_daemon() -> bool {
    let variable = |name| env::var_os(name).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let in_home = |home: PathBuf| home.join(".local/state/distdb");
    let directories = [
        variable("DISTDB_DATA_DIR"),
        variable("XDG_STATE_HOME").map(|state| state.join("distdb")),
        variable("HOME").map(in_home),
        // Also try the default paths for this uid. Under cron and su, the environment variables
        // above may be missing, or belong to another user.
        User::from_uid(geteuid()).ok().flatten().map(|user| in_home(user.dir)),
        Some(format!("/run/user/{}/distdb", geteuid()).into()),
    ];
    directories.iter().flatten().any(|dir| dir.exists())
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
    let is_root = geteuid().is_root();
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
