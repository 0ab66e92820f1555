//! The workloads of `distdbctl bench` for etcd: `etcd_load OP COUNT SECONDS HOST:PORT...` prints
//! the answers, or the events, per second. COUNT is the number of clients, or of watchers for
//! `watch`. With `--times`, it prints the failures and latencies instead, as
//! `distdbctl bench -o json` does.
//!
//! It speaks just enough gRPC for that, on one connection to each member. A full client would use
//! much of the CPU time that it shares with etcd, and make etcd look slower than it is.

#![expect(clippy::print_stdout, reason = "a program for scripts")]

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

const KEYS: usize = 10_000;
const VALUE: [u8; 256] = [b'v'; 256];
const LARGE_KEYS: usize = 100_000;
const LARGE_VALUE: [u8; 1_000] = [b'v'; 1_000];
const WATCHED: &[u8] = b"watched";

// Frames and flags of HTTP/2 (RFC 9113 §6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_OR_ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const WINDOW: u32 = 1 << 30;

fn main() -> io::Result<()> {
    let mut words: Vec<String> = std::env::args().skip(1).collect();
    let shows_times = words.extract_if(.., |word| word == "--times").count() > 0;
    let usage = || io::Error::other("usage: etcd_load [--times] OP COUNT SECONDS HOST:PORT...");
    let [op, count, seconds, members @ ..] = words.as_slice() else { return Err(usage()) };
    let (count, seconds): (usize, u32) =
        count.parse().ok().zip(seconds.parse().ok()).ok_or_else(usage)?;
    let (first, time) = (members.first().ok_or_else(usage)?, Duration::from_secs(seconds.into()));
    if op == "fill" {
        return Grpc::open(first)?.ask("put", count, time, 0..KEYS)?.rate().map(drop);
    }
    if op == "large" {
        return Grpc::open(first)?.ask(op, count, time, 0..LARGE_KEYS)?.rate().map(drop);
    }
    let tally = thread::scope(|scope| {
        if op == "watch" {
            scope.spawn(|| Grpc::open(first)?.ask(op, 64, time + time / 8, 0..));
        }
        let start = |(at, member): (usize, &String)| {
            let (grpc, share) = (Grpc::open(member), (count - at).div_ceil(members.len()));
            scope.spawn(move || match op.as_str() {
                "watch" => grpc?.watch(share, time),
                _ => grpc?.ask(op, share, time, (at * 1_000..).step_by(7_919)),
            })
        };
        let threads: Vec<_> = members.iter().enumerate().take(count).map(start).collect();
        let mut tallies = threads.into_iter().map(|it| it.join().expect("no panic"));
        tallies.try_fold(Tally::default(), |all, one| one.map(|one| all.with(one)))
    })?;
    match shows_times {
        true => println!("{}", tally.times()),
        false => println!("{:.0}", tally.rate()?),
    }
    Ok(())
}

#[derive(Default)]
struct Tally {
    per_second: f64,
    /// Of the requests that succeeded.
    latencies: Vec<Duration>,
    failures: usize,
}

impl Tally {
    fn with(mut self, other: Self) -> Self {
        self.per_second += other.per_second;
        self.latencies.extend(other.latencies);
        self.failures += other.failures;
        self
    }

    fn rate(&self) -> io::Result<f64> {
        let refused = || io::Error::other("etcd refused a request");
        (self.failures == 0).then_some(self.per_second).ok_or_else(refused)
    }

    fn times(mut self) -> String {
        self.latencies.sort_unstable();
        let [p50, max] = [self.latencies.get(self.latencies.len() / 2), self.latencies.last()]
            .map(|latency| latency.map_or(0, Duration::as_micros));
        let (failures, requests) = (self.failures, self.failures + self.latencies.len());
        format!(r#"{{"requests":{requests},"failures":{failures},"p50_us":{p50},"max_us":{max}}}"#)
    }
}

/// The method and the message of a request, as in etcd's `rpc.proto`.
fn request(op: &str, number: usize) -> (&'static str, Vec<u8>) {
    let key = |offset| format!("bench/{:06}", number % KEYS + offset).into_bytes();
    let put = |key: &[u8]| [field(1, key), field(2, &VALUE)].concat();
    match op {
        "put" => ("KV/Put", put(&key(0))),
        "large" => {
            let key = format!("bench/{number:06}");
            ("KV/Put", [field(1, key.as_bytes()), field(2, &LARGE_VALUE)].concat())
        }
        "watch" => ("KV/Put", put(WATCHED)),
        "get" => ("KV/Range", field(1, &key(0))),
        "stale" => ("KV/Range", [field(1, &key(0)), vec![7 << 3, 1]].concat()),
        "range" => ("KV/Range", [field(1, &key(0)), field(2, &key(1_000))].concat()),
        "cas" => {
            let of_value = vec![2 << 3, 3];
            let compare = [of_value, field(3, &key(0)), field(7, &VALUE)].concat();
            ("KV/Txn", [field(1, &compare), field(2, &field(2, &put(&key(0))))].concat())
        }
        _ => panic!("OP is fill, large, put, get, stale, range, cas or watch"),
    }
}

/// A field of protobuf with a length below 16 KiB.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let [low, high] = [bytes.len(), bytes.len() >> 7].map(|it| it.to_le_bytes()[0]);
    [&[number << 3 | 2, low | 0x80, high], bytes].concat()
}

struct Grpc {
    stream: BufReader<TcpStream>,
    unsent: Vec<u8>,
    next_id: u32,
    received: u32,
}

impl Grpc {
    fn open(member: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(member)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let unsent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let stream = BufReader::with_capacity(256 * 1024, stream);
        let mut grpc = Self { stream, unsent, next_id: 1, received: 0 };
        grpc.frame(SETTINGS, 0, 0, &[[0, 4].as_slice(), &WINDOW.to_be_bytes()].concat());
        grpc.frame(WINDOW_UPDATE, 0, 0, &WINDOW.to_be_bytes());
        Ok(grpc)
    }

    /// Keeps a request of each client outstanding.
    fn ask(
        mut self,
        op: &str,
        clients: usize,
        time: Duration,
        mut keys: impl Iterator<Item = usize>,
    ) -> io::Result<Tally> {
        // For each call: when it began, and whether data has come.
        let (begun, mut calls, mut tally) = (Instant::now(), BTreeMap::new(), Tally::default());
        loop {
            while calls.len() < clients
                && begun.elapsed() < time
                && let Some(key) = keys.next()
            {
                let (method, message) = request(op, key);
                calls.insert(self.call(method, &message, 1, END_OR_ACK), (Instant::now(), false));
            }
            if calls.is_empty() {
                tally.per_second = tally.latencies.len() as f64 / begun.elapsed().as_secs_f64();
                return Ok(tally);
            }
            match self.receive()? {
                (id, Some(_)) => drop(calls.entry(id).and_modify(|call| call.1 = true)),
                (id, None) => match calls.remove(&id) {
                    Some((asked, true)) => tally.latencies.push(asked.elapsed()),
                    Some((_, false)) | None => tally.failures += 1,
                },
            }
        }
    }

    fn watch(mut self, watchers: usize, time: Duration) -> io::Result<Tally> {
        self.call("Watch/Watch", &field(1, &field(1, WATCHED)), watchers, 0);
        let (begun, mut bytes) = (Instant::now(), 0);
        while begun.elapsed() < time {
            let data = self.receive()?.1.ok_or_else(|| io::Error::other("etcd ended a watch"))?;
            // Now and then a number has such a byte, too: that errs by under 1 %, in etcd's favour.
            bytes += data.iter().filter(|byte| **byte == VALUE[0]).count();
        }
        let per_second = (bytes / VALUE.len()) as f64 / begun.elapsed().as_secs_f64();
        Ok(Tally { per_second, ..Tally::default() })
    }

    /// Begins a call, with so many copies of a message.
    fn call(&mut self, method: &str, message: &[u8], copies: usize, flags: u8) -> u32 {
        let (id, path) = (self.next_id, format!("/etcdserverpb.{method}"));
        self.next_id += 2;
        // POST, http, and then path and content-type by their indexes (RFC 7541, appendix A).
        let head = [0x83, 0x86, 0x04, length(path.as_bytes())[3]];
        let headers = [&head, path.as_bytes(), b"\x0f\x10\x10application/grpc"].concat();
        self.frame(HEADERS, END_HEADERS, id, &headers);
        for _ in 0..copies {
            self.frame(DATA, flags, id, &[[0].as_slice(), &length(message), message].concat());
        }
        id
    }

    fn frame(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        self.unsent
            .extend([&length(payload)[1..], &[kind, flags], &id.to_be_bytes(), payload].concat());
    }

    /// The next data of any call; `None` at the end of that call.
    fn receive(&mut self) -> io::Result<(u32, Option<Vec<u8>>)> {
        loop {
            if self.stream.buffer().is_empty() {
                self.stream.get_mut().write_all(&std::mem::take(&mut self.unsent))?;
            }
            let mut head = [0; 9];
            self.stream.read_exact(&mut head)?;
            let [high, middle, low, kind, flags, id @ ..] = head;
            let (id, bytes) = (u32::from_be_bytes(id), u32::from_be_bytes([0, high, middle, low]));
            let mut payload = vec![0; bytes as usize];
            self.stream.read_exact(&mut payload)?;
            match (kind, flags & END_OR_ACK) {
                (DATA, _) => {
                    self.received += bytes;
                    if self.received > WINDOW / 2 {
                        let more = std::mem::take(&mut self.received);
                        self.frame(WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
                    }
                    return Ok((id, Some(payload)));
                }
                (HEADERS, END_OR_ACK) => return Ok((id, None)),
                (SETTINGS, 0) => self.frame(SETTINGS, END_OR_ACK, 0, &[]),
                (PING, 0) => self.frame(PING, END_OR_ACK, 0, &payload),
                _ => {}
            }
        }
    }
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).expect("requests are short").to_be_bytes()
}
