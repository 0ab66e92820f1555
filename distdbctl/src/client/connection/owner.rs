//! Whether the process behind a socket may be given values.

use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use common::ops::failure::{ErrorCode, Failure};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::{Uid, User, geteuid};

use crate::term::problem::Problem;

/// Accepts root, oneself and the daemon's user: the one that is `named`, else `distdb`, or the one
/// that root has given the directory to.
pub(super) fn check(stream: &UnixStream, path: &Path, named: Option<&str>) -> Result<(), Problem> {
    let uid = getsockopt(stream, sockopt::PeerCredentials).map_or(u32::MAX, |peer| peer.uid());
    if is_trusted(uid) || named.is_none() && was_given(path, uid) {
        return Ok(());
    }
    let name =
        User::from_uid(Uid::from_raw(uid)).ok().flatten().map_or(uid.to_string(), |user| user.name);
    if [&name, &uid.to_string()].iter().any(|it| *it == named.unwrap_or("distdb")) {
        return Ok(());
    }
    let message = format!("{} is served by the user {name}; nothing was sent", path.display());
    let hint = format!("if distdbd runs as that user, use --daemon-user {name}");
    Err(Failure::new(ErrorCode::Denied, message).with_hint(hint).into())
}

fn is_trusted(uid: u32) -> bool {
    uid == 0 || uid == geteuid().as_raw()
}

/// Whether the first directory on the way that belongs to somebody else is that of `uid`, who could
/// not have made it: anybody can in /tmp. It must be one of the two that a daemon checks at its start.
fn was_given(socket: &Path, uid: u32) -> bool {
    let socket = std::path::absolute(socket).unwrap_or_default();
    let way = socket.ancestors().filter_map(|path| Some((path, path.symlink_metadata().ok()?)));
    let is_closed = |path: &Path| path.metadata().is_ok_and(|it| it.mode() & 0o022 == 0);
    way.filter(|(_, it)| !is_trusted(it.uid())).last().is_some_and(|(path, it)| {
        let is_near = socket.ancestors().take(3).any(|near| near == path);
        is_near && it.is_dir() && it.uid() == uid && path.parent().is_none_or(is_closed)
    })
}
