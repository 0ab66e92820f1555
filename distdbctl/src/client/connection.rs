//! One connection to a node's control socket: lines go out, lines come in, and nothing waits
//! longer than it is told.

mod owner;
mod probe;
pub(crate) mod remote;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use common::ops::failure::{Applied, ErrorCode, Failure};
use common::sizes::ANSWER_BYTES_MAX;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::SignalFd;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, UnixAddr, connect, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;

use crate::client::connection::probe::Probe;
use crate::client::connection::remote::Ssh;
use crate::client::sockets::{self, SOCKET};
use crate::process::waiting;
use crate::term::flags::Globals;
use crate::term::problem::{OwnCode, Problem};

/// The longest line of a node, with room to spare for what stands around an answer.
const REPLY_BYTES_MAX: usize = 2 * ANSWER_BYTES_MAX;

/// The size of the read buffer.
const READ_BYTES: usize = 64 * 1024;

/// The flags that hold for all connections of the process: `--host` and `--daemon-user`.
static FLAGS: OnceLock<Globals> = OnceLock::new();

/// Called before the first connection.
pub(crate) fn configure(globals: &Globals) {
    FLAGS.get_or_init(|| globals.clone());
}

/// A connection, and the line of which a part may have come.
#[derive(Debug)]
pub(crate) struct Connection {
    path: PathBuf,
    stream: BufReader<UnixStream>,
    line: Vec<u8>,
    line_bytes_max: usize,
    /// Becomes readable on Ctrl-C, if that is being caught.
    interrupts: Option<SignalFd>,
    /// Both only with `--host`.
    ssh: Option<Ssh>,
    probe: Option<Probe>,
}

/// Why no line came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lost {
    /// Not in time.
    TimedOut,
    /// The node closed the connection, or died.
    Closed,
    /// The line exceeds the size limit.
    Endless,
    /// Ctrl-C came first.
    Interrupted,
    /// Nobody reads the output any more.
    OutputClosed,
}

impl Connection {
    /// Connects, or says why nobody can be asked.
    pub(crate) fn open(path: &Path, deadline: Instant) -> Result<Self, Problem> {
        let globals = FLAGS.get_or_init(Globals::default);
        if let Some(host) = &globals.host {
            return remote::open(host, globals, deadline);
        }
        let address = UnixAddr::new(path).map_err(|_| too_long(path))?;
        let stream = connect_until(&address, deadline).map_err(|errno| no_answer(path, errno))?;
        owner::check(&stream, path, globals.daemon_user.as_deref())?;
        Ok(Self::over(stream, path))
    }

    fn over(stream: UnixStream, path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            stream: BufReader::with_capacity(READ_BYTES, stream),
            line: Vec::new(),
            line_bytes_max: REPLY_BYTES_MAX,
            interrupts: None,
            ssh: None,
            probe: None,
        }
    }

    /// Whether it goes through `ssh`.
    pub(crate) fn is_remote(&self) -> bool {
        self.ssh.is_some()
    }

    /// Begins or ends the probing of a remote connection. It needs a node that reads further lines.
    pub(crate) fn set_probing(&mut self, is_active: bool) {
        if is_active && self.is_remote() && self.probe.is_none() {
            // Without a thread, the request works all the same.
            self.probe = Probe::start(self.stream.get_ref()).ok();
        }
        if let Some(probe) = &self.probe {
            probe.lock().is_active = is_active;
        }
    }

    /// A second handle, for a thread of its own to write to.
    pub(crate) fn writer(&self) -> io::Result<UnixStream> {
        self.stream.get_ref().try_clone()
    }

    /// The underlying socket.
    pub(crate) fn into_stream(self) -> UnixStream {
        self.stream.into_inner()
    }

    /// What is readable once something has come that was not read yet.
    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.get_ref().as_fd()
    }

    /// Whether a part of what comes next has been read already.
    pub(crate) fn has_buffered(&self) -> bool {
        !self.stream.buffer().is_empty()
    }

    /// Accepts lines of up to 4 GiB, for a daemon that does not split long answers.
    pub(crate) fn accept_long_lines(&mut self) {
        self.line_bytes_max = u32::MAX as usize;
    }

    /// Catches Ctrl-C, so that a message can be printed before exiting.
    pub(crate) fn catch_interrupts(&mut self) -> io::Result<()> {
        let signals = interrupt();
        signals.thread_block()?;
        self.interrupts = Some(SignalFd::new(&signals)?);
        Ok(())
    }

    /// Sends a line, newline and all. On failure, tells also whether the node may have got it.
    pub(crate) fn send(&mut self, line: &[u8], deadline: Instant) -> Result<(), (Lost, Applied)> {
        let _not_probed = self.probe.as_ref().map(Probe::lock);
        if let Some(ssh) = &mut self.ssh {
            ssh.on_sent();
        }
        let mut sent = 0;
        while sent < line.len() {
            let outcome = match self.stream.get_ref().write(&line[sent..]) {
                Ok(written) => {
                    sent += written;
                    Ok(())
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.pause(PollFlags::POLLOUT, Some(deadline), false)
                }
                Err(_) => Err(Lost::Closed),
            };
            if let Err(lost) = outcome {
                // The node takes a last line without its newline, but no line without its end.
                let is_whole = sent + 1 >= line.len();
                return Err((lost, if is_whole { Applied::Unknown } else { Applied::No }));
            }
        }
        Ok(())
    }

    /// The next line, without its newline. `None` waits as long as it takes.
    pub(crate) fn receive(&mut self, deadline: Option<Instant>) -> Result<Vec<u8>, Lost> {
        self.receive_while(deadline, false)
    }

    /// The same, for as long as somebody reads our output.
    pub(crate) fn receive_for_reader(&mut self) -> Result<Vec<u8>, Lost> {
        self.receive_while(None, true)
    }

    fn receive_while(
        &mut self,
        deadline: Option<Instant>,
        has_reader: bool,
    ) -> Result<Vec<u8>, Lost> {
        loop {
            if let Some(line) = self.receive_ready()? {
                return Ok(line);
            }
            self.pause(PollFlags::POLLIN, deadline, has_reader)?;
        }
    }

    /// The next line, if all of it is there.
    pub(crate) fn receive_ready(&mut self) -> Result<Option<Vec<u8>>, Lost> {
        loop {
            match self.read_line()? {
                Some(line) if self.probe.is_some() && Probe::is_answer(&line) => {}
                line => return Ok(line),
            }
        }
    }

    fn read_line(&mut self) -> Result<Option<Vec<u8>>, Lost> {
        let before = self.line.len();
        let room = (self.line_bytes_max - before) as u64;
        let read = self.stream.by_ref().take(room).read_until(b'\n', &mut self.line);
        if let Some(ssh) = self.ssh.as_mut().filter(|_| self.line.len() > before) {
            ssh.on_heard();
            self.probe.iter().for_each(|probe| probe.lock().silent_ticks = 0);
        }
        if let Some(ssh) = &mut self.ssh {
            ssh.is_suspect = self.probe.as_ref().is_some_and(Probe::is_unanswered);
        }
        match read {
            Ok(_) if self.line.last() == Some(&b'\n') => {
                self.line.pop();
                Ok(Some(std::mem::take(&mut self.line)))
            }
            Ok(_) if self.line.len() >= self.line_bytes_max => Err(Lost::Endless),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Ok(_) | Err(_) => {
                if let Some(ssh) = self.ssh.as_ref().filter(|_| is_given_up(self.probe.as_ref())) {
                    ssh.on_dead();
                }
                Err(Lost::Closed)
            }
        }
    }

    /// Waits until the socket can be read or written.
    fn pause(
        &self,
        wanted: PollFlags,
        deadline: Option<Instant>,
        has_reader: bool,
    ) -> Result<(), Lost> {
        let stdout = io::stdout();
        let mut watched = vec![PollFd::new(self.stream.get_ref().as_fd(), wanted)];
        let interrupts = self.interrupts.as_ref().map(|signals| {
            watched.push(PollFd::new(signals.as_fd(), PollFlags::POLLIN));
            watched.len() - 1
        });
        // Without a wish, `poll` still tells that the other end of a pipe is gone.
        let output = has_reader.then(|| {
            watched.push(PollFd::new(stdout.as_fd(), PollFlags::empty()));
            watched.len() - 1
        });
        loop {
            match poll(&mut watched, waiting::timeout(deadline)) {
                Ok(0) => return Err(Lost::TimedOut),
                Err(Errno::EINTR) => continue,
                Err(_) => return Err(Lost::Closed),
                Ok(_) => {}
            }
            let happened = |at: Option<usize>| at.is_some_and(|at| watched[at].any() == Some(true));
            return if happened(interrupts) {
                Err(Lost::Interrupted)
            } else if watched[0].any() != Some(true) && happened(output) {
                Err(Lost::OutputClosed)
            } else {
                Ok(())
            };
        }
    }

    /// The error for a request that got no answer. `timeout` is for the message.
    pub(crate) fn problem(&self, lost: Lost, applied: Applied, timeout: Duration) -> Problem {
        let path = self.path.display();
        let problem = match lost {
            Lost::TimedOut => {
                let timeout = humantime::format_duration(timeout);
                let message = format!("no answer from {path} within {timeout}");
                Failure::new(ErrorCode::Timeout, message).into()
            }
            Lost::Closed if is_given_up(self.probe.as_ref()) => {
                Problem::new(OwnCode::Disconnected, format!("{path} has stopped responding"))
            }
            Lost::Closed => {
                let message = format!("{path} closed the connection without an answer");
                Problem::new(OwnCode::Disconnected, message)
            }
            Lost::Endless => {
                let message =
                    format!("{path} sent a line of more than {} bytes", self.line_bytes_max);
                Problem::new(OwnCode::Protocol, message)
            }
            Lost::Interrupted => {
                let message = format!("interrupted before {path} answered");
                Problem::new(OwnCode::Interrupted, message)
            }
            Lost::OutputClosed => Problem::new(OwnCode::ClosedPipe, "stdout was closed"),
        };
        problem.applied(applied)
    }
}

fn is_given_up(probe: Option<&Probe>) -> bool {
    probe.is_some_and(Probe::has_given_up)
}

/// Sleeps between two attempts. Ctrl-C kills the process or, if it is caught, returns an error.
pub(crate) fn pause(duration: Duration) -> Result<(), Lost> {
    let Ok(signals) = SignalFd::new(&interrupt()) else {
        std::thread::sleep(duration);
        return Ok(());
    };
    let mut watched = [PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
    match poll(&mut watched, waiting::timeout(Some(Instant::now() + duration))) {
        Ok(count) if count > 0 => Err(Lost::Interrupted),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn interrupt() -> SigSet {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGINT);
    signals
}

/// Ends by the signal that was caught before, so that whoever started us sees just that: a loop of
/// a shell stops at Ctrl-C only if the command in it dies of the signal.
pub(crate) fn die_of_interrupt() {
    // Where the signal is ignored we live on, and end with the exit code for it.
    let _ = interrupt().thread_unblock();
    let _ = raise(Signal::SIGINT);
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

fn too_long(path: &Path) -> Problem {
    let bytes = path.as_os_str().len();
    let shown = path.display();
    let message = format!("the socket path is {bytes} bytes long, and the limit is 107: {shown}");
    Problem::new(OwnCode::Configuration, message).with_hint("choose a shorter runtime directory")
}

fn no_answer(path: &Path, errno: Errno) -> Problem {
    let shown = path.display();
    if errno == Errno::EAGAIN || errno == Errno::EINPROGRESS {
        let message = format!("timed out connecting to {shown}");
        return Problem::from(Failure::new(ErrorCode::Timeout, message)).applied(Applied::No);
    }
    if errno == Errno::EACCES || errno == Errno::EPERM {
        let message = format!("not allowed to connect to {shown}: {}", errno.desc());
        return Problem::from(Failure::new(ErrorCode::Denied, message))
            .applied(Applied::No)
            .with_hint("join the socket's group, or change distdbd's --socket-mode");
    }
    if errno == Errno::EMFILE || errno == Errno::ENFILE {
        let message = format!("can't open another connection: {}", errno.desc());
        return Problem::new(OwnCode::Configuration, message).with_hint("raise ulimit -n");
    }
    if path.is_dir() {
        let message = format!("{shown} is a directory, not a socket");
        let hint = format!("try {}", path.join(SOCKET).display());
        return Problem::new(OwnCode::NoDaemon, message).applied(Applied::No).with_hint(hint);
    }
    let message = format!("no daemon answers at {shown}: {}", errno.desc());
    let neighbours = sockets::neighbours(path);
    let has_place = path.parent().is_some_and(Path::exists);
    let is_known = has_place || neighbours.is_empty();
    let code = if is_known { OwnCode::NoDaemon } else { OwnCode::UnknownNode };
    let problem = Problem::new(code, message).applied(Applied::No);
    let mut hint = "is distdbd running?".to_owned();
    if !neighbours.is_empty() {
        let names: Vec<_> = neighbours.iter().map(common::identity::NodeName::as_str).collect();
        hint += &format!(" other sockets there: {}", names.join(", "));
    }
    let named = FLAGS.get().and_then(|globals| sockets::node_of(globals, path));
    if let Some(node) = named.filter(|_| !has_place) {
        hint += if neighbours.is_empty() { " " } else { "; " };
        hint += &sockets::elsewhere(node);
    }
    problem.with_hint(hint)
}
