//! `bench --op watch`: measures how many events per second reach many watchers of one key, which is
//! written as fast as possible. Several watchers share each connection.
//!
//! A single thread does all the work, and only looks for line ends instead of parsing the events.
//! Otherwise the benchmark would measure its own parser.

use std::fmt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use distdb_client::raw::{Channel, ReplyCountingConnection};
use distdb_protocol::key::Key;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::admin::Watch;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::value::Value;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use serde::Serialize;
use serde::de::IgnoredAny;

use crate::cmd::bench::flags::BenchArgs;
use crate::connect::client::connection::NodeConnection;
use crate::connect::client::decode;
use crate::error::{CliError, LocalErrorCode};
use crate::flags::GlobalFlags;

/// The size of the read buffer, which usually holds many events.
const READ_BYTES: usize = 256 * 1024;

/// After the watch benchmark has stopped writing, it gives up on the outstanding events if none
/// arrives for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How many puts the writer may be ahead of the average watcher. The limit is needed because nodes
/// end watches that fall too far behind.
const LAG_PUTS: u64 = 128;

/// The longest wait for epoll, after which the loop checks whether the run's time is up.
const TICK_MS: u16 = 50;

/// The results of a watch benchmark, as they are printed in JSON.
#[derive(Debug, Serialize)]
pub(super) struct FanoutReport {
    op: &'static str,
    watchers: u32,
    connections: u16,
    nodes: usize,
    value_bytes: usize,
    seconds: f64,
    puts: u64,
    puts_per_second: f64,
    /// The number of events that were delivered, summed over all watchers.
    events: u64,
    events_per_second: f64,
    /// The number of events that should have been delivered: puts times watchers.
    expected: u64,
    /// The number of watches that the nodes ended, for any reason.
    ended: u64,
}

/// The state of a watch benchmark: one writer and all watchers.
struct FanoutBench<'a> {
    bench: &'a BenchArgs,
    epoll: Epoll,
    /// The writer's connection at index 0, followed by the watchers' connections.
    connections: Vec<ReplyCountingConnection>,
    buffer: Vec<u8>,
    /// The request lines of the latest batch of puts, which may be only partly sent.
    lines: Vec<u8>,
    line: Vec<u8>,
    /// Whether the writer's connection is registered for `EPOLLOUT`.
    awaits_writable: bool,
    puts: u64,
    events: u64,
    ended: u64,
    last_event: Instant,
}

/// The key that the benchmark writes and watches.
pub(super) fn watched(bench: &BenchArgs) -> Key {
    let key = Key::try_from(format!("{}watched", bench.key_prefix).as_str());
    key.expect("the command line bounds the prefix")
}

/// Runs the watch benchmark for its whole duration, and returns the results.
pub(super) fn run(
    bench: &BenchArgs,
    sockets: &[PathBuf],
    globals: &GlobalFlags,
) -> Result<FanoutReport, CliError> {
    let mut fanout = FanoutBench::connect(bench, sockets, globals)?;
    let started = Instant::now();
    fanout.write_until(started + bench.duration)?;
    let elapsed = fanout.last_event.duration_since(started).max(Duration::from_millis(1));
    let FanoutBench { puts, events, ended, .. } = fanout;
    Ok(FanoutReport {
        op: "watch",
        watchers: bench.watchers,
        connections: bench.connections,
        nodes: sockets.len(),
        value_bytes: bench.value_size,
        seconds: elapsed.as_secs_f64(),
        puts,
        puts_per_second: super::report::per_second(puts, elapsed),
        events,
        events_per_second: super::report::per_second(events, elapsed),
        expected: puts * u64::from(bench.watchers),
        ended,
    })
}

impl<'a> FanoutBench<'a> {
    fn connect(
        bench: &'a BenchArgs,
        sockets: &[PathBuf],
        globals: &GlobalFlags,
    ) -> Result<Self, CliError> {
        let key = watched(bench);
        let bytes: Vec<u8> = (b'a'..=b'z').cycle().take(bench.value_size).collect();
        let value = Value::try_from(bytes).expect("the command line bounds the size");
        let put = Call { id: Some(Id::Unsigned(0)), ..Call::new(Request::put(key.clone(), value)) };
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(epoll_error)?;
        let mut fanout = Self {
            bench,
            epoll,
            connections: Vec::new(),
            buffer: vec![0; READ_BYTES],
            lines: Vec::new(),
            line: put.to_line(),
            awaits_writable: false,
            puts: 0,
            events: 0,
            ended: 0,
            last_event: Instant::now(),
        };
        let deadline = Instant::now() + globals.timeout;
        let writer = NodeConnection::open(globals, &sockets[0], deadline)?;
        fanout.add(writer.into_stream())?;
        for at in 0..bench.connections {
            let count = share(bench.watchers, bench.connections, at);
            let socket = &sockets[usize::from(at) % sockets.len()];
            let stream =
                watch(NodeConnection::open(globals, socket, deadline)?, &key, count, deadline)?;
            fanout.add(stream)?;
        }
        Ok(fanout)
    }

    fn add(&mut self, stream: UnixStream) -> Result<(), CliError> {
        let event = EpollEvent::new(EpollFlags::EPOLLIN, self.connections.len() as u64);
        self.epoll.add(&stream, event).map_err(epoll_error)?;
        self.connections.push(ReplyCountingConnection::new(stream));
        Ok(())
    }

    /// Sends puts until `end`. Then keeps reading until all events have arrived, or none has for
    /// `DRAIN_TIMEOUT`.
    fn write_until(&mut self, end: Instant) -> Result<(), CliError> {
        let mut events = [EpollEvent::empty(); 64];
        loop {
            let now = Instant::now();
            if now < end {
                self.write()?;
            } else if self.is_complete() || now >= self.last_event.max(end) + DRAIN_TIMEOUT {
                return Ok(());
            }
            let count = self.wait(&mut events, now < end)?;
            for event in &events[..count] {
                match usize::try_from(event.data()).expect("it is an index") {
                    0 => self.read_answers()?,
                    watcher => self.read_events(watcher)?,
                }
            }
        }
    }

    /// Waits up to `TICK_MS` for epoll events. If a put is only partly sent, it also wakes up when
    /// the writer's socket becomes writable, because the node can't answer until it has the rest.
    fn wait(&mut self, events: &mut [EpollEvent], is_writing: bool) -> Result<usize, CliError> {
        let is_blocked = is_writing && !self.connections[0].is_sent();
        if std::mem::replace(&mut self.awaits_writable, is_blocked) != is_blocked {
            let writable = if is_blocked { EpollFlags::EPOLLOUT } else { EpollFlags::empty() };
            let mut event = EpollEvent::new(EpollFlags::EPOLLIN | writable, 0);
            self.epoll.modify(&self.connections[0], &mut event).map_err(epoll_error)?;
        }
        match self.epoll.wait(events, TICK_MS) {
            Err(Errno::EINTR) => Ok(0),
            outcome => outcome.map_err(epoll_error),
        }
    }

    fn is_complete(&self) -> bool {
        let expected = self.puts * u64::from(self.bench.watchers);
        self.connections[0].unanswered() == 0 && self.events >= expected
    }

    /// Sends puts until the number in flight equals `--clients`. Sends none while the watchers lag
    /// too far behind the writes.
    fn write(&mut self) -> Result<(), CliError> {
        let clients = u64::from(self.bench.clients);
        let lag = self.puts.saturating_sub(self.events / u64::from(self.bench.watchers));
        let writer = &mut self.connections[0];
        writer.send_rest(&self.lines).map_err(|_| disconnected_error())?;
        let count = clients - writer.unanswered();
        if count == 0 || !writer.is_sent() || lag > clients.max(LAG_PUTS) && self.ended == 0 {
            return Ok(());
        }
        self.lines.clear();
        for _ in 0..count {
            self.lines.extend_from_slice(&self.line);
        }
        writer.send(&self.lines, count).map_err(|_| disconnected_error())
    }

    /// Reads and counts the answers to the writer's puts. A failed put ends the benchmark with its
    /// error.
    fn read_answers(&mut self) -> Result<(), CliError> {
        let replies =
            self.connections[0].replies(&mut self.buffer).map_err(|_| disconnected_error())?;
        self.puts += replies.successes;
        replies.failures.into_iter().next().map_or(Ok(()), |failure| Err(failure.into()))
    }

    fn read_events(&mut self, at: usize) -> Result<(), CliError> {
        let lines =
            self.connections[at].watch_lines(&mut self.buffer).map_err(|_| disconnected_error())?;
        self.events += lines.changes;
        self.ended += lines.ends;
        self.last_event = Instant::now();
        Ok(())
    }
}

/// Spreads `watchers` evenly over `connections`, and returns how many the connection `at` gets.
fn share(watchers: u32, connections: u16, at: u16) -> u32 {
    let watchers = u64::from(watchers);
    let connections = u64::from(connections);
    let below = |at: u64| watchers * at / connections;
    let at = u64::from(at);
    u32::try_from(below(at + 1) - below(at)).expect("it is no more than all")
}

/// Starts `count` watches of `key` on a connection, and returns its stream.
fn watch(
    mut connection: NodeConnection,
    key: &Key,
    count: u32,
    deadline: Instant,
) -> Result<UnixStream, CliError> {
    for id in 0..count {
        let selection = Selection::Key(key.clone());
        let request = Request::Watch(Watch::new(selection));
        let call = Call { id: Some(Id::Unsigned(id.into())), ..Call::new(request) };
        connection.send(&call.to_line(), deadline).map_err(|_| disconnected_error())?;
        let line = connection.receive(Some(deadline)).map_err(|_| disconnected_error())?;
        decode::result::<IgnoredAny>(&line)?;
    }
    Ok(connection.into_stream())
}

fn disconnected_error() -> CliError {
    CliError::new(
        LocalErrorCode::Disconnected,
        "a node closed the connection or stopped responding",
    )
}

fn epoll_error(errno: Errno) -> CliError {
    CliError::new(LocalErrorCode::Configuration, format!("epoll: {}", errno.desc()))
}

impl fmt::Display for FanoutReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { watchers, connections, nodes, value_bytes, seconds, .. } = self;
        writeln!(
            f,
            "watch: {watchers} watchers over {connections} connections, {nodes} nodes, values of \
             {value_bytes} bytes"
        )?;
        let Self { puts, puts_per_second, events, events_per_second, expected, ended, .. } = self;
        writeln!(f, "puts        {puts_per_second:.0}/s  ({puts} in {seconds:.2} s)")?;
        writeln!(f, "changes     {events_per_second:.0}/s  ({events} of {expected} delivered)")?;
        writeln!(f, "ended       {ended} watches")
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::net::UnixListener;

    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn a_put_that_fills_the_socket_goes_on_as_soon_as_the_node_has_read() {
        let flags = ["bench", "--value-size=1M", "--clients=8"];
        let matches = BenchArgs::augment_args(Command::new("bench")).get_matches_from(flags);
        let bench = BenchArgs { connections: 0, ..BenchArgs::from_arg_matches(&matches).unwrap() };
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let mut fanout = FanoutBench::connect(&bench, &[path], &GlobalFlags::default()).unwrap();
        let (mut node, _) = listener.accept().unwrap();
        node.set_nonblocking(true).unwrap();
        fanout.write().unwrap();
        node.read_to_end(&mut Vec::new()).expect_err("it would block");
        let woken = [true, false]
            .map(|is_writing| fanout.wait(&mut [EpollEvent::empty()], is_writing).unwrap());
        assert_eq!(woken, [1, 0]);
    }

    #[test]
    fn all_watchers_have_a_connection() {
        for (watchers, connections) in [(100, 10), (7, 3), (2, 5), (1, 1)] {
            let shares = (0..connections).map(|at| share(watchers, connections, at));
            let shares: Vec<_> = shares.collect();
            assert_eq!(shares.iter().sum::<u32>(), watchers, "{shares:?}");
            let least = shares.iter().min().unwrap();
            let most = shares.iter().max().unwrap();
            assert!(most - least <= 1, "{shares:?}");
        }
    }
}
