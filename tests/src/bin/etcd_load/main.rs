//! The workloads of `distdbctl bench` for etcd: `etcd_load OP COUNT SECONDS HOST:PORT...` prints
//! the answers, or the events, per second. COUNT is the number of clients, or of watchers for
//! `watch`. With `--times`, it prints the failures and latencies instead, as
//! `distdbctl bench -o json` does. With `--scene`, it runs one of the [`workloads`].
//!
//! It speaks just enough gRPC for that, on one connection to each member. A full client would use
//! much of the CPU time that it shares with etcd, and make etcd look slower than it is.

#![expect(clippy::print_stdout, reason = "a program for scripts")]

mod grpc;
mod protobuf;
mod servers;
mod workloads;

use std::collections::BTreeMap;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use crate::grpc::Grpc;
use crate::protobuf::{field, fields};

const KEYS: usize = 10_000;
const VALUE: [u8; 256] = [b'v'; 256];
const LARGE_KEYS: usize = 100_000;
const LARGE_VALUE: [u8; 1_000] = [b'v'; 1_000];
const WATCHED: &[u8] = b"watched";

fn main() -> io::Result<()> {
    let mut words: Vec<String> = std::env::args().skip(1).collect();
    if words.first().is_some_and(|word| word == "--scene") {
        for figure in workloads::run(&words[1..])? {
            let decimals = if figure >= 100.0 || figure.fract() == 0.0 { 0 } else { 2 };
            // A store that lacks a call has no figure for it.
            println!("{}", format!("{figure:.decimals$}").replace("NaN", "-"));
        }
        return Ok(());
    }
    let shows_times = words.extract_if(.., |word| word == "--times").count() > 0;
    let usage = || io::Error::other("usage: etcd_load [--times] OP COUNT SECONDS HOST:PORT...");
    let [op, count, seconds, members @ ..] = words.as_slice() else { return Err(usage()) };
    let (count, seconds): (usize, u32) =
        count.parse().ok().zip(seconds.parse().ok()).ok_or_else(usage)?;
    let first = members.first().ok_or_else(usage)?;
    let time = Duration::from_secs(seconds.into());
    if op == "fill" {
        return ask(Grpc::open(first)?, "put", count, time, 0..KEYS)?.rate().map(drop);
    }
    if op == "large" {
        return ask(Grpc::open(first)?, op, count, time, 0..LARGE_KEYS)?.rate().map(drop);
    }
    let tally = thread::scope(|scope| {
        if op == "watch" {
            scope.spawn(|| ask(Grpc::open(first)?, op, 64, time + time / 8, 0..));
        }
        let start = |(at, member): (usize, &String)| {
            let grpc = Grpc::open(member);
            let share = (count - at).div_ceil(members.len());
            scope.spawn(move || match op.as_str() {
                "watch" => watch(grpc?, share, time),
                _ => ask(grpc?, op, share, time, (at * 1_000..).step_by(7_919)),
            })
        };
        let threads: Vec<_> = members.iter().enumerate().take(count).map(start).collect();
        let mut tallies = threads.into_iter().map(|it| it.join().expect("no panic"));
        tallies.try_fold(LoadResult::default(), |all, one| one.map(|one| all.with(one)))
    })?;
    if shows_times {
        println!("{}", tally.times());
    } else {
        println!("{:.0}", tally.rate()?);
    }
    Ok(())
}

#[derive(Default)]
struct LoadResult {
    per_second: f64,
    /// Of the requests that succeeded.
    latencies: Vec<Duration>,
    failures: usize,
}

impl LoadResult {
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
        let failures = self.failures;
        let requests = self.failures + self.latencies.len();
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

/// Keeps a request of each client outstanding.
fn ask(
    mut grpc: Grpc,
    op: &str,
    clients: usize,
    time: Duration,
    mut keys: impl Iterator<Item = usize>,
) -> io::Result<LoadResult> {
    // For each call: when it began, and whether data has come.
    let begun = Instant::now();
    let mut calls = BTreeMap::new();
    let mut tally = LoadResult::default();
    loop {
        while calls.len() < clients
            && begun.elapsed() < time
            && let Some(key) = keys.next()
        {
            let (method, message) = request(op, key);
            calls.insert(grpc.call(method, &message)?, (Instant::now(), false));
        }
        if calls.is_empty() {
            tally.per_second = tally.latencies.len() as f64 / begun.elapsed().as_secs_f64();
            return Ok(tally);
        }
        match grpc.receive()? {
            (id, Some(_)) => drop(calls.entry(id).and_modify(|call| call.1 = true)),
            (id, None) => match calls.remove(&id) {
                Some((asked, true)) => tally.latencies.push(asked.elapsed()),
                Some((_, false)) | None => tally.failures += 1,
            },
        }
    }
}

fn watch(mut grpc: Grpc, watchers: usize, time: Duration) -> io::Result<LoadResult> {
    let stream = grpc.begin("Watch/Watch");
    for _ in 0..watchers {
        grpc.send(stream, &field(1, &field(1, WATCHED)), false)?;
    }
    let begun = Instant::now();
    let mut events = 0;
    while begun.elapsed() < time {
        events += fields(&grpc.next_message()?, workloads::EVENTS).count();
    }
    Ok(LoadResult {
        per_second: events as f64 / begun.elapsed().as_secs_f64(),
        ..LoadResult::default()
    })
}
