//! Connects to a control socket, and checks that the process behind it can be trusted with values.

use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use distdb_protocol::client::{Error, ErrorKind};
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::request::Request;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, UnixAddr, connect, getsockopt, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;
use nix::unistd::{Uid, User, geteuid};

use crate::raw::clock::Deadline;
use crate::raw::discovery::SOCKET;

/// How often a client looks whether a replay has ended.
const REPLAY_POLL: Duration = Duration::from_millis(20);

/// Why there is no connection.
#[derive(Debug)]
pub enum SocketOpenError {
    /// Nothing listens at the path.
    Absent(Errno),
    /// This user serves the socket, and is not trusted.
    Stranger(String),
    Other(Error),
}

impl SocketOpenError {
    /// The error of a request to `path`.
    pub fn into_error(self, path: &Path) -> Error {
        let path = path.display();
        match self {
            Self::Absent(errno) => {
                let message = format!("no daemon answers at {path}: {}", errno.desc());
                let error = Error::new(ErrorKind::NoDaemon, message).with_applied(Applied::No);
                error.with_hint("is distdbd running?")
            }
            Self::Stranger(name) => {
                let message = format!("{path} is served by the user {name}; nothing was sent");
                let hint = "if distdbd runs as that user, set it with Config::daemon_user";
                Error::new(ErrorKind::Node(ErrorCode::Denied), message).with_hint(hint)
            }
            Self::Other(error) => error,
        }
    }
}

/// Returns a stream that does not block. It accepts a daemon of root, of the same user, and of
/// `daemon_user`; without that, of `distdb` or of the user that root has given the directory to.
pub fn open(
    path: &Path,
    daemon_user: Option<&str>,
    deadline: Instant,
) -> Result<UnixStream, SocketOpenError> {
    let address = UnixAddr::new(path).map_err(|_| SocketOpenError::Other(too_long(path)))?;
    let stream = connect_until(&address, deadline).map_err(|errno| no_answer(path, errno))?;
    let uid = getsockopt(&stream, sockopt::PeerCredentials).map_or(u32::MAX, |peer| peer.uid());
    if is_trusted(uid) || daemon_user.is_none() && was_given(path, uid) {
        return Ok(stream);
    }
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    let name = user.map_or(uid.to_string(), |user| user.name);
    let is_named =
        [&name, &uid.to_string()].iter().any(|it| *it == daemon_user.unwrap_or("distdb"));
    if is_named { Ok(stream) } else { Err(SocketOpenError::Stranger(name)) }
}

/// Holds a write back while the daemon at `path` replays its log. The write would use up its time
/// in the socket, and end with an unknown outcome. Other requests lose nothing by waiting there.
///
/// Returns the pause after which to ask again, or `None` if the request may be sent. The caller
/// keeps its connection meanwhile: closed ones would fill the daemon's listen queue. Fails if the
/// time is up, or if another of the `sockets` may take the write.
pub(crate) fn pause_before_sending(
    request: &Request,
    path: &Path,
    sockets: &[PathBuf],
    deadline: Deadline,
) -> Result<Option<Duration>, Error> {
    if !request.is_write() || !is_starting(path) {
        return Ok(None);
    }
    let has_other = sockets.iter().any(|it| it != path && it.exists() && !is_starting(it));
    if !has_other && REPLAY_POLL < deadline.remaining() {
        return Ok(Some(REPLAY_POLL));
    }
    let message = format!("the node at {} is still replaying its log", path.display());
    let error = Error::new(ErrorKind::Node(ErrorCode::NotReady), message);
    Err(error.with_hint("try again, or allow a longer timeout"))
}

/// For that time, the daemon gives its socket a second name.
fn is_starting(path: &Path) -> bool {
    let file_id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    let mark = file_id(&path.with_extension("starting"));
    mark.is_some() && mark == file_id(path)
}

/// A listener whose queue is full lets a client wait without end, were it not for the send
/// timeout, which `connect` keeps too (unix(7) is silent on it, net/unix/af_unix.c is not).
fn connect_until(address: &UnixAddr, deadline: Instant) -> Result<UnixStream, Errno> {
    let fd = socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    let remaining = deadline.saturating_duration_since(Instant::now());
    // Zero would mean: without end.
    let remaining = remaining.max(Duration::from_millis(1));
    let microseconds = i64::from(remaining.subsec_micros());
    let seconds = i64::try_from(remaining.as_secs()).unwrap_or(i64::MAX);
    setsockopt(&fd, sockopt::SendTimeout, &TimeVal::new(seconds, microseconds))?;
    while let Err(errno) = connect(fd.as_raw_fd(), address) {
        if errno != Errno::EINTR {
            return Err(errno);
        }
    }
    let stream = UnixStream::from(fd);
    stream.set_nonblocking(true).map_err(|_| Errno::EINVAL)?;
    Ok(stream)
}

fn is_trusted(uid: u32) -> bool {
    uid == 0 || uid == geteuid().as_raw()
}

/// Whether the first directory on the way that belongs to somebody else is that of `uid`, who could
/// not have made it: anybody can in /tmp. It must be one of the two that a daemon checks at its start.
fn was_given(socket: &Path, uid: u32) -> bool {
    let socket = std::path::absolute(socket).unwrap_or_default();
    let ancestors =
        socket.ancestors().filter_map(|path| Some((path, path.symlink_metadata().ok()?)));
    let is_closed = |path: &Path| path.metadata().is_ok_and(|it| it.mode() & 0o022 == 0);
    ancestors.filter(|(_, it)| !is_trusted(it.uid())).last().is_some_and(|(path, it)| {
        let is_near = socket.ancestors().take(3).any(|near| near == path);
        is_near && it.is_dir() && it.uid() == uid && path.parent().is_none_or(is_closed)
    })
}

fn too_long(path: &Path) -> Error {
    let bytes = path.as_os_str().len();
    let shown = path.display();
    let message = format!("the socket path is {bytes} bytes long, and the limit is 107: {shown}");
    Error::new(ErrorKind::Configuration, message).with_hint("choose a shorter runtime directory")
}

fn no_answer(path: &Path, errno: Errno) -> SocketOpenError {
    let shown = path.display();
    SocketOpenError::Other(if errno == Errno::EAGAIN || errno == Errno::EINPROGRESS {
        Error::new(ErrorKind::Node(ErrorCode::Timeout), format!("timed out connecting to {shown}"))
    } else if errno == Errno::EACCES || errno == Errno::EPERM {
        let message = format!("not allowed to connect to {shown}: {}", errno.desc());
        Error::new(ErrorKind::Node(ErrorCode::Denied), message)
            .with_hint("join the socket's group, or change distdbd's --socket-mode")
    } else if errno == Errno::EMFILE || errno == Errno::ENFILE {
        let message = format!("can't open another connection: {}", errno.desc());
        Error::new(ErrorKind::Configuration, message).with_hint("raise ulimit -n")
    } else if path.is_dir() {
        let message = format!("{shown} is a directory, not a socket");
        let hint = format!("try {}", path.join(SOCKET).display());
        Error::new(ErrorKind::NoDaemon, message).with_applied(Applied::No).with_hint(hint)
    } else {
        return SocketOpenError::Absent(errno);
    })
}
