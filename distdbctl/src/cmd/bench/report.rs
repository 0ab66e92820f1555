//! The results of a benchmark.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::cmd::bench::flags::{BenchArgs, BenchOperation};
use crate::cmd::bench::stats::BenchStats;

/// The results of a benchmark, as they are printed in JSON. Latencies are in microseconds.
#[derive(Debug, Serialize)]
pub(super) struct BenchReport {
    op: &'static str,
    clients: u16,
    nodes: usize,
    value_bytes: usize,
    keys: u32,
    seconds: f64,
    /// The number of requests, including the failed ones.
    requests: u64,
    failures: u64,
    /// The number of failed requests for each error code.
    failed: BTreeMap<String, u64>,
    /// The number of failed writes that may nevertheless have been applied.
    unknown: u64,
    /// The longest interval of the benchmark in which no request succeeded.
    max_gap_ms: f64,
    per_second: f64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
}

impl BenchReport {
    pub(super) fn new(bench: &BenchArgs, nodes: usize, stats: &BenchStats) -> Self {
        let microseconds = |nanoseconds: u64| Duration::from_nanos(nanoseconds).as_secs_f64() * 1e6;
        let quantile = |quantile| microseconds(stats.latencies.value_at_quantile(quantile));
        Self {
            op: match bench.op {
                BenchOperation::Put => "put",
                BenchOperation::Get => "get",
                BenchOperation::List => "list",
                BenchOperation::Range => "range",
                BenchOperation::Cas => "cas",
                BenchOperation::Watch => "watch",
            },
            clients: bench.clients,
            nodes,
            value_bytes: bench.value_size,
            keys: bench.keys,
            seconds: stats.elapsed.as_secs_f64(),
            requests: stats.successes + stats.failed(),
            failures: stats.failed(),
            failed: stats.failures.clone(),
            unknown: stats.unknown,
            max_gap_ms: stats.longest_gap.as_secs_f64() * 1e3,
            per_second: per_second(stats.successes, stats.elapsed),
            p50_us: quantile(0.5),
            p99_us: quantile(0.99),
            p999_us: quantile(0.999),
            max_us: microseconds(stats.latencies.max()),
        }
    }
}

/// Returns the rate per second of `answers` in the time `elapsed`.
#[expect(clippy::cast_precision_loss, reason = "nobody counts 2^53 answers")]
pub(super) fn per_second(answers: u64, elapsed: Duration) -> f64 {
    answers as f64 / elapsed.as_secs_f64().max(1e-9)
}

impl fmt::Display for BenchReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { op, clients, nodes, value_bytes, keys, .. } = self;
        writeln!(
            f,
            "{op}: {clients} clients, {nodes} nodes, {keys} keys, values of {value_bytes} bytes"
        )?;
        let Self { requests, failures, seconds, per_second, .. } = self;
        writeln!(f, "throughput  {per_second:.0}/s  ({requests} requests in {seconds:.2} s)")?;
        let [p50, p99, p999, max] =
            [self.p50_us, self.p99_us, self.p999_us, self.max_us].map(|us| us / 1e3);
        writeln!(
            f,
            "latency     p50 {p50:.3} ms  p99 {p99:.3} ms  p99.9 {p999:.3} ms  max {max:.3} ms"
        )?;
        writeln!(f, "longest gap {:.1} ms without a success", self.max_gap_ms)?;
        write!(f, "failures    {failures}")?;
        if *failures > 0 {
            let failed = self.failed.iter().map(|(code, count)| format!("{code} {count}"));
            write!(f, "  ({}", failed.collect::<Vec<_>>().join(", "))?;
            write!(f, "; outcome unknown {})", self.unknown)?;
        }
        writeln!(f)
    }
}
