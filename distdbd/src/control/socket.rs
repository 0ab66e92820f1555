//! The file of the control socket. It is never more accessible than configured, and never taken
//! from a running daemon.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Group, getegid, geteuid, getgroups};
use tokio::net::UnixListener;

/// The longest path in the address of a Unix socket.
const PATH_BYTES_MAX: usize = 107;

/// A listening control socket. Its file is removed when this is dropped.
pub(crate) struct Socket {
    path: PathBuf,
}

/// Who may connect.
pub(crate) struct Access {
    pub(crate) mode: u32,
    pub(crate) group: Option<Gid>,
}

impl Access {
    pub(crate) fn new(mode: u32, group: Option<&str>) -> anyhow::Result<Self> {
        let Some(group) = group else {
            return Ok(Self { mode, group: None });
        };
        if let Ok(number) = group.parse() {
            return Ok(Self { mode, group: Some(Gid::from_raw(number)) });
        }
        let found =
            Group::from_name(group).with_context(|| format!("can't look up group {group}"))?;
        let found = found.with_context(|| format!("there is no group {group}"))?;
        Ok(Self { mode, group: Some(found.gid) })
    }

    /// Checks that this process may give a file to the group.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let Some(group) = self.group else { return Ok(()) };
        ensure!(
            geteuid().is_root() || getegid() == group || getgroups()?.contains(&group),
            "--socket-group: this user is not in the group {group}; add it to that group"
        );
        Ok(())
    }
}

/// Checks that `path` fits into a socket address.
pub(crate) fn check_path(path: &Path) -> anyhow::Result<()> {
    let bytes = path.as_os_str().len();
    ensure!(
        bytes <= PATH_BYTES_MAX,
        "the socket path {} is {bytes} bytes long, and the limit is {PATH_BYTES_MAX}; use a \
         shorter --runtime-dir",
        path.display(),
    );
    Ok(())
}

/// Checks that nothing but a socket is in the way. Connecting to a normal file fails like
/// connecting to a stale socket, and it must not be replaced.
pub(crate) fn check_vacant(path: &Path) -> anyhow::Result<()> {
    for permit in [path, &path.with_extension("new")] {
        let found = fs::symlink_metadata(permit);
        let is_strange = found.is_ok_and(|found| !found.file_type().is_socket());
        ensure!(!is_strange, "{} exists and is not a socket; move it away", permit.display());
    }
    Ok(())
}

impl Socket {
    /// Listens at `path`. A socket left behind by a dead daemon is replaced, one in use is not.
    pub(crate) fn bind(path: PathBuf, access: &Access) -> anyhow::Result<(Self, UnixListener)> {
        let shown = path.display().to_string();
        let temporary = path.with_extension("new");
        check_vacant(&path)?;
        match UnixStream::connect(&path) {
            Ok(_) => bail!("another daemon is already listening on {shown}"),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                tracing::info!(socket = shown, "replacing a stale socket");
            }
            Err(error) => return Err(error).with_context(|| format!("can't check {shown}")),
        }
        let _ = fs::remove_file(&temporary);
        let mode = Mode::from_bits_truncate(access.mode);
        let before = umask(Mode::all() & !mode);
        let listener = UnixListener::bind(&temporary);
        umask(before);
        let listener = listener.with_context(|| format!("can't listen on {shown}"))?;
        let finished = finish(&temporary, &path, access);
        if finished.is_err() {
            let _ = fs::remove_file(&temporary);
        }
        finished.with_context(|| format!("can't set up {shown}"))?;
        Ok((Self { path }, listener))
    }
}

/// Sets the socket's group and mode before it gets its name.
fn finish(temporary: &Path, path: &Path, access: &Access) -> anyhow::Result<()> {
    if let Some(group) = access.group {
        std::os::unix::fs::chown(temporary, None, Some(group.as_raw()))
            .with_context(|| format!("can't change its group to {group}"))?;
    }
    fs::set_permissions(temporary, Permissions::from_mode(access.mode))?;
    fs::rename(temporary, path)?;
    Ok(())
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access() -> Access {
        Access { mode: 0o600, group: None }
    }

    /// P9: a path that is too long is an error, not another path.
    #[test]
    fn a_long_path_is_refused() {
        assert!(check_path(Path::new(&"x".repeat(107))).is_ok());
        assert!(check_path(Path::new(&"x".repeat(108))).is_err());
    }

    /// P7: a stale socket is replaced, a live one never.
    #[tokio::test]
    async fn only_a_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("control.sock");
        let (socket, listener) = Socket::bind(path.clone(), &access()).expect("free");
        assert!(Socket::bind(path.clone(), &access()).is_err());
        assert!(UnixStream::connect(&path).is_ok(), "the live one was disturbed");
        std::mem::forget(socket); // As kill -9 does.
        drop(listener);
        assert!(UnixStream::connect(&path).is_err());
        let (_socket, _listener) = Socket::bind(path.clone(), &access()).expect("stale");
        let mode = fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[tokio::test]
    async fn a_file_at_the_socket_s_path_is_refused_and_left_as_it_is() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("control.sock");
        for file in [path.clone(), path.with_extension("new")] {
            fs::write(&file, "somebody's").expect("written");
            assert!(Socket::bind(path.clone(), &access()).is_err());
            assert_eq!(fs::read_to_string(&file).expect("there"), "somebody's");
            fs::remove_file(file).expect("removed");
        }
    }
}
