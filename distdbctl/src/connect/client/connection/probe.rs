//! Detects that the remote end of `--host` has silently disappeared, as after a power cut. `ssh`
//! alone would take two hours to notice.
//!
//! While a long request is open, a thread sends `hello` whenever the connection has been silent for
//! a while. Every daemon answers it, with or without a leader. If the silence continues, the thread
//! shuts the connection down, and the command handles that like any other lost connection.

use std::io::{self, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use distdb_protocol::ops::Id;
use distdb_protocol::ops::request::{Call, Request};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow};

/// The probe thread's period. Silence is counted in ticks rather than by the clock, so that time
/// during which this process is suspended does not count.
const TICK: Duration = Duration::from_secs(1);

/// After `PROBE_TICKS` ticks without data from the node, a liveness probe is sent. After
/// `SILENT_TICKS_MAX` ticks, the connection is closed. That leaves TCP time to retransmit a lost
/// packet five times.
const PROBE_TICKS: u32 = 3;
const SILENT_TICKS_MAX: u32 = 12;

const ID: &str = "distdbctl-probe";

/// The handle of the thread that probes an SSH connection. Dropping it ends the thread.
#[derive(Debug)]
pub(super) struct SshLivenessProbe {
    state: Arc<Mutex<SshProbeState>>,
    _end: Sender<()>,
}

/// The state that the probe thread shares with the connection. Its mutex is also held while a line
/// is sent, so that a probe can't interleave with a request.
#[derive(Debug, Default)]
pub(super) struct SshProbeState {
    /// Whether liveness probes may be sent. This must be `false` while a request without an id
    /// awaits its answer: the node reads nothing else meanwhile, so it could not answer a probe.
    pub(super) is_active: bool,
    pub(super) silent_ticks: u32,
    has_given_up: bool,
}

impl SshLivenessProbe {
    pub(super) fn start(stream: &UnixStream) -> io::Result<Self> {
        let stream = stream.try_clone()?;
        let state = Arc::<Mutex<SshProbeState>>::default();
        let (end, ended) = mpsc::channel();
        let shared = Arc::clone(&state);
        // Spawn the thread with all signals blocked: commands read signals from a descriptor, so no
        // thread may receive them.
        let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let spawned = std::thread::Builder::new().spawn(move || {
            while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                shared.lock().expect("no holder panics").tick(&stream);
            }
        });
        mask.thread_set_mask()?;
        spawned.map(|_| Self { state, _end: end })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SshProbeState> {
        self.state.lock().expect("no holder panics")
    }

    /// Whether a liveness probe was sent at least one `TICK` ago, and the node is still silent.
    pub(super) fn is_unanswered(&self) -> bool {
        self.lock().silent_ticks > PROBE_TICKS
    }

    /// Whether the probe thread has shut the connection down for lack of an answer.
    pub(super) fn has_given_up(&self) -> bool {
        self.lock().has_given_up
    }

    /// Whether `line` is the node's answer to a liveness probe, judging by its request id.
    pub(super) fn is_answer(line: &[u8]) -> bool {
        let id = line.strip_prefix(br#"{"id":""#).and_then(|rest| rest.strip_prefix(ID.as_bytes()));
        id.is_some_and(|rest| rest.starts_with(b"\""))
    }
}

impl SshProbeState {
    fn tick(&mut self, mut stream: &UnixStream) {
        // If data is waiting in the socket, the node is alive, and this process is merely too busy
        // to read. So don't count this tick as silence.
        let mut unread = [PollFd::new(stream.as_fd(), PollFlags::POLLIN)];
        if !self.is_active || poll(&mut unread, PollTimeout::ZERO) != Ok(0) {
            self.silent_ticks = 0;
            return;
        }
        self.silent_ticks += 1;
        if self.silent_ticks == PROBE_TICKS {
            let hello = Call { id: Some(Id::Text(ID.into())), ..Call::new(Request::Hello) };
            // A single `write` is enough: a Unix socket accepts such a short line either whole or
            // not at all.
            let _ = stream.write(&hello.to_line());
        } else if self.silent_ticks == SILENT_TICKS_MAX {
            self.has_given_up = true;
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_silent_connection_is_probed_once_and_then_given_up() -> io::Result<()> {
        let (ours, mut theirs) = UnixStream::pair()?;
        let mut state = SshProbeState { is_active: true, ..SshProbeState::default() };
        for _ in 0..SILENT_TICKS_MAX {
            state.tick(&ours);
        }
        assert!(state.has_given_up);
        let mut sent = Vec::new();
        theirs.read_to_end(&mut sent)?;
        let probe = Call::parse(sent.trim_ascii_end()).expect("one request");
        assert_eq!((probe.id, probe.request), (Some(Id::Text(ID.into())), Request::Hello));
        Ok(())
    }

    #[test]
    fn lines_that_the_command_has_not_read_are_no_silence() -> io::Result<()> {
        let (ours, mut theirs) = UnixStream::pair()?;
        theirs.write_all(b"{}\n")?;
        let mut state = SshProbeState { is_active: true, ..SshProbeState::default() };
        for _ in 0..SILENT_TICKS_MAX {
            state.tick(&ours);
        }
        assert!(!state.has_given_up);
        Ok(())
    }
}
