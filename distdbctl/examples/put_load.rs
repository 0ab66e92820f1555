//! The load generator with which `make bench-shell` compares the puts of distdb and Valkey. Both
//! stores get the same generator and a Unix socket, because on a shared machine the transport and
//! the generator's CPU time change the result.
//!
//! `put_load distdb|valkey SOCKET CLIENTS SECONDS` prints the puts per second, and its own CPU time
//! per put in microseconds. Each client has its own connection, and one put in flight. A put to
//! distdb has a request id, as those of real clients do.

#![expect(clippy::print_stdout, reason = "a program for scripts")]

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::time::{ClockId, clock_gettime};

const KEYS: usize = 1_000;
const VALUE_BYTES: usize = 256;

/// A store that answers nothing for this many milliseconds has failed.
const SILENCE_MS_MAX: u16 = 30_000;

#[derive(Clone, Copy)]
enum Store {
    Distdb,
    Valkey,
}

impl Store {
    /// A put that is answered once the store and one of its replicas have it.
    fn request(self, key: &str, value: &str) -> String {
        match self {
            // Each client ends this with its request id.
            Self::Distdb => format!("{{\"op\":\"put\",\"key\":\"{key}\",\"value\":\"{value}\""),
            Self::Valkey => {
                valkey_command(&["SET", key, value]) + &valkey_command(&["WAIT", "1", "0"])
            }
        }
    }

    /// Whether `reply` is the complete answer to a put. Fails if the put has failed.
    fn is_complete(self, reply: &[u8]) -> io::Result<bool> {
        let (lines, success): (_, &[u8]) = match self {
            Self::Distdb => (1, b"{\"ok\":true"),
            Self::Valkey => (2, b"+OK\r\n:"),
        };
        if memchr::memchr_iter(b'\n', reply).count() < lines {
            return Ok(false);
        }
        if !reply.starts_with(success) {
            return Err(io::Error::other(String::from_utf8_lossy(reply).into_owned()));
        }
        Ok(true)
    }
}

struct Client {
    socket: UnixStream,
    /// The part of the current answer that has arrived.
    reply: Vec<u8>,
    /// The start of this client's request ids.
    id: String,
    puts: u64,
}

impl Client {
    fn new(socket: &str, number: usize) -> io::Result<Self> {
        let process = std::process::id();
        let id = format!(",\"request\":{{\"client\":\"{number:016x}{process:016x}\",\"seq\":");
        Ok(Self { socket: UnixStream::connect(socket)?, reply: Vec::new(), id, puts: 0 })
    }

    /// Sends `request`, which is put together in `line`.
    fn send(&mut self, store: Store, request: &[u8], line: &mut Vec<u8>) -> io::Result<()> {
        line.clear();
        line.extend_from_slice(request);
        if let Store::Distdb = store {
            self.puts += 1;
            writeln!(line, "{}{}}}}}", self.id, self.puts)?;
        }
        self.socket.write_all(line)
    }
}

fn main() -> io::Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let usage = || io::Error::other("usage: put_load distdb|valkey SOCKET CLIENTS SECONDS");
    let [store, socket, clients, seconds] = arguments.as_slice() else { return Err(usage()) };
    let store = match store.as_str() {
        "distdb" => Store::Distdb,
        "valkey" => Store::Valkey,
        _ => return Err(usage()),
    };
    let count: usize = clients.parse().map_err(|_| usage())?;
    let duration = Duration::from_secs_f64(seconds.parse().map_err(|_| usage())?);
    let connect = |number| Client::new(socket, number);
    let mut clients = (0..count).map(connect).collect::<io::Result<Vec<_>>>()?;

    let cpu_before = cpu_time()?;
    let began = Instant::now();
    let puts = f64::from(put_until(store, &mut clients, began + duration)?);
    let per_second = puts / began.elapsed().as_secs_f64();
    let cpu_us_per_put = (cpu_time()? - cpu_before).as_secs_f64() * 1e6 / puts;
    println!("{per_second:.0} {cpu_us_per_put:.1}");
    Ok(())
}

/// Returns the number of puts that were answered by `end`.
fn put_until(store: Store, clients: &mut [Client], end: Instant) -> io::Result<u32> {
    let value = "v".repeat(VALUE_BYTES);
    let requests = (0..KEYS).map(|number| store.request(&format!("bench/{number}"), &value));
    let requests: Vec<_> = requests.collect();
    let mut requests = requests.iter().map(String::as_bytes).cycle();
    let mut next_request = || requests.next().expect("a cycle never ends");
    let mut line = Vec::new();
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    for (index, client) in (0..).zip(clients.iter_mut()) {
        epoll.add(&client.socket, EpollEvent::new(EpollFlags::EPOLLIN, index))?;
        client.send(store, next_request(), &mut line)?;
    }
    let mut events = vec![EpollEvent::empty(); clients.len()];
    let mut buffer = [0; 4096];
    let mut puts = 0;
    while Instant::now() < end {
        let ready = epoll.wait(&mut events, SILENCE_MS_MAX)?;
        if ready == 0 {
            return Err(io::ErrorKind::TimedOut.into());
        }
        for event in &events[..ready] {
            let client = &mut clients[usize::try_from(event.data()).expect("it is an index")];
            let length = client.socket.read(&mut buffer)?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            client.reply.extend_from_slice(&buffer[..length]);
            if store.is_complete(&client.reply)? {
                puts += 1;
                client.reply.clear();
                client.send(store, next_request(), &mut line)?;
            }
        }
    }
    Ok(puts)
}

/// A command in Valkey's protocol, RESP.
fn valkey_command(words: &[&str]) -> String {
    let strings = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", words.len(), strings.collect::<String>())
}

fn cpu_time() -> io::Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID)?.into())
}
