//! Creates, restores and removes the file of the control socket. The file never has wider
//! permissions than configured, and the socket of a running daemon is never replaced.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sys::stat::{Mode, fchmod};
use nix::unistd::{Gid, Group, getegid, geteuid, getgroups};
use socket2::{Domain, SockAddr, Type};
use tokio::io::{Interest, Ready};
use tokio::net::UnixListener;
use tokio::sync::mpsc;

use common::config::SocketAudience;

use crate::control::user_lookup;
use crate::directories::{SocketDir, file_id};

/// The longest path that fits into the address of a Unix socket.
const PATH_BYTES_MAX: usize = 107;

/// The minimum time between two checks that the control socket's file still exists. An idle event
/// loop wakes about once a second. This is a little shorter, so that each wake-up runs a check.
const CHECK_INTERVAL: Duration = Duration::from_millis(900);

pub(crate) const NAME: &str = "control.sock";

/// A listening control socket. Its file is removed when this is dropped.
pub(crate) struct ControlSocket {
    directory: SocketDir,
    access: SocketPermissions,
    /// The device and inode of the socket file; `None` once the daemon has removed the file.
    file: Option<(u64, u64)>,
    checked: Instant,
    /// Whether the last attempt to recreate the socket file failed. Repeated failures are not
    /// logged.
    has_failed: bool,
    successors: mpsc::Sender<UnixListener>,
}

/// Accepts the clients of a [`ControlSocket`], and switches to the new socket if it is recreated.
pub(crate) struct ControlListener {
    current: UnixListener,
    successors: mpsc::Receiver<UnixListener>,
}

impl ControlListener {
    pub(crate) async fn accept(&mut self) -> io::Result<tokio::net::UnixStream> {
        loop {
            tokio::select! {
                biased;
                accepted = self.current.accept() => return accepted.map(|(stream, _)| stream),
                Some(next) = self.successors.recv() => self.current = next,
            }
        }
    }
}

/// After a client has closed its sending side, how often to check whether it has disconnected
/// completely.
pub(super) const HANGUP_POLL: Duration = Duration::from_secs(1);

/// Waits until the other end has closed both directions of `stream`.
pub(crate) async fn hangup(stream: &tokio::net::UnixStream) {
    // Wait until the peer closes its sending side, which makes `PRIORITY` ready. `READABLE` would
    // not do: it is also ready whenever there is unread input.
    let _ = stream.ready(Interest::PRIORITY).await;
    while !stream.ready(Interest::WRITABLE).await.is_ok_and(Ready::is_write_closed) {
        tokio::time::sleep(HANGUP_POLL).await;
    }
}

/// The mode and group of the socket file, which decide who may connect.
pub(crate) struct SocketPermissions {
    pub(crate) mode: u32,
    pub(crate) group: Option<Gid>,
}

impl SocketPermissions {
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

    /// Checks that this process may assign a file to the configured group.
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

/// Fails if something other than a socket exists at `path`, or at the temporary name under which
/// the socket is created. Without this check, a regular file there would be taken for a stale
/// socket and replaced, because connecting to either gives the same error.
pub(crate) fn check_vacant(path: &Path) -> anyhow::Result<()> {
    for candidate in [path, &path.with_extension("new")] {
        let found = fs::symlink_metadata(candidate);
        let is_strange = found.is_ok_and(|found| !found.file_type().is_socket());
        ensure!(!is_strange, "{} exists and is not a socket; move it away", candidate.display());
    }
    Ok(())
}

impl ControlSocket {
    pub(crate) fn bind(
        mut directory: SocketDir,
        access: SocketPermissions,
    ) -> anyhow::Result<(Self, ControlListener)> {
        directory.remember();
        let path = directory.path.join(NAME);
        let current = listen(&path, &access)?;
        let (sender, successors) = mpsc::channel(1);
        let file = Some(file_id(&path)?);
        let checked = Instant::now();
        let socket =
            Self { directory, access, file, checked, has_failed: false, successors: sender };
        Ok((socket, ControlListener { current, successors }))
    }

    /// Returns who can open the socket. This may block, to look up the name of its group.
    pub(crate) fn audience(&self) -> SocketAudience {
        let file = self.directory.path.join(NAME).metadata();
        let gid = file.ok().map(|file| file.gid()).filter(|_| self.access.mode & 0o020 != 0);
        let group = gid.and_then(|gid| user_lookup::group_names(gid).next());
        SocketAudience { group, is_open: self.access.mode & 0o002 != 0 }
    }

    /// Runs `replay`, the log replay at startup, while a `.starting` file exists next to the
    /// control socket. That file tells clients to hold back their writes, because no requests are
    /// read yet.
    ///
    /// The file is a hard link to the socket. So a client recognises a leftover from a crashed
    /// daemon by its different inode.
    pub(crate) fn marked_as_starting<T>(&self, replay: impl FnOnce() -> T) -> T {
        let path = self.directory.path.join(NAME);
        let mark = path.with_extension("starting");
        // Create the `.starting` file, which tells clients not to send writes yet. Ignore errors,
        // because clients also work without it. They then send writes that lie unread during the
        // replay. If such a write times out, its client can't know whether it will be applied.
        let _ = fs::remove_file(&mark);
        let _ = fs::hard_link(&path, &mark);
        let replayed = replay();
        let _ = fs::remove_file(&mark);
        replayed
    }

    /// Recreates the socket file and its directory if they were deleted. Checks at most once per
    /// [`CHECK_INTERVAL`].
    pub(crate) fn restore_if_deleted(&mut self) {
        if self.file.is_none() || self.checked.elapsed() < CHECK_INTERVAL {
            return;
        }
        self.checked = Instant::now();
        let path = self.directory.path.join(NAME);
        if !file_id(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            return self.directory.remember();
        }
        let outcome = self.restore(&path);
        let shown = path.display();
        match &outcome {
            Ok(()) => tracing::warn!("{shown} was deleted; created it again"),
            Err(_) if self.has_failed => {}
            Err(error) => {
                tracing::error!("{shown} was deleted, so no client can connect: {error:#}");
            }
        }
        self.has_failed = outcome.is_err();
    }

    fn restore(&mut self, path: &Path) -> anyhow::Result<()> {
        self.directory.restore()?;
        let successor = self.successors.try_reserve().context("the listener is busy")?;
        successor.send(listen(path, &self.access)?);
        self.file = Some(file_id(path)?);
        Ok(())
    }

    /// Removes the socket file and stops restoring it. A file that another daemon has created
    /// meanwhile is left alone.
    pub(crate) fn remove(&mut self) {
        let path = self.directory.path.join(NAME);
        if self.file.take().is_some_and(|ours| file_id(&path).ok() == Some(ours)) {
            let _ = fs::remove_file(path);
        }
    }
}

/// Listens at `path`. Replaces the stale socket of a dead daemon, and fails if a daemon still
/// listens.
fn listen(path: &Path, access: &SocketPermissions) -> anyhow::Result<UnixListener> {
    let shown = path.display().to_string();
    let temporary = path.with_extension("new");
    check_vacant(path)?;
    match UnixStream::connect(path) {
        Ok(_) => bail!("another daemon is already listening on {shown}"),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            tracing::info!(socket = shown, "replacing a stale socket");
        }
        Err(error) => return Err(error).with_context(|| format!("can't check {shown}")),
    }
    let _ = fs::remove_file(&temporary);
    let listener = bind_privately(&temporary);
    let listener = listener.with_context(|| format!("can't listen on {shown}"))?;
    let finished = set_access_and_rename(&temporary, path, access);
    if finished.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    finished.with_context(|| format!("can't set up {shown}"))?;
    Ok(listener)
}

/// Binds a socket that only its owner can use. The mode is set on the socket before binding,
/// because changing the umask would affect all threads.
fn bind_privately(path: &Path) -> io::Result<UnixListener> {
    let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    fchmod(&socket, Mode::S_IRUSR | Mode::S_IWUSR)?;
    socket.bind(&SockAddr::unix(path)?)?;
    // The kernel lowers this backlog to `net.core.somaxconn`.
    socket.listen(i32::MAX)?;
    UnixListener::from_std(socket.into())
}

/// Sets the group and mode of the socket file at `temporary`, and then renames it to `path`.
fn set_access_and_rename(
    temporary: &Path,
    path: &Path,
    access: &SocketPermissions,
) -> anyhow::Result<()> {
    if let Some(group) = access.group {
        std::os::unix::fs::chown(temporary, None, Some(group.as_raw()))
            .with_context(|| format!("can't change its group to {group}"))?;
    }
    fs::set_permissions(temporary, Permissions::from_mode(access.mode))?;
    fs::rename(temporary, path)?;
    Ok(())
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        self.remove();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access() -> SocketPermissions {
        SocketPermissions { mode: 0o600, group: None }
    }

    /// P9: a path that is too long is an error, and is not silently truncated.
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
        let listener = listen(&path, &access()).expect("free");
        assert!(listen(&path, &access()).is_err());
        assert!(UnixStream::connect(&path).is_ok(), "the live one was disturbed");
        drop(listener); // As kill -9 does.
        assert!(UnixStream::connect(&path).is_err());
        let _listener = listen(&path, &access()).expect("stale");
        let mode = fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[tokio::test]
    async fn a_file_at_the_socket_s_path_is_refused_and_left_as_it_is() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("control.sock");
        for file in [path.clone(), path.with_extension("new")] {
            fs::write(&file, "somebody's").expect("written");
            assert!(listen(&path, &access()).is_err());
            assert_eq!(fs::read_to_string(&file).expect("there"), "somebody's");
            fs::remove_file(file).expect("removed");
        }
    }
}
