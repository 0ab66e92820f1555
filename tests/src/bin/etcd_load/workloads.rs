//! The production workloads of `tests/bench/load.sh`. Each needs an empty store, checks what it
//! reads, and returns its figures.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{Error, Result};
use std::thread;
use std::time::{Duration, Instant};

use crate::grpc::Grpc;
use crate::protobuf::{below, field, fields, number, number_in, revision_and_term, then_put};
use crate::servers::{ServerProcesses, pause_until};

/// How long a rate is measured at a time.
const RUN: Duration = Duration::from_millis(1_500);

/// How long an idle store is measured.
const IDLE: Duration = Duration::from_secs(10);

/// The keys of a transaction that fills the store.
const BATCH: usize = 50;

/// Values are taken from so many random bytes, so that they neither compress nor are text.
const NOISE_BYTES: usize = 4 * 1024 * 1024;

// Fields of `RangeRequest` and `RangeResponse`.
const LIMIT: u8 = 3;
const REVISION: u8 = 4;
const SORT_ORDER: u8 = 5;
const SORT_TARGET: u8 = 6;
const KVS: usize = 2;

// Fields of `WatchCreateRequest` and `WatchResponse`.
const START_REVISION: u8 = 3;
const PREV_KV: u8 = 6;
const CREATED: usize = 3;
const CANCELED: usize = 4;
pub(crate) const EVENTS: usize = 11;

struct EtcdWorkload<'a> {
    count: usize,
    value_bytes: usize,
    noise: Vec<u8>,
    servers: ServerProcesses<'a>,
    members: &'a [String],
}

/// Runs the scene that the command line describes.
pub(crate) fn run(words: &[String]) -> Result<Vec<f64>> {
    let usage = || Error::other("usage: etcd_load --scene NAME COUNT BYTES PID,... HOST:PORT...");
    let [name, count, bytes, pids, members @ ..] = words else { return Err(usage()) };
    let (count, value_bytes) = count.parse().ok().zip(bytes.parse().ok()).ok_or_else(usage)?;
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let noise = (0_u64..).flat_map(|at| hasher.hash_one(at).to_le_bytes());
    let noise = noise.take(NOISE_BYTES + value_bytes).collect();
    let scene = EtcdWorkload { count, value_bytes, noise, servers: ServerProcesses(pids), members };
    let grpc = &mut Grpc::open(members.first().ok_or_else(usage)?)?;
    match name.as_str() {
        "writes" => scene.writes(grpc),
        "update" => scene.update(),
        "refused" => scene.refused(grpc),
        "past" => scene.past(grpc),
        "resume" => scene.resume(grpc),
        "list" => scene.list(grpc),
        "stream" => scene.stream(grpc),
        "purge" => scene.purge(grpc),
        "history" => scene.history(grpc),
        "leases" => scene.leases(grpc),
        "read" => scene.read(grpc),
        "idle" => scene.idle(),
        "compact" => scene.compact(grpc),
        "snapshot" => scene.snapshot(grpc),
        "fill" => scene.fill(grpc, "pods", count, 2 * count).map(|_| Vec::new()),
        "steady" => scene.steady(grpc),
        _ => Err(usage()),
    }
}

impl EtcdWorkload<'_> {
    /// The updates per second of `count` clients.
    fn writes(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        let mut folder = "pods".to_owned();
        let rate = median(|| {
            folder.push('+');
            let begun = Instant::now();
            let done =
                self.compare_and_put(grpc, &folder, self.count, |_| begun.elapsed() < RUN)?;
            Ok(done as f64 / begun.elapsed().as_secs_f64())
        });
        Ok(vec![rate?])
    }

    /// The CPU microseconds for each of `count` updates, with writers and a watcher at each member.
    fn update(&self) -> Result<Vec<f64>> {
        let each = self.count.div_ceil(self.members.len());
        let all = each * self.members.len();
        let watchers = self.members.iter().map(|member| watch_with_previous(member, "pods"));
        let watchers = watchers.collect::<Result<Vec<_>>>()?;
        let write = |member: &str| {
            let grpc = &mut Grpc::open(member)?;
            let folder = format!("pods/{member}");
            self.compare_and_put(grpc, &folder, 11, |sent| sent < each).map(drop)
        };
        let usage = self.servers.measure(|| {
            thread::scope(|scope| {
                let mut threads = Vec::new();
                for (member, mut watcher) in self.members.iter().zip(watchers) {
                    threads.push(scope.spawn(|| write(member)));
                    threads.push(
                        scope.spawn(move || expect(all, "events", events(&mut watcher, all)?)),
                    );
                }
                threads.into_iter().try_for_each(|it| it.join().expect("no panic"))
            })
        })?;
        Ok(vec![usage.cpu_seconds * 1e6 / all as f64])
    }

    /// How many of `count` watches are refused.
    fn refused(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        watch_keys(grpc, 0..self.count, 500, 0)?;
        Ok(vec![refusals(grpc, self.count)? as f64])
    }

    /// The median milliseconds for a list of busy keys `count` changes ago, and the elections.
    fn past(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        let then = self.fill(grpc, "busy", BATCH, BATCH)?;
        self.fill(grpc, "busy", BATCH, self.count)?;
        let [_, term] = position(grpc)?;
        let request = [below("busy"), number(REVISION, then)].concat();
        let seconds = median(|| Ok(self.servers.measure(|| list(grpc, &request, BATCH))?.seconds))?;
        Ok(vec![seconds * 1e3, (position(grpc)?[1] - term) as f64])
    }

    /// The seconds until `count` watches have passed ten times as many changes of other keys.
    fn resume(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        let [before, _] = position(grpc)?;
        self.fill(grpc, "busy", BATCH, 10 * self.count)?;
        self.fill(grpc, "quiet", self.count, self.count)?;
        let usage = self.servers.measure(|| {
            watch_keys(grpc, 0..self.count, 100, before + 1)?;
            expect(self.count, "events", events(grpc, self.count)?)
        })?;
        Ok(vec![usage.seconds])
    }

    /// The CPU microseconds for each key of a descending and of a sorted list, with a tenth of
    /// `count` keys and with all. Then the milliseconds of the slowest get beside a plain list.
    fn list(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        const DESCEND: usize = 2;
        const BY_KEY_AND_BY_REVISION: [usize; 2] = [0, 3];
        let mut figures = Vec::new();
        for (folder, keys) in [("few", self.count.div_ceil(10)), ("many", self.count)] {
            self.fill(grpc, folder, keys, keys)?;
            for target in BY_KEY_AND_BY_REVISION {
                let request =
                    [below(folder), number(SORT_ORDER, DESCEND), number(SORT_TARGET, target)];
                // After a write, no store can reuse what it has sorted before.
                let cpu_seconds = median(|| {
                    self.fill(grpc, folder, keys, 1)?;
                    Ok(self.servers.measure(|| list(grpc, &request.concat(), keys))?.cpu_seconds)
                });
                figures.push(cpu_seconds? * 1e6 / keys as f64);
            }
        }
        let mut whole = || list(grpc, &below("many"), self.count);
        figures.push(median(|| Ok(percentile(&self.beside("KV/Range", &mut whole)?.1, 100)))?);
        Ok(figures)
    }

    /// Reads `count` keys in three ways. For RangeStream: the MiB by which the serving process
    /// grows, the CPU microseconds for each key, and the milliseconds of the slowest get beside it.
    /// Then the CPU microseconds for each key of a list in pages, and the slowest get beside one
    /// Range.
    fn stream(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        self.fill(grpc, "pods", self.count, self.count)?;
        let cpu_per_key = |read: &mut dyn FnMut() -> Result<()>| {
            median(|| Ok(self.servers.measure(&mut *read)?.cpu_seconds * 1e6 / self.count as f64))
        };
        let slowest_get = |read: &mut (dyn FnMut() -> Result<()> + Send)| {
            median(|| Ok(percentile(&self.beside("KV/Range", &mut *read)?.1, 100)))
        };
        // etcd has the call since 3.7.
        let mut figures = if grpc.try_ask("KV/RangeStream", &field(1, b"other"))?.is_some() {
            let mut read = || list_as_stream(grpc, "pods", self.count);
            let growth = self.servers.growth_of_last(&mut read)?;
            vec![growth, cpu_per_key(&mut read)?, slowest_get(&mut read)?]
        } else {
            vec![f64::NAN; 3]
        };
        figures.push(cpu_per_key(&mut || list_in_pages(grpc, "pods", self.count))?);
        figures.push(slowest_get(&mut || list(grpc, &below("pods"), self.count))?);
        Ok(figures)
    }

    /// The events that a watcher misses when `count` keys are deleted at once, and writes go on.
    fn purge(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        self.fill(grpc, "old", self.count, self.count)?;
        let mut watcher = watch_with_previous(&self.members[0], "old")?;
        grpc.call("KV/DeleteRange", &below("old"))?;
        grpc.flush()?;
        let (seen, _) = self.beside("KV/Put", || events(&mut watcher, self.count))?;
        Ok(vec![self.count as f64 - seen as f64])
    }

    /// The percentage of the revisions of `count` changes that can't be read afterwards.
    fn history(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        let keys = self.count.div_ceil(100);
        let revisions = (0..100).map(|_| self.fill(grpc, "pods", keys, keys));
        let mut compacted = 0;
        for revision in revisions.collect::<Result<Vec<_>>>()? {
            let request = [field(1, &key("pods", 0)), number(REVISION, revision)].concat();
            compacted += u32::from(grpc.try_ask("KV/Range", &request)?.is_none());
        }
        Ok(vec![compacted.into()])
    }

    /// The GB that a member writes in a day while `count` leases are renewed every ten seconds.
    fn leases(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        const TTL: usize = 3;
        let mut grants = (1..=self.count).map(|id| [number(1, 30), number(2, id)].concat());
        grpc.ask_all("Lease/LeaseGrant", 256, |_, _| grants.next())?;
        let stream = grpc.begin("Lease/LeaseKeepAlive");
        let usage = self.servers.measure(|| {
            let begun = Instant::now();
            for id in 1..=self.count {
                grpc.send(stream, &number(1, id), false)?;
                grpc.flush()?;
                pause_until(begun + Duration::from_secs_f64(10.0 * id as f64 / self.count as f64));
            }
            let renewed = (0..self.count).map(|_| Ok(number_in(&grpc.next_message()?, TTL).min(1)));
            expect(self.count, "renewals", renewed.sum::<Result<_>>()?)
        })?;
        Ok(vec![usage.written_bytes / self.members.len() as f64 / usage.seconds * 86_400.0 / 1e9])
    }

    /// The CPU milliseconds for a read of `count` values, with eight clients.
    fn read(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        const READS: usize = 200;
        self.fill(grpc, "pods", self.count, self.count)?;
        let mut requests = std::iter::repeat_n(below("pods"), READS);
        let mut keys = 0;
        let usage = self.servers.measure(|| {
            grpc.ask_all("KV/Range", 8, |_, response| {
                keys += fields(response, KVS).count();
                requests.next()
            })
        })?;
        expect(READS * self.count, "keys", keys)?;
        Ok(vec![usage.cpu_seconds * 1e3 / READS as f64])
    }

    /// The percentage of a core for `count` idle watches, on up to 10,000 streams.
    fn idle(&self) -> Result<Vec<f64>> {
        let per_stream = self.count.div_ceil(10_000);
        let mut connections = Vec::new();
        for first in (0..self.count).step_by(100 * per_stream) {
            let keys = first..self.count.min(first + 100 * per_stream);
            let mut grpc = Grpc::open(&self.members[0])?;
            watch_keys(&mut grpc, keys.clone(), per_stream, 0)?;
            expect(0, "refusals", refusals(&mut grpc, keys.len())?)?;
            connections.push(grpc);
        }
        let usage = self.servers.measure(|| {
            pause_until(Instant::now() + IDLE);
            Ok(())
        })?;
        for grpc in &mut connections {
            position(grpc).map(drop)?;
        }
        Ok(vec![usage.cpu_seconds / usage.seconds * 100.0])
    }

    /// The milliseconds of the slowest put after `count` changes were compacted.
    fn compact(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        let revision = self.fill(grpc, "pods", BATCH.max(self.count / 100), self.count)?;
        self.servers.measure(|| Ok(()))?;
        let ((), puts) = self.beside("KV/Put", || {
            grpc.ask("KV/Compact", &number(1, revision))?;
            pause_until(Instant::now() + IDLE);
            Ok(())
        })?;
        Ok(vec![percentile(&puts, 100)])
    }

    /// The 99th percentile of puts beside a snapshot of `count` keys in milliseconds, and the
    /// snapshot's seconds.
    fn snapshot(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        const BLOB: usize = 3;
        self.fill(grpc, "pods", self.count, self.count)?;
        self.servers.measure(|| Ok(()))?;
        let (seconds, puts) = self.beside("KV/Put", || {
            let begun = Instant::now();
            let mut bytes = 0;
            grpc.call("Maintenance/Snapshot", &[])?;
            while let Some(response) = grpc.receive()?.1 {
                bytes += number_in(&response, BLOB);
            }
            let values = self.count * self.value_bytes;
            expect(values, "bytes of values", bytes.min(values))?;
            Ok(begun.elapsed().as_secs_f64())
        })?;
        Ok(vec![percentile(&puts, 99), seconds])
    }

    /// Overwrites one batch of keys with `count` puts a second, until it is killed.
    fn steady(&self, grpc: &mut Grpc) -> Result<Vec<f64>> {
        let begun = Instant::now();
        let mut puts = 0;
        grpc.ask_all("KV/Txn", 4, |_, _| {
            pause_until(begun + Duration::from_secs_f64(puts as f64 / self.count as f64));
            puts += BATCH;
            Some(
                (0..BATCH)
                    .flat_map(|at| then_put(&key("pods", at), self.value(puts + at)))
                    .collect(),
            )
        })?;
        Ok(Vec::new())
    }

    /// Writes as Kubernetes does, each client to a key of its own. Returns the number of writes.
    fn compare_and_put(
        &self,
        grpc: &mut Grpc,
        folder: &str,
        clients: usize,
        goes_on: impl Fn(usize) -> bool,
    ) -> Result<usize> {
        const SUCCEEDED: usize = 2;
        let mut sent = 0;
        let mut succeeded = 0;
        grpc.ask_all("KV/Txn", clients, |client, response| {
            succeeded += number_in(response, SUCCEEDED);
            let key = key(folder, client);
            let [revision, _] = revision_and_term(response);
            let if_unchanged =
                field(1, &[number(2, 2), field(3, &key), number(6, revision)].concat());
            let else_get = field(3, &field(1, &field(1, &key)));
            goes_on(sent).then(|| {
                sent += 1;
                [if_unchanged, then_put(&key, self.value(sent)), else_get].concat()
            })
        })?;
        expect(sent, "successful comparisons", succeeded).map(|()| sent)
    }

    /// Spreads `puts` over `keys`, and returns the revision after them.
    fn fill(&self, grpc: &mut Grpc, folder: &str, keys: usize, puts: usize) -> Result<usize> {
        let mut all = (0..puts).map(|at| then_put(&key(folder, at % keys), self.value(at)));
        grpc.ask_all("KV/Txn", 4, |_, _| {
            Some(all.by_ref().take(BATCH).collect::<Vec<_>>().concat()).filter(|it| !it.is_empty())
        })?;
        Ok(position(grpc)?[0])
    }

    /// Does `work` while another client calls `method` for one key. Returns their times, too.
    fn beside<T: Send>(
        &self,
        method: &str,
        work: impl FnOnce() -> Result<T> + Send,
    ) -> Result<(T, Vec<Duration>)> {
        let mut grpc = Grpc::open(&self.members[0])?;
        let mut times = Vec::new();
        position(&mut grpc)?;
        thread::scope(|scope| {
            let working = scope.spawn(work);
            while !working.is_finished() {
                let begun = Instant::now();
                grpc.ask(method, &field(1, b"other"))?;
                times.push(begun.elapsed());
                pause_until(begun + Duration::from_millis(10));
            }
            Ok((working.join().expect("no panic")?, times))
        })
    }

    fn value(&self, number: usize) -> &[u8] {
        &self.noise[number * (self.value_bytes + 1) % NOISE_BYTES..][..self.value_bytes]
    }
}

/// The median of five runs.
fn median(run: impl FnMut() -> Result<f64>) -> Result<f64> {
    let mut figures = std::iter::repeat_with(run).take(5).collect::<Result<Vec<_>>>()?;
    figures.sort_by(f64::total_cmp);
    Ok(figures[2])
}

/// In milliseconds.
fn percentile(times: &[Duration], percent: usize) -> f64 {
    let mut times = times.to_vec();
    times.sort_unstable();
    let at = (times.len() * percent).div_ceil(100).saturating_sub(1);
    times.get(at).map_or(0.0, |time| time.as_secs_f64() * 1e3)
}

/// Keys don't sort in the order in which they are written.
fn key(folder: &str, number: usize) -> Vec<u8> {
    format!("{folder}/namespace-{:02}/object-{number:08}", number % 97).into_bytes()
}

/// The current revision and term.
fn position(grpc: &mut Grpc) -> Result<[usize; 2]> {
    Ok(revision_and_term(&grpc.ask("KV/Range", &field(1, b"other"))?))
}

fn list(grpc: &mut Grpc, request: &[u8], keys: usize) -> Result<()> {
    expect(keys, "keys", fields(&grpc.ask("KV/Range", request)?, KVS).count())
}

fn list_as_stream(grpc: &mut Grpc, folder: &str, keys: usize) -> Result<()> {
    let mut seen = 0;
    grpc.call("KV/RangeStream", &below(folder))?;
    while let Some(response) = grpc.receive()?.1 {
        seen += fields(&response, 1).flat_map(|(_, chunk)| fields(chunk, KVS)).count();
    }
    expect(keys, "keys", seen)
}

/// Lists a folder at one revision, as Kubernetes loads a cache from a store without RangeStream.
fn list_in_pages(grpc: &mut Grpc, folder: &str, keys: usize) -> Result<()> {
    const PAGE_KEYS: usize = 10_000;
    let [revision, _] = position(grpc)?;
    let first = [below(folder), number(LIMIT, PAGE_KEYS), number(REVISION, revision)].concat();
    let mut request = first.clone();
    let mut seen = 0;
    while seen < keys {
        let page = grpc.ask("KV/Range", &request)?;
        let Some((index, (_, last))) = fields(&page, KVS).enumerate().last() else { break };
        seen += index + 1;
        let (_, key) = fields(last, 1).next().unwrap_or_default();
        // The later of two fields with one tag counts.
        request = [first.clone(), field(1, &[key, b"\0"].concat())].concat();
    }
    expect(keys, "keys", seen)
}

/// Asks for a watch of each of these quiet keys, about 10,000 at a time.
fn watch_keys(
    grpc: &mut Grpc,
    keys: std::ops::Range<usize>,
    per_stream: usize,
    from: usize,
) -> Result<()> {
    for first in keys.clone().step_by(per_stream) {
        // A resumed watch gets its event, too.
        let responses = if from == 0 { 1 } else { 2 };
        grpc.read_ahead((first - keys.start).saturating_sub(10_000) * responses)?;
        let stream = grpc.begin("Watch/Watch");
        for at in first..keys.end.min(first + per_stream) {
            let create = [field(1, &key("quiet", at)), number(START_REVISION, from)].concat();
            grpc.send(stream, &field(1, &create), false)?;
        }
    }
    Ok(())
}

fn watch_with_previous(member: &str, folder: &str) -> Result<Grpc> {
    let mut grpc = Grpc::open(member)?;
    let stream = grpc.begin("Watch/Watch");
    grpc.send(stream, &field(1, &[below(folder), number(PREV_KV, 1)].concat()), false)?;
    expect(0, "refusals", refusals(&mut grpc, 1)?).map(|()| grpc)
}

/// Waits for the responses to so many new watches, and counts those that were canceled.
fn refusals(grpc: &mut Grpc, watches: usize) -> Result<usize> {
    let mut created = 0;
    let mut canceled = 0;
    while created < watches {
        let response = grpc.next_message()?;
        created += number_in(&response, CREATED);
        canceled += number_in(&response, CANCELED);
    }
    Ok(canceled)
}

/// Counts events until there are enough, or a watch ends.
fn events(grpc: &mut Grpc, enough: usize) -> Result<usize> {
    let mut seen = 0;
    while seen < enough
        && let Some(response) = grpc.receive()?.1.filter(|it| number_in(it, CANCELED) == 0)
    {
        seen += fields(&response, EVENTS).count();
    }
    Ok(seen)
}

fn expect(expected: usize, what: &str, found: usize) -> Result<()> {
    let wrong = || Error::other(format!("expected {expected} {what}, but found {found}"));
    (found == expected).then_some(()).ok_or_else(wrong)
}
