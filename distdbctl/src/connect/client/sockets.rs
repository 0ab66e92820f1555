//! Chooses the control sockets that a command connects to.
//!
//! The order of precedence is `--socket`, `--node`, `$DISTDB_SOCKET`, `$DISTDB_NODE`, and then the
//! only socket in the runtime directory. The parser of the command line has already dropped a
//! variable that a flag overrides.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{env, fs};

use distdb_client::raw::discovery::{self, SOCKET, SYSTEM, sockets_in};
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use nix::unistd::geteuid;

use crate::error::{CliError, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::flags::arguments;
use crate::output::quoting::quoted;

/// Returns the socket for a command that uses a single node. Fails if several are named.
pub(crate) fn one(globals: &GlobalFlags) -> Result<PathBuf, CliError> {
    let mut sockets = several(globals)?;
    match (sockets.pop(), sockets.is_empty()) {
        (Some(socket), true) => Ok(socket),
        (None, _) | (Some(_), false) => {
            Err(CliError::usage("several nodes were given, but this command accepts only one"))
        }
    }
}

/// Returns the sockets of the nodes that the flags select; never an empty list. If they select
/// none, the runtime directory must have exactly one socket, which is returned. With `--host`, the
/// single entry is the host's name, not a real path.
pub(crate) fn several(globals: &GlobalFlags) -> Result<Vec<PathBuf>, CliError> {
    if let Some(host) = &globals.host {
        return Ok(vec![host.into()]); // The socket is chosen there.
    }
    let sockets: Vec<_> = globals.socket.iter().filter(|path| !path.is_empty()).collect();
    if !sockets.is_empty() {
        return Ok(sockets.into_iter().map(PathBuf::from).collect());
    }
    let names: Vec<_> = globals.node.iter().filter(|name| !name.is_empty()).collect();
    let runtime_dir = runtime_dir(globals)?;
    if names.is_empty() {
        return only(&runtime_dir).map(|socket| vec![socket]);
    }
    let path_of = |name: &String| match name.parse::<NodeName>() {
        Ok(name) => Ok(runtime_dir.join(name.as_str()).join(SOCKET)),
        // The name looks like HOST:PORT or USER@HOST, so the user probably meant `--host`.
        Err(error) if name.contains(['@', ':']) => Err(CliError::usage(format!("--node: {error}"))
            .with_hint(elsewhere(arguments::host_of(name)))),
        Err(error) => Err(CliError::usage(format!("--node: {error}"))),
    };
    names.into_iter().map(path_of).collect()
}

/// Returns the sockets of the named nodes or, if none is named, all in the runtime directory.
pub(crate) fn named_or_all(globals: &GlobalFlags) -> Result<Vec<PathBuf>, CliError> {
    let is_named = globals.socket.iter().any(|path| !path.is_empty())
        || globals.node.iter().any(|name| !name.is_empty());
    if is_named || globals.host.is_some() {
        return several(globals);
    }
    Ok(all(globals)?.into_iter().map(|(_, path)| path).collect())
}

/// Returns all sockets in the runtime directory with their nodes' names, sorted by name.
pub(crate) fn all(globals: &GlobalFlags) -> Result<Vec<(NodeName, PathBuf)>, CliError> {
    if globals.host.is_some() {
        return Err(CliError::usage("--host reaches a single node, not all"));
    }
    let runtime_dir = runtime_dir(globals)?;
    let found = sockets_in(&runtime_dir);
    if found.is_empty() { Err(no_socket(&runtime_dir)) } else { Ok(found) }
}

/// Returns the names of the other nodes in the runtime directory that `socket` is in.
pub(crate) fn neighbours(socket: &Path) -> Vec<NodeName> {
    let node_dir = socket.parent();
    let Some(runtime_dir) = node_dir.and_then(Path::parent) else { return Vec::new() };
    let others = sockets_in(runtime_dir).into_iter().filter(|(_, path)| path != socket);
    others.map(|(name, _)| name).collect()
}

/// Returns the value of `--node` from which `socket` was derived, if any.
pub(crate) fn node_of<'a>(globals: &'a GlobalFlags, socket: &Path) -> Option<&'a str> {
    let name = socket.parent()?.file_name()?;
    let by_name = globals.socket.iter().all(|path| path.is_empty());
    globals.node.iter().map(String::as_str).find(|node| by_name && name == *node)
}

/// Returns the socket to try instead of `socket`, if the node that `--node` names is not in the
/// system's runtime directory. The user may run that daemon privately, so the result is in the
/// user's own runtime directory.
///
/// Returns `None` if no fallback applies. Root gets none, and neither does a command with
/// `--runtime-dir`.
pub(crate) fn private_instead_of(globals: &GlobalFlags, socket: &Path) -> Option<PathBuf> {
    let node = node_of(globals, socket).filter(|_| socket.starts_with(SYSTEM))?;
    let is_given = globals.runtime_dir.as_ref().is_some_and(|dir| !dir.is_empty());
    if is_given || geteuid().is_root() || socket.parent()?.exists() {
        return None;
    }
    let own = discovery::runtime_dir(None, false, env::var_os("XDG_RUNTIME_DIR"))?;
    Some(own.join(node).join(SOCKET))
}

/// Returns the hint for a `--node` that looks like the name of another machine.
pub(crate) fn elsewhere(host: &str) -> String {
    let host = quoted(host.as_ref());
    format!("--node selects a node on this machine; for another machine, use --host {host}")
}

fn only(runtime_dir: &Path) -> Result<PathBuf, CliError> {
    let mut found = sockets_in(runtime_dir);
    match (found.pop(), found.is_empty()) {
        (None, _) => Err(no_socket(runtime_dir)),
        (Some((_, path)), true) => Ok(path),
        (Some(last), false) => {
            found.push(last);
            let names: Vec<_> = found.iter().map(|(name, _)| name.as_str()).collect();
            let dir = runtime_dir.display();
            let message = format!("{dir} has several sockets: {}", names.join(", "));
            let hint = format!("choose one with --node {} or DISTDB_NODE={}", names[0], names[0]);
            Err(CliError::new(LocalErrorCode::Ambiguous, message).with_hint(hint))
        }
    }
}

fn no_socket(runtime_dir: &Path) -> CliError {
    let is_denied = |dir: &Path| {
        dir.join(SOCKET)
            .symlink_metadata()
            .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    let nodes = fs::read_dir(runtime_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    if let Some(dir) = nodes.chain([runtime_dir.to_owned()]).find(|dir| is_denied(dir)) {
        let message = format!("permission denied for {}", dir.display());
        let hint = "join the group that owns it (under systemd: distdb), and log in again";
        return Failure::new(ErrorCode::Denied, message).with_hint(hint).into();
    }
    let message = format!("no daemon: no socket was found in {}", runtime_dir.display());
    CliError::new(LocalErrorCode::NoDaemon, message).with_hint(
        "start distdbd, or point to it with --socket or --runtime-dir (systemd: /run/distdb)",
    )
}

/// Returns the directory that holds the nodes' sockets. A user who runs no daemon of their own gets
/// the system's directory.
pub(crate) fn runtime_dir(globals: &GlobalFlags) -> Result<PathBuf, CliError> {
    discovery::runtime_dir_of_client(globals.runtime_dir.clone()).ok_or_else(|| {
        let message = "no runtime directory: neither DISTDB_RUNTIME_DIR nor XDG_RUNTIME_DIR is set";
        CliError::new(LocalErrorCode::Ambiguous, message).with_hint(
            "set one for your own daemon, or use --runtime-dir /run/distdb for the system's",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::exit::CliExitCode;

    fn globals(dir: &Path) -> GlobalFlags {
        GlobalFlags { runtime_dir: Some(dir.into()), ..GlobalFlags::default() }
    }

    fn add_socket(dir: &Path, node: &str) {
        fs::create_dir(dir.join(node)).unwrap();
        fs::write(dir.join(node).join(SOCKET), "").unwrap();
    }

    #[test]
    fn the_only_socket_is_taken() {
        let dir = tempfile::tempdir().unwrap();
        let missing = one(&globals(&dir.path().join("nowhere"))).unwrap_err();
        assert_eq!(missing.exit(), CliExitCode::NO_DAEMON);
        fs::create_dir(dir.path().join("no-socket")).unwrap();
        add_socket(dir.path(), "-no-name");
        assert_eq!(one(&globals(dir.path())).unwrap_err().exit(), CliExitCode::NO_DAEMON);
        add_socket(dir.path(), "node1");
        assert_eq!(one(&globals(dir.path())), Ok(dir.path().join("node1/control.sock")));
    }

    #[test]
    fn several_sockets_are_named() {
        let dir = tempfile::tempdir().unwrap();
        add_socket(dir.path(), "node2");
        add_socket(dir.path(), "node1");
        let error = one(&globals(dir.path())).unwrap_err();
        assert_eq!(error.exit(), CliExitCode::NO_DAEMON);
        assert!(error.message.contains("node1, node2"), "{error}");
    }

    #[test]
    fn a_socket_beats_a_node_which_beats_what_is_found() {
        let dir = tempfile::tempdir().unwrap();
        add_socket(dir.path(), "found");
        let mut globals = globals(dir.path());
        globals.node = vec!["node7".to_owned()];
        assert_eq!(one(&globals), Ok(dir.path().join("node7/control.sock")));
        globals.socket = vec!["/x/y".into()];
        assert_eq!(one(&globals), Ok(PathBuf::from("/x/y")));
        globals.socket = vec!["".into()];
        globals.node = vec![String::new()];
        assert_eq!(one(&globals), Ok(dir.path().join("found/control.sock")));
    }

    #[test]
    fn a_name_that_could_leave_the_directory_is_refused() {
        for name in ["..", "a/b", "-a"] {
            let globals = GlobalFlags { node: vec![name.to_owned()], ..globals(Path::new("/r")) };
            assert_eq!(one(&globals).unwrap_err().exit(), CliExitCode::USAGE, "{name}");
        }
    }

    #[test]
    fn two_names_are_too_many_for_most() {
        let node = vec!["a".to_owned(), "b".to_owned()];
        let globals = GlobalFlags { node, ..globals(Path::new("/r")) };
        assert_eq!(one(&globals).unwrap_err().exit(), CliExitCode::USAGE);
        assert_eq!(several(&globals).unwrap().len(), 2);
    }

    #[test]
    fn the_runtime_directory_is_given_or_root_s_or_the_session_s() {
        let dir = |given: Option<&str>, is_root, session: Option<&str>| {
            discovery::runtime_dir(given.map(Into::into), is_root, session.map(Into::into))
        };
        assert_eq!(dir(Some("/a"), true, Some("/s")), Some("/a".into()));
        assert_eq!(dir(Some(""), true, Some("/s")), Some("/run/distdb".into()));
        assert_eq!(dir(None, false, Some("/s")), Some("/s/distdb".into()));
        assert_eq!(dir(None, false, Some("")), None);
    }
}
