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

/// How often a client checks whether a starting daemon has finished replaying its log.
const REPLAY_POLL: Duration = Duration::from_millis(20);

/// Why a control socket could not be opened.
#[derive(Debug)]
pub enum SocketOpenError {
    /// Nothing listens at the path.
    Absent(Errno),
    /// The socket is served by an untrusted user, whose name this variant carries.
    Stranger(String),
    Other(Error),
}

impl SocketOpenError {
    /// Converts this into the error of a request to the socket `path`.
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

/// Connects to the daemon's socket at `path`, and returns a non-blocking stream. Fails unless the
/// daemon runs as a trusted user:
///
/// - root or the client's own user;
/// - `daemon_user`, if it is given;
/// - without `daemon_user`: the user `distdb`, or a user whom root has made the owner of the
///   socket's directory.
pub fn open(
    path: &Path,
    daemon_user: Option<&str>,
    deadline: Instant,
) -> Result<UnixStream, SocketOpenError> {
    let address = UnixAddr::new(path).map_err(|_| SocketOpenError::Other(path_too_long(path)))?;
    let stream = connect_until(&address, deadline).map_err(|errno| connect_error(path, errno))?;
    let uid = getsockopt(&stream, sockopt::PeerCredentials).map_or(u32::MAX, |peer| peer.uid());
    if is_trusted(uid) || daemon_user.is_none() && is_directory_given_to(path, uid) {
        return Ok(stream);
    }
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    let name = user.map_or(uid.to_string(), |user| user.name);
    let is_named =
        [&name, &uid.to_string()].iter().any(|user| *user == daemon_user.unwrap_or("distdb"));
    if is_named { Ok(stream) } else { Err(SocketOpenError::Stranger(name)) }
}

/// Returns how long to sleep before asking again whether `request` may be sent, or `None` to send
/// it now.
///
/// Only writes wait, and only while the daemon at `path` replays its log at startup. The daemon
/// reads no requests then, so a write could time out with an unknown outcome. Keep the connection
/// open while sleeping: closed connections would fill the daemon's listen queue.
///
/// Fails instead of waiting if the deadline is near, or if another of the `sockets` may accept the
/// write.
pub(crate) fn pause_before_sending(
    request: &Request,
    path: &Path,
    sockets: &[PathBuf],
    deadline: Deadline,
) -> Result<Option<Duration>, Error> {
    if !request.is_write() || !is_starting(path) {
        return Ok(None);
    }
    let has_other =
        sockets.iter().any(|other| other != path && other.exists() && !is_starting(other));
    if !has_other && REPLAY_POLL < deadline.remaining() {
        return Ok(Some(REPLAY_POLL));
    }
    let message = format!("the node at {} is still replaying its log", path.display());
    let error = Error::new(ErrorKind::Node(ErrorCode::NotReady), message);
    Err(error.with_hint("try again, or allow a longer timeout"))
}

/// Whether the daemon at `path` is replaying its log. During the replay, it keeps a hard link to
/// its socket with the extension `.starting`.
fn is_starting(path: &Path) -> bool {
    let file_id =
        |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let mark = file_id(&path.with_extension("starting"));
    mark.is_some() && mark == file_id(path)
}

/// Connects to `address`, giving up at `deadline`. `connect` blocks while the listener's queue is
/// full, but it obeys the send timeout (undocumented in unix(7); see net/unix/af_unix.c).
fn connect_until(address: &UnixAddr, deadline: Instant) -> Result<UnixStream, Errno> {
    let fd = socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    let remaining = deadline.saturating_duration_since(Instant::now());
    // A timeout of zero would mean no timeout.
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

/// Whether root or our own user has given the socket's directory to the user `uid`. If so, a daemon
/// that runs as `uid` can be trusted.
///
/// Take the topmost directory in the socket's path that belongs to neither root nor us. All of this
/// must hold:
///
/// - It belongs to `uid`.
/// - Its parent is not writable by group or others. In a place like /tmp, `uid` could have created
///   the directory itself.
/// - It is the socket's parent or grandparent, the two directories that a daemon checks at startup.
fn is_directory_given_to(socket: &Path, uid: u32) -> bool {
    let socket = std::path::absolute(socket).unwrap_or_default();
    let ancestors =
        socket.ancestors().filter_map(|path| Some((path, path.symlink_metadata().ok()?)));
    let is_closed =
        |path: &Path| path.metadata().is_ok_and(|metadata| metadata.mode() & 0o022 == 0);
    ancestors.filter(|(_, metadata)| !is_trusted(metadata.uid())).last().is_some_and(
        |(path, metadata)| {
            let is_near = socket.ancestors().take(3).any(|near| near == path);
            is_near
                && metadata.is_dir()
                && metadata.uid() == uid
                && path.parent().is_none_or(is_closed)
        },
    )
}

fn path_too_long(path: &Path) -> Error {
    let bytes = path.as_os_str().len();
    let shown = path.display();
    let message = format!("the socket path is {bytes} bytes long, and the limit is 107: {shown}");
    Error::new(ErrorKind::Configuration, message).with_hint("choose a shorter runtime directory")
}

fn connect_error(path: &Path, errno: Errno) -> SocketOpenError {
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
