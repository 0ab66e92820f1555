//! `bench --op watch`: writes one key as fast as possible while many watchers follow it, several
//! per connection, and measures the events per second that reach them. A single thread does all the
//! work, and only looks for line ends; otherwise the benchmark would measure its own parser.

use std::fmt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use common::key::Key;
use common::ops::Id;
use common::ops::admin::Watch;
use common::ops::keys::Selection;
use common::ops::request::{Call, Request};
use common::value::Value;
use distdb_client::raw::{Channel, ReplyCountingConnection};
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use serde::Serialize;
use serde::de::IgnoredAny;

use crate::term::client::connection::NodeConnection;
use crate::term::client::decode;
use crate::term::error::{CliError, LocalErrorCode};
use crate::term::flags::GlobalFlags;
use crate::tools::bench::flags::BenchArgs;

/// The size of a read; usually enough for many changes.
const READ_BYTES: usize = 256 * 1024;

/// How long the last changes may be on their way.
const TAIL: Duration = Duration::from_secs(2);

/// How far the writer may be ahead of the watchers. Nodes end watches that are too far behind.
const LAG_PUTS: u64 = 128;

/// How often to check whether the time is up.
const TICK_MS: u16 = 50;

/// What was found.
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
    /// Changes that reached a watcher.
    events: u64,
    events_per_second: f64,
    /// Each put, to each watcher.
    expected: u64,
    /// Watches that the nodes ended, because they were too slow.
    ended: u64,
}

/// The writer and all watchers.
struct FanoutBench<'a> {
    bench: &'a BenchArgs,
    epoll: Epoll,
    /// The writer's first, then the watchers'.
    connections: Vec<ReplyCountingConnection>,
    buffer: Vec<u8>,
    /// The last puts that the writer has begun to send.
    lines: Vec<u8>,
    line: Vec<u8>,
    /// Whether `epoll` reports that the writer can send more.
    awaits_writable: bool,
    puts: u64,
    events: u64,
    ended: u64,
    last_event: Instant,
}

/// The key that is put.
pub(super) fn watched(bench: &BenchArgs) -> Key {
    let key = Key::try_from(format!("{}watched", bench.key_prefix).as_str());
    key.expect("the command line bounds the prefix")
}

/// Runs it to its end.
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
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(broken)?;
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
        self.epoll.add(&stream, event).map_err(broken)?;
        self.connections.push(ReplyCountingConnection::new(stream));
        Ok(())
    }

    /// Puts until `end`, and reads until all has come or nothing more does.
    fn write_until(&mut self, end: Instant) -> Result<(), CliError> {
        let mut events = [EpollEvent::empty(); 64];
        loop {
            let now = Instant::now();
            if now < end {
                self.write()?;
            } else if self.is_complete() || now >= self.last_event.max(end) + TAIL {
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

    /// Waits up to a tick. A put that is partly sent has no answer that could end the wait.
    fn wait(&mut self, events: &mut [EpollEvent], is_writing: bool) -> Result<usize, CliError> {
        let is_blocked = is_writing && !self.connections[0].is_sent();
        if std::mem::replace(&mut self.awaits_writable, is_blocked) != is_blocked {
            let writable = if is_blocked { EpollFlags::EPOLLOUT } else { EpollFlags::empty() };
            let mut event = EpollEvent::new(EpollFlags::EPOLLIN | writable, 0);
            self.epoll.modify(&self.connections[0], &mut event).map_err(broken)?;
        }
        match self.epoll.wait(events, TICK_MS) {
            Err(Errno::EINTR) => Ok(0),
            outcome => outcome.map_err(broken),
        }
    }

    fn is_complete(&self) -> bool {
        let expected = self.puts * u64::from(self.bench.watchers);
        self.connections[0].unanswered() == 0 && self.events >= expected
    }

    /// Keeps as many puts outstanding as there are to be clients, unless the watchers fall behind.
    fn write(&mut self) -> Result<(), CliError> {
        let clients = u64::from(self.bench.clients);
        let lag = self.puts.saturating_sub(self.events / u64::from(self.bench.watchers));
        let writer = &mut self.connections[0];
        writer.send_rest(&self.lines).map_err(|_| gone())?;
        let count = clients - writer.unanswered();
        if count == 0 || !writer.is_sent() || lag > clients.max(LAG_PUTS) && self.ended == 0 {
            return Ok(());
        }
        self.lines.clear();
        for _ in 0..count {
            self.lines.extend_from_slice(&self.line);
        }
        writer.send(&self.lines, count).map_err(|_| gone())
    }

    /// Any failure is an error.
    fn read_answers(&mut self) -> Result<(), CliError> {
        let replies = self.connections[0].replies(&mut self.buffer).map_err(|_| gone())?;
        self.puts += replies.successes;
        replies.failures.into_iter().next().map_or(Ok(()), |failure| Err(failure.into()))
    }

    fn read_events(&mut self, at: usize) -> Result<(), CliError> {
        let lines = self.connections[at].watch_lines(&mut self.buffer).map_err(|_| gone())?;
        self.events += lines.changes;
        self.ended += lines.ends;
        self.last_event = Instant::now();
        Ok(())
    }
}

/// How many of all watchers a connection has.
fn share(watchers: u32, connections: u16, at: u16) -> u32 {
    let watchers = u64::from(watchers);
    let connections = u64::from(connections);
    let below = |at: u64| watchers * at / connections;
    let at = u64::from(at);
    u32::try_from(below(at + 1) - below(at)).expect("it is no more than all")
}

/// Begins watches on a connection.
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
        connection.send(&call.to_line(), deadline).map_err(|_| gone())?;
        let line = connection.receive(Some(deadline)).map_err(|_| gone())?;
        decode::result::<IgnoredAny>(&line)?;
    }
    Ok(connection.into_stream())
}

fn gone() -> CliError {
    CliError::new(
        LocalErrorCode::Disconnected,
        "a node closed the connection or stopped responding",
    )
}

fn broken(errno: Errno) -> CliError {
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
        writeln!(f, "ended       {ended} watches that were too slow")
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
        let woken = [true, false].map(|it| fanout.wait(&mut [EpollEvent::empty()], it).unwrap());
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
