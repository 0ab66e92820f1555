//! Runs all clients of a benchmark on one thread, with as little CPU time as possible. A client
//! whose node fails moves to the next node, so that a benchmark survives a failover and measures
//! it.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use distdb_client::raw::{CountedReplies, ReplyCountingConnection};
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};

use crate::cmd::bench::stats::BenchStats;
use crate::cmd::bench::workload::BenchWorkload;
use crate::connect::client::connection::NodeConnection;
use crate::error::{CliError, LocalErrorCode};
use crate::flags::GlobalFlags;

/// The most epoll events that one wait returns.
const EVENTS_MAX: usize = 256;

/// The size of the read buffer, which usually holds a whole answer.
const READ_BYTES: usize = 64 * 1024;

/// How often the progress bar is updated, and requests are checked for timeouts.
const TICK: Duration = Duration::from_millis(100);

/// How long a benchmark client pauses after a failed request. The pause leaves CPU time for the
/// nodes to elect a leader, yet is short enough to measure the length of the outage precisely.
const FAILURE_PAUSE: Duration = Duration::from_millis(5);

/// The timeout for reconnecting a benchmark client. It is short, because connecting blocks the one
/// thread that runs all clients. A live node accepts a connection at once, so it needs no longer.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(50);

/// The event loop that runs all clients of a benchmark.
#[derive(Debug)]
pub(super) struct BenchEngine {
    epoll: Epoll,
    globals: GlobalFlags,
    sockets: Vec<PathBuf>,
    clients: Vec<BenchClient>,
    /// The clients that are pausing after a failure, as resume time and client index, earliest
    /// first.
    resting: VecDeque<(Instant, usize)>,
    buffer: Vec<u8>,
}

/// One client of the benchmark. It has at most one request outstanding.
#[derive(Debug)]
struct BenchClient {
    /// The index of the socket that the client is connected to, or tries next.
    socket: usize,
    connection: Option<ReplyCountingConnection>,
    request: Vec<u8>,
    sent_at: Instant,
}

impl BenchClient {
    fn new(socket: usize) -> Self {
        Self { socket, connection: None, request: Vec::new(), sent_at: Instant::now() }
    }

    fn is_waiting(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.unanswered() > 0)
    }
}

/// The end time and the request timeout of a benchmark run.
#[derive(Debug)]
pub(super) struct BenchLimits {
    /// No request starts after this time. If `None`, the run lasts until the whole workload is sent
    /// or a request fails.
    pub(super) end: Option<Instant>,
    /// How long a client waits for an answer before it moves to the next node.
    pub(super) timeout: Duration,
    /// How to count a request that got no answer. A put may have been applied, so this is `Unknown`
    /// for a benchmark of puts. It is `No` for the other operations.
    pub(super) applied: Applied,
}

/// The state of one benchmark run in progress.
#[derive(Debug)]
struct BenchRun<'a> {
    load: &'a mut BenchWorkload,
    limits: &'a BenchLimits,
    stats: BenchStats,
    /// The number of clients that have not finished.
    busy: usize,
}

impl BenchRun<'_> {
    fn is_over(&self, now: Instant) -> bool {
        match self.limits.end {
            Some(end) => end <= now,
            None => self.stats.failed() > 0,
        }
    }
}

impl BenchEngine {
    /// Connects `clients` clients, distributed round-robin over the sockets.
    pub(super) fn connect(
        sockets: Vec<PathBuf>,
        clients: usize,
        globals: &GlobalFlags,
    ) -> Result<Self, CliError> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(system_call_error)?;
        let clients = (0..clients).map(|at| BenchClient::new(at % sockets.len())).collect();
        let buffer = vec![0; READ_BYTES];
        let mut engine = Self {
            globals: globals.clone(),
            epoll,
            sockets,
            clients,
            resting: VecDeque::new(),
            buffer,
        };
        for at in 0..engine.clients.len() {
            engine.open(at, globals.timeout)?;
        }
        Ok(engine)
    }

    fn open(&mut self, at: usize, timeout: Duration) -> Result<(), CliError> {
        let client = &mut self.clients[at];
        let path = &self.sockets[client.socket];
        let deadline = Instant::now() + timeout;
        let stream = NodeConnection::open(&self.globals, path, deadline)?.into_stream();
        let connection = client.connection.insert(ReplyCountingConnection::new(stream));
        self.epoll
            .add(connection, EpollEvent::new(EpollFlags::EPOLLIN, at as u64))
            .map_err(system_call_error)
    }

    /// Sends the requests of `load` within `limits`. Periodically calls `show` with the current
    /// time and the number of successes.
    pub(super) fn run(
        &mut self,
        load: &mut BenchWorkload,
        limits: &BenchLimits,
        mut show: impl FnMut(Instant, u64),
    ) -> Result<BenchStats, CliError> {
        let started = Instant::now();
        let mut run =
            BenchRun { load, limits, stats: BenchStats::new(started), busy: self.clients.len() };
        for at in 0..self.clients.len() {
            run.load.template().clone_into(&mut self.clients[at].request);
            self.begin(at, Instant::now(), &mut run)?;
        }
        let mut tick = started + TICK;
        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        while run.busy > 0 {
            let count = self.wait(&mut events)?;
            for event in &events[..count] {
                let at = usize::try_from(event.data()).expect("it is an index");
                self.on_event(at, event.events(), &mut run)?;
            }
            let now = Instant::now();
            self.wake(now, &mut run)?;
            if now >= tick {
                tick = now + TICK;
                show(now, run.stats.successes);
                self.fail_timed_out_requests(now, &mut run);
            }
        }
        Ok(run.stats.finish(Instant::now()))
    }

    fn wait(&self, events: &mut [EpollEvent]) -> Result<usize, CliError> {
        let pause = if self.resting.is_empty() { TICK } else { FAILURE_PAUSE };
        let pause = u16::try_from(pause.as_millis()).expect("a tick is short");
        match self.epoll.wait(events, pause) {
            Err(Errno::EINTR) => Ok(0),
            outcome => outcome.map_err(system_call_error),
        }
    }

    /// Sends the next request of client `at`, or finishes that client if the run is over.
    fn begin(&mut self, at: usize, now: Instant, run: &mut BenchRun<'_>) -> Result<(), CliError> {
        let client = &mut self.clients[at];
        if run.is_over(now) || !run.load.next(&mut client.request) {
            run.busy -= 1;
            return Ok(());
        }
        client.sent_at = now;
        let Some(connection) = &mut client.connection else {
            self.on_lost(at, run);
            return Ok(());
        };
        match connection.send(&client.request, 1) {
            Ok(()) if connection.is_sent() => {}
            Ok(()) => self.listen(at, EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT)?,
            Err(_) => self.on_lost(at, run),
        }
        Ok(())
    }

    fn listen(&self, at: usize, events: EpollFlags) -> Result<(), CliError> {
        let connection = self.clients[at].connection.as_ref().expect("it was written to");
        self.epoll
            .modify(connection, &mut EpollEvent::new(events, at as u64))
            .map_err(system_call_error)
    }

    fn on_event(
        &mut self,
        at: usize,
        events: EpollFlags,
        run: &mut BenchRun<'_>,
    ) -> Result<(), CliError> {
        let client = &mut self.clients[at];
        // A node sends nothing unasked. So an epoll event on a connection with no request
        // outstanding means that the node has closed it. Drop such a connection.
        client.connection.take_if(|connection| connection.unanswered() == 0);
        let Some(connection) = &mut client.connection else { return Ok(()) };
        if !connection.is_sent() && events.contains(EpollFlags::EPOLLOUT) {
            match connection.send_rest(&client.request) {
                Ok(()) if connection.is_sent() => self.listen(at, EpollFlags::EPOLLIN)?,
                Ok(()) => {}
                Err(_) => self.on_lost(at, run),
            }
            return Ok(());
        }
        match connection.replies(&mut self.buffer) {
            Ok(CountedReplies { successes: 0, failures }) => {
                for failure in failures {
                    run.stats.fail(failure.into());
                    self.resting.push_back((Instant::now() + FAILURE_PAUSE, at));
                }
            }
            Ok(_) => {
                let now = Instant::now();
                run.stats.succeed(now.duration_since(client.sent_at), now);
                self.begin(at, now, run)?;
            }
            Err(_) => self.on_lost(at, run),
        }
        Ok(())
    }

    /// Handles the loss of client `at`'s connection before its request was answered.
    fn on_lost(&mut self, at: usize, run: &mut BenchRun<'_>) {
        let path = self.sockets[self.clients[at].socket].display();
        let message = format!("{path} closed the connection");
        self.switch_node(at, CliError::new(LocalErrorCode::Disconnected, message), run);
    }

    fn fail_timed_out_requests(&mut self, now: Instant, run: &mut BenchRun<'_>) {
        for at in 0..self.clients.len() {
            let client = &self.clients[at];
            if client.is_waiting() && client.sent_at + run.limits.timeout < now {
                let path = self.sockets[client.socket].display();
                let timeout = humantime::format_duration(run.limits.timeout);
                let message = format!("no answer from {path} within {timeout}");
                self.switch_node(at, Failure::new(ErrorCode::Timeout, message).into(), run);
            }
        }
    }

    /// Records a failed request of client `at`, and makes the client try the next node after a
    /// pause.
    fn switch_node(&mut self, at: usize, error: CliError, run: &mut BenchRun<'_>) {
        run.stats.fail(error.applied(run.limits.applied));
        let client = &mut self.clients[at];
        client.connection = None;
        client.socket = (client.socket + 1) % self.sockets.len();
        self.resting.push_back((Instant::now() + FAILURE_PAUSE, at));
    }

    /// Resumes the clients whose pause is over.
    fn wake(&mut self, now: Instant, run: &mut BenchRun<'_>) -> Result<(), CliError> {
        while let Some(&(until, at)) = self.resting.front()
            && until <= now
        {
            self.resting.pop_front();
            let is_connected = self.clients[at].connection.is_some();
            if is_connected || run.is_over(now) || self.open(at, RECONNECT_TIMEOUT).is_ok() {
                self.begin(at, now, run)?;
                continue;
            }
            let client = &mut self.clients[at];
            client.socket = (client.socket + 1) % self.sockets.len();
            self.resting.push_back((now + FAILURE_PAUSE, at));
        }
        Ok(())
    }
}

fn system_call_error(errno: Errno) -> CliError {
    CliError::new(LocalErrorCode::Configuration, format!("a system call failed: {}", errno.desc()))
}

#[cfg(test)]
mod tests;
