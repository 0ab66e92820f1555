//! Wraps the client library's connection, and adds `--host` and error hints that name flags.

mod probe;
pub(crate) mod remote;

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

use distdb_client::raw::{self, Channel, ReceiveError, SocketOpenError};
use distdb_protocol::client::{Error, ErrorKind};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::request::Call;

use crate::connect::client::connection::probe::SshLivenessProbe;
use crate::connect::client::connection::remote::SshProcess;
use crate::connect::client::sockets;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::GlobalFlags;

/// Creates a descriptor that interrupts any wait on a connection once it becomes readable.
type InterruptFdFactory = fn() -> io::Result<OwnedFd>;

/// A connection to a node, on this machine or through `ssh`.
#[derive(Debug)]
pub(crate) struct NodeConnection {
    inner: raw::Connection,
    /// If set, this is called before a write request is sent, to start catching Ctrl-C. The
    /// descriptor that it returns becomes readable on Ctrl-C, which ends the wait for the reply.
    write_interrupter: Option<InterruptFdFactory>,
    /// The `ssh` process that carries the connection; `None` without `--host`.
    ssh: Option<SshProcess>,
    probe: Option<SshLivenessProbe>,
}

impl NodeConnection {
    /// Connects to the node at `path`, or through `ssh` with `--host`.
    pub(crate) fn open(
        globals: &GlobalFlags,
        path: &Path,
        deadline: Instant,
    ) -> Result<Self, CliError> {
        let (inner, ssh) = if let Some(host) = &globals.host {
            remote::open(host, globals, deadline).map(|(inner, ssh)| (inner, Some(ssh)))?
        } else {
            let path = &locate(globals, path, deadline);
            let stream = raw::open(path, globals.daemon_user.as_deref(), deadline);
            (
                raw::Connection::new(stream.map_err(|error| not_open(error, path, globals))?, path),
                None,
            )
        };
        Ok(Self { inner, write_interrupter: None, ssh, probe: None })
    }

    /// Starts or pauses the liveness probes that detect a dead ssh (`--host`) connection. Pause
    /// them while the node reads no further requests from this connection, because it could not
    /// answer a probe.
    pub(crate) fn set_probing(&mut self, is_active: bool) {
        if is_active && self.ssh.is_some() && self.probe.is_none() {
            // If the thread can't be started, the request still works, only without probes.
            self.probe = SshLivenessProbe::start(self.inner.stream()).ok();
        }
        if let Some(probe) = &self.probe {
            probe.lock().is_active = is_active;
        }
    }

    /// Returns the underlying socket.
    pub(crate) fn into_stream(self) -> UnixStream {
        self.inner.into_stream()
    }

    /// Raises the size limit for a reply line to 4 GiB. This is for daemons that send a large
    /// answer as one line, instead of splitting it.
    pub(crate) fn accept_long_lines(&mut self) {
        self.inner.accept_long_lines();
    }

    /// Makes any wait on this connection end once the descriptor that `interrupter` creates is
    /// readable, as after Ctrl-C. If creating it fails, interruptions are just not reported.
    pub(crate) fn interrupt_by(&mut self, interrupter: InterruptFdFactory) {
        if let Ok(descriptor) = interrupter() {
            self.inner.interrupt_by(descriptor);
        }
    }

    /// Lets Ctrl-C end a wait for a reply, from the first request that may write onwards. Until
    /// then, Ctrl-C still kills the process. To catch Ctrl-C at once, use [`Self::interrupt_by`].
    pub(super) fn interrupt_writes_by(&mut self, interrupter: InterruptFdFactory) {
        self.write_interrupter = Some(interrupter);
    }

    fn has_given_up(&self) -> bool {
        self.probe.as_ref().is_some_and(SshLivenessProbe::has_given_up)
    }

    fn read_line(&mut self) -> Result<Option<Vec<u8>>, ReceiveError> {
        let before = self.inner.partial_bytes();
        let line = self.inner.receive_ready();
        let has_given_up = self.has_given_up();
        let Some(ssh) = &mut self.ssh else { return line };
        if matches!(line, Ok(Some(_))) || self.inner.partial_bytes() > before {
            ssh.on_heard();
            if let Some(probe) = &self.probe {
                probe.lock().silent_ticks = 0;
            }
        }
        ssh.is_suspect = self.probe.as_ref().is_some_and(SshLivenessProbe::is_unanswered);
        if line == Err(ReceiveError::Closed) && has_given_up {
            ssh.on_dead();
        }
        line
    }
}

impl Channel for NodeConnection {
    fn connection(&self) -> &raw::Connection {
        &self.inner
    }

    fn send(&mut self, line: &[u8], deadline: Instant) -> Result<(), (ReceiveError, Applied)> {
        let _not_probed = self.probe.as_ref().map(SshLivenessProbe::lock);
        if let Some(ssh) = &mut self.ssh {
            ssh.on_sent();
        }
        self.inner.send(line, deadline)
    }

    fn send_call(&mut self, call: &Call, deadline: Instant) -> Result<(), (ReceiveError, Applied)> {
        if let Some(interrupter) = self.write_interrupter.filter(|_| call.request.may_change()) {
            self.interrupt_by(interrupter);
        }
        let is_long = call.request.is_long();
        self.set_probing(is_long);
        // Over ssh, give a long-running request an id. Without one, the node would read nothing
        // else until it has answered, and so would not answer our liveness probes.
        if is_long && self.ssh.is_some() && call.id.is_none() {
            let call = Call { id: Some(Id::Unsigned(0)), ..call.clone() };
            return self.send(&call.to_line(), deadline);
        }
        self.send(&call.to_line(), deadline)
    }

    fn receive_ready(&mut self) -> Result<Option<Vec<u8>>, ReceiveError> {
        loop {
            match self.read_line()? {
                Some(line) if self.probe.is_some() && SshLivenessProbe::is_answer(&line) => {}
                line => return Ok(line),
            }
        }
    }

    fn error(&self, lost: ReceiveError, timeout: Duration) -> Error {
        let path = self.inner.path();
        if lost == ReceiveError::Closed && self.has_given_up() {
            let message = format!("{} has stopped responding", path.display());
            return Error::new(ErrorKind::Disconnected, message);
        }
        lost.error(path, timeout)
    }
}

/// How long to wait for a daemon's socket to appear, in case the daemon has only just been started.
const START_MAX: Duration = Duration::from_secs(1);
const START_POLL: Duration = Duration::from_millis(10);

/// Returns the socket to connect to, normally `path`. If only the user's own runtime directory has
/// the node that `--node` names, returns the socket there.
fn locate(globals: &GlobalFlags, path: &Path, deadline: Instant) -> PathBuf {
    static FIRST_ATTEMPT: LazyLock<Instant> = LazyLock::new(Instant::now);
    let has_directory = |socket: &Path| socket.parent().is_some_and(Path::exists);
    let private = sockets::private_instead_of(globals, path);
    let is_only_name = globals.node.len() == 1 && sockets::node_of(globals, path).is_some();
    // If the node has no directory yet, its daemon may just be starting. Wait up to `START_MAX` for
    // either socket to appear.
    if is_only_name && !has_directory(path) {
        let until = deadline.min(*FIRST_ATTEMPT + START_MAX);
        let has_socket = || path.exists() || private.as_ref().is_some_and(|socket| socket.exists());
        while !has_socket() && Instant::now() + START_POLL * 2 < until {
            thread::sleep(START_POLL);
        }
    }
    private.filter(|socket| has_directory(socket)).unwrap_or_else(|| path.to_owned())
}

/// Converts a failure to open the socket into an error, with a hint about the flags or other nodes
/// that the user may have meant.
fn not_open(error: SocketOpenError, path: &Path, globals: &GlobalFlags) -> CliError {
    match &error {
        SocketOpenError::Other(_) => error.into_error(path).into(),
        SocketOpenError::Stranger(name) => {
            let hint = format!("if distdbd runs as that user, use --daemon-user {name}");
            error.into_error(path).with_hint(hint).into()
        }
        SocketOpenError::Absent(_) => absent(error.into_error(path).into(), path, globals),
    }
}

fn absent(error: CliError, path: &Path, globals: &GlobalFlags) -> CliError {
    let neighbours = sockets::neighbours(path);
    let has_directory = path.parent().is_some_and(Path::exists);
    let may_be_private = sockets::private_instead_of(globals, path).is_some();
    let is_known = has_directory || neighbours.is_empty() || may_be_private;
    let code = CliErrorCode::Own(if is_known {
        LocalErrorCode::NoDaemon
    } else {
        LocalErrorCode::UnknownNode
    });
    let mut hint = "is distdbd running?".to_owned();
    if !neighbours.is_empty() {
        let names: Vec<_> =
            neighbours.iter().map(distdb_protocol::identity::NodeName::as_str).collect();
        hint += &format!(" other sockets there: {}", names.join(", "));
    }
    if let Some(node) = sockets::node_of(globals, path).filter(|_| !has_directory) {
        hint += if neighbours.is_empty() { " " } else { "; " };
        hint += &sockets::elsewhere(node);
    }
    CliError { code, ..error }.with_hint(hint)
}
