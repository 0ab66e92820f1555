//! Which nodes a client uses, and how.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use distdb_protocol::client::{Error, ErrorKind, Policy};
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::frame;
use distdb_protocol::ops::request::Call;

use crate::raw::discovery::{self, SOCKET, SYSTEM};
use crate::raw::{self, Connection, Transport};

/// The sockets of a client, and its settings. A path converts into one.
///
/// ```
/// use std::time::Duration;
///
/// let sockets = ["/run/distdb/node1/control.sock", "/run/distdb/node2/control.sock"];
/// let config = distdb_client::Config::new(sockets).timeout(Duration::from_secs(10));
/// assert_eq!(config.sockets().len(), 2);
/// ```
#[derive(Debug, Clone)]
pub struct Config {
    sockets: Arc<[PathBuf]>,
    pub(crate) timeout: Duration,
    daemon_user: Option<Arc<str>>,
    pub(crate) has_session: bool,
    has_frames: bool,
}

impl Config {
    /// The sockets of nodes of one cluster. The client uses the first that answers, and moves to the
    /// next when that one fails.
    pub fn new(sockets: impl IntoIterator<Item = impl Into<PathBuf>>) -> Self {
        let sockets = sockets.into_iter().map(Into::into).collect();
        Self {
            sockets,
            timeout: Duration::from_secs(5),
            daemon_user: None,
            has_session: false,
            has_frames: false,
        }
    }

    /// Finds the nodes as `distdbctl` does: by `DISTDB_SOCKET`, else by `DISTDB_NODE` (names with
    /// commas between them), else the only socket in the runtime directory. That is
    /// `DISTDB_RUNTIME_DIR`, else the user's own if it exists, else `/run/distdb`. It also reads
    /// `DISTDB_DAEMON_USER`.
    pub fn from_env() -> Result<Self, Error> {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let text = |name| variable(name).map(|value| value.to_string_lossy().trim().to_owned());
        let given = variable("DISTDB_RUNTIME_DIR");
        let is_given = given.is_some();
        let is_root = nix::unistd::geteuid().is_root();
        let dir = discovery::runtime_dir(given, is_root, variable("XDG_RUNTIME_DIR"));
        let dir = dir.filter(|dir| is_given || dir.exists()).unwrap_or_else(|| SYSTEM.into());
        let sockets = match (variable("DISTDB_SOCKET"), text("DISTDB_NODE")) {
            (Some(socket), _) => vec![socket.into()],
            (None, Some(names)) => named(&dir, &names)?,
            (None, None) => vec![only(&dir)?],
        };
        Ok(Self { daemon_user: text("DISTDB_DAEMON_USER").map(Into::into), ..Self::new(sockets) })
    }

    /// How long a request may take, with connecting and retries; 5 seconds by default.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.max(Duration::from_millis(1)), ..self }
    }

    /// Trusts a socket that this user serves. By default a client trusts root, its own user, the
    /// user `distdb`, and the owner of a runtime directory that only root could have created.
    #[must_use]
    pub fn daemon_user(self, name: &str) -> Self {
        Self { daemon_user: Some(name.into()), ..self }
    }

    /// Makes reads at least as new as all that this client has read or written, on any node. In
    /// causal mode that gives the session guarantees. In raft mode it replaces linearizable reads,
    /// and saves their round trip to the leader.
    #[must_use]
    pub fn session(self) -> Self {
        Self { has_session: true, ..self }
    }

    /// The sockets, in the order in which they are tried.
    pub fn sockets(&self) -> &[PathBuf] {
        &self.sockets
    }

    /// Lets the tokio client send its requests as frames. `hello` must have listed that feature.
    #[doc(hidden)]
    #[must_use]
    pub fn frames(self) -> Self {
        Self { has_frames: true, ..self }
    }

    /// The line or the frame for a call. After a frame, the answers may be frames, too.
    #[doc(hidden)]
    pub fn encode(&self, call: &Call) -> Vec<u8> {
        if self.has_frames { frame::of_line(|| call.to_line()) } else { call.to_line() }
    }

    /// A link to these nodes, for distdb's own programs.
    #[doc(hidden)]
    pub fn link(&self) -> raw::Link<UnixSocketTransport> {
        raw::Link::new(UnixSocketTransport(self.clone()), self.sockets.to_vec(), self.policy())
    }

    pub(crate) fn policy(&self) -> Policy {
        let mut policy = Policy::new(self.timeout, raw::random());
        policy.has_others = self.sockets.len() > 1;
        policy
    }
}

impl<P: AsRef<Path>> From<P> for Config {
    fn from(socket: P) -> Self {
        Self::new([socket.as_ref()])
    }
}

/// The transport of the library's own clients.
#[derive(Debug, Clone)]
pub struct UnixSocketTransport(pub(crate) Config);

impl Transport for UnixSocketTransport {
    type Channel = Connection;

    fn sockets(&self) -> Result<Vec<PathBuf>, Error> {
        Ok(self.0.sockets.to_vec())
    }

    fn open(&self, socket: &Path, deadline: Instant) -> Result<Connection, Error> {
        let stream = raw::open(socket, self.0.daemon_user.as_deref(), deadline);
        Ok(Connection::new(stream.map_err(|error| error.into_error(socket))?, socket))
    }
}

fn named(dir: &Path, names: &str) -> Result<Vec<PathBuf>, Error> {
    let wrong = |error| Error::new(ErrorKind::Configuration, format!("DISTDB_NODE: {error}"));
    let socket = |name: NodeName| dir.join(name.as_str()).join(SOCKET);
    names.split(',').map(|name| name.trim().parse().map(socket).map_err(wrong)).collect()
}

fn only(dir: &Path) -> Result<PathBuf, Error> {
    let (kind, what) = match discovery::sockets_in(dir).as_slice() {
        [(_, socket)] => return Ok(socket.clone()),
        [] => (ErrorKind::NoDaemon, "no socket that this user can reach"),
        [_, _, ..] => (ErrorKind::Unreachable, "several sockets"),
    };
    let error = Error::new(kind, format!("{} has {what}", dir.display()));
    Err(error.with_hint("set DISTDB_NODE or DISTDB_SOCKET"))
}
