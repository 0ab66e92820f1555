//! The configuration of a client: the sockets of its nodes, its timeout and other settings.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use distdb_protocol::client::{Error, ErrorKind, Policy};
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::frame;
use distdb_protocol::ops::request::Call;

use crate::raw::discovery::{self, SOCKET};
use crate::raw::{self, Connection, Transport};

/// The configuration of a client: which sockets it connects to, and how it sends requests.
///
/// The path of a socket converts into a `Config` with default settings.
///
/// # Examples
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
    /// Unset until a socket is found in `searched_dir`.
    sockets: Arc<OnceLock<Vec<PathBuf>>>,
    /// The runtime directory whose only socket is to be used, if the user has named no node.
    searched_dir: Option<Arc<Path>>,
    /// Whether a daemon has ever accepted a connection, which shows that its socket is no typo.
    has_connected: Arc<AtomicBool>,
    pub(crate) timeout: Duration,
    daemon_user: Option<Arc<str>>,
    /// The first name in `DISTDB_NODE`, if that has several. It is the default instance of a
    /// service, which must not depend on the node that answers.
    pub(crate) first_node: Option<Arc<str>>,
    pub(crate) has_session: bool,
    has_frames: bool,
    pub(crate) on_connection: fn(&Path, Option<&Error>),
}

impl Config {
    /// Creates a configuration from the socket paths of one or more nodes of the same cluster.
    ///
    /// The client uses the first node that answers, and switches to the next when that node fails.
    pub fn new(sockets: impl IntoIterator<Item = impl Into<PathBuf>>) -> Self {
        let sockets: Vec<_> = sockets.into_iter().map(Into::into).collect();
        Self {
            sockets: Arc::new(sockets.into()),
            searched_dir: None,
            has_connected: Arc::default(),
            timeout: Duration::from_secs(5),
            daemon_user: None,
            first_node: None,
            has_session: false,
            has_frames: false,
            on_connection: |_, _| {},
        }
    }

    /// Creates a configuration from environment variables, finding the nodes as `distdbctl` does.
    ///
    /// The sockets are the first of these that applies:
    ///
    /// 1. the path in `DISTDB_SOCKET`;
    /// 2. the sockets of the nodes in `DISTDB_NODE`, a comma-separated list of names;
    /// 3. the only socket in the runtime directory. If there is none yet, requests wait for it.
    ///
    /// The runtime directory is `DISTDB_RUNTIME_DIR` if that is set. Otherwise it is `/run/distdb`,
    /// except for a user who has a daemon of their own, even one that is down: they get
    /// `$XDG_RUNTIME_DIR/distdb`. `DISTDB_DAEMON_USER` sets [`Config::daemon_user`].
    ///
    /// # Errors
    ///
    /// Fails if `DISTDB_NODE` has an invalid name, or if neither `DISTDB_SOCKET` nor `DISTDB_NODE`
    /// is set and the runtime directory has several sockets. Also fails if
    /// `DISTDB_HOST` is set, because the library can't reach another machine, and the local node
    /// may belong to another cluster.
    pub fn from_env() -> Result<Self, Error> {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let text = |name| {
            let text = variable(name)?.to_string_lossy().trim().to_owned();
            (!text.is_empty()).then_some(text)
        };
        if text("DISTDB_HOST").is_some() {
            let message = "DISTDB_HOST is set, but the library reaches only nodes on this machine";
            let error = Error::new(ErrorKind::Configuration, message);
            return Err(error.with_hint("unset it, or run the program on that machine"));
        }
        let dir = || {
            discovery::runtime_dir_of_client(variable("DISTDB_RUNTIME_DIR")).ok_or_else(|| {
                let message = "this user has a daemon, but XDG_RUNTIME_DIR is not set";
                Error::new(ErrorKind::Unreachable, message)
                    .with_hint("set DISTDB_RUNTIME_DIR; the system's daemon is in /run/distdb")
            })
        };
        let config = match (variable("DISTDB_SOCKET"), text("DISTDB_NODE")) {
            (Some(socket), _) => Self::new([socket]),
            (None, Some(names)) => Self::new(sockets_of_nodes(&dir()?, &names)?),
            (None, None) => Self::searching(&dir()?)?,
        };
        let names = text("DISTDB_NODE").filter(|_| config.sockets().len() > 1);
        let first_node = names.and_then(|names| Some(names.split_once(',')?.0.trim().into()));
        let daemon_user = text("DISTDB_DAEMON_USER").map(Into::into);
        Ok(Self { daemon_user, first_node, ..config })
    }

    /// Creates a configuration for the only socket in `dir`, which need not exist yet.
    fn searching(dir: &Path) -> Result<Self, Error> {
        let unnamed = Self::new(None::<PathBuf>);
        let config = Self { sockets: Arc::default(), searched_dir: Some(dir.into()), ..unnamed };
        match config.find_sockets() {
            Err(error) if error.kind() != ErrorKind::NoDaemon => Err(error),
            Ok(_) | Err(_) => Ok(config),
        }
    }

    /// Sets how long a request may take, including connecting and retries. The default is 5
    /// seconds.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.max(Duration::from_millis(1)), ..self }
    }

    /// Sets the Unix user that the daemon runs as, so that the client trusts its socket.
    ///
    /// A client always trusts a socket that is served by root or by its own user. Without this
    /// setting, it also trusts the user `distdb`, and the owner of a runtime directory that only
    /// root could have created.
    #[must_use]
    pub fn daemon_user(self, name: &str) -> Self {
        Self { daemon_user: Some(name.into()), ..self }
    }

    /// Enables a session: each read is at least as new as everything that the client has read or
    /// written before, on any node.
    ///
    /// In causal mode, this gives the session guarantees, such as read-your-writes. In raft mode,
    /// session reads replace linearizable reads, which saves a round trip to the leader.
    #[must_use]
    pub fn session(self) -> Self {
        Self { has_session: true, ..self }
    }

    /// Returns the socket paths, in the order in which they are tried. There is none as long as
    /// [`Config::from_env`] has yet to find its socket.
    pub fn sockets(&self) -> &[PathBuf] {
        self.sockets.get().map_or(&[], Vec::as_slice)
    }

    /// Like [`Config::sockets`], but first searches the runtime directory if that is still needed.
    pub(crate) fn find_sockets(&self) -> Result<&[PathBuf], Error> {
        if let (None, Some(dir)) = (self.sockets.get(), &self.searched_dir) {
            let socket = only_socket(dir)?;
            self.sockets.get_or_init(|| vec![socket]);
        }
        Ok(self.sockets())
    }

    /// Makes the tokio client send requests as binary frames instead of JSON lines. The daemon must
    /// have listed that feature in its answer to `hello`.
    #[doc(hidden)]
    #[must_use]
    pub fn frames(self) -> Self {
        Self { has_frames: true, ..self }
    }

    /// Sets a function that is called with the socket of each new connection. It also gets an error
    /// if connecting has failed, or if the tokio client finds its shared connection closed.
    #[doc(hidden)]
    #[must_use]
    pub fn on_connection(self, on_connection: fn(&Path, Option<&Error>)) -> Self {
        Self { on_connection, ..self }
    }

    /// Encodes a request for sending: as a JSON line, or as a binary frame if [`Config::frames`] is
    /// set. Once a node has received a binary frame, it may answer in that format too.
    #[doc(hidden)]
    pub fn encode(&self, call: &Call) -> Vec<u8> {
        if self.has_frames { frame::of_line(|| call.to_line()) } else { call.to_line() }
    }

    /// Creates a low-level link to the configured nodes, for distdb's own programs.
    #[doc(hidden)]
    pub fn link(&self) -> raw::Link<UnixSocketTransport> {
        raw::Link::new(UnixSocketTransport(self.clone()), self.sockets().to_vec(), self.policy())
    }

    pub(crate) fn has_connected(&self) -> bool {
        self.has_connected.load(Ordering::Relaxed)
    }

    pub(crate) fn policy(&self) -> Policy {
        let mut policy = Policy::new(self.timeout, raw::random());
        policy.has_others = self.sockets().len() > 1;
        policy
    }
}

impl<P: AsRef<Path>> From<P> for Config {
    fn from(socket: P) -> Self {
        Self::new([socket.as_ref()])
    }
}

/// The transport that this library's clients use: it opens the Unix sockets of a [`Config`].
#[derive(Debug, Clone)]
pub struct UnixSocketTransport(pub(crate) Config);

impl Transport for UnixSocketTransport {
    type Channel = Connection;

    fn sockets(&self) -> Result<Vec<PathBuf>, Error> {
        Ok(self.0.find_sockets()?.to_vec())
    }

    fn open(&self, socket: &Path, deadline: Instant) -> Result<Connection, Error> {
        let stream = raw::open(socket, self.0.daemon_user.as_deref(), deadline);
        let stream = stream.map_err(|error| error.into_error(socket));
        (self.0.on_connection)(socket, stream.as_ref().err());
        let stream = stream?;
        self.0.has_connected.store(true, Ordering::Relaxed);
        Ok(Connection::new(stream, socket))
    }
}

fn sockets_of_nodes(dir: &Path, names: &str) -> Result<Vec<PathBuf>, Error> {
    let wrong = |error| Error::new(ErrorKind::Configuration, format!("DISTDB_NODE: {error}"));
    let socket = |name: NodeName| dir.join(name.as_str()).join(SOCKET);
    names.split(',').map(|name| name.trim().parse().map(socket).map_err(wrong)).collect()
}

fn only_socket(dir: &Path) -> Result<PathBuf, Error> {
    let (kind, what) = match discovery::sockets_in(dir).as_slice() {
        [(_, socket)] => return Ok(socket.clone()),
        [] => (ErrorKind::NoDaemon, "no socket that this user can reach"),
        [_, _, ..] => (ErrorKind::Unreachable, "several sockets"),
    };
    let error = Error::new(kind, format!("{} has {what}", dir.display()));
    Err(error.with_hint("set DISTDB_NODE or DISTDB_SOCKET"))
}
