//! Counts calls by method. The counts are exported twice: as `distdb_etcd_*`, and as the
//! `grpc_server_*` metrics that etcd has from Go's gRPC library.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use distdb_protocol::ops::metrics::Histogram;
use distdb_service::metrics::MetricsPage;

use crate::status::Code;

/// The counters and the latency histogram of one etcd method.
#[derive(Debug)]
struct MethodCallMetrics {
    /// The labels for the `grpc_server_*` metrics; `None` for calls of unknown methods.
    labels: Option<String>,
    started: u64,
    ended: BTreeMap<Code, u64>,
    /// The durations of unary calls. Streams are not timed.
    histogram: Histogram,
}

fn methods() -> MutexGuard<'static, BTreeMap<&'static str, MethodCallMetrics>> {
    static METHODS: Mutex<BTreeMap<&str, MethodCallMetrics>> = Mutex::new(BTreeMap::new());
    METHODS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Counts the start of a call to the gRPC method `path`. Returns the method's name, to be passed to
/// [`count_call`] when the call ends.
pub(crate) fn begin_call(path: &'static str) -> &'static str {
    let parts = path.trim_start_matches('/').rsplit_once('/');
    let name = match parts {
        Some(("grpc.health.v1.Health", "Check")) => "HealthCheck",
        Some(("grpc.health.v1.Health", "Watch")) => "HealthWatch",
        Some((_, method)) => method,
        None => path,
    };
    let labels = |(service, method)| {
        let kind = match name {
            "Watch" | "LeaseKeepAlive" => "bidi_stream",
            "RangeStream" | "Snapshot" | "Observe" | "HealthWatch" => "server_stream",
            _ => "unary",
        };
        format!(r#"grpc_method="{method}",grpc_service="{service}",grpc_type="{kind}""#)
    };
    // On a method's first call, also create its counter of ended calls, at 0. Dashboards compute
    // open streams as started minus ended, which gives no result if one series is missing.
    let first = || MethodCallMetrics {
        labels: parts.map(labels),
        started: 0,
        ended: [(Code::Ok, 0)].into(),
        histogram: Histogram::default(),
    };
    methods().entry(name).or_insert_with(first).started += 1;
    name
}

/// Counts the end of a call with the status `code`. `took` is `None` for calls that are not timed,
/// such as streams.
pub(crate) fn count_call(method: &'static str, code: Code, took: Option<Duration>) {
    methods().entry(method).and_modify(|MethodCallMetrics { ended, histogram, .. }| {
        *ended.entry(code).or_default() += 1;
        if let Some(took) = took {
            histogram.add(took);
        }
    });
}

pub(super) fn write_own(page: &mut MetricsPage) {
    let methods = methods();
    page.family("distdb_etcd_calls_total", "counter", "Calls and streams that have ended.");
    for (method, calls) in methods.iter() {
        for (code, count) in calls.ended.iter().filter(|(_, count)| **count > 0) {
            page.sample(format_args!(r#"{{method="{method}",code="{code:?}"}}"#), count);
        }
    }
    page.family("distdb_etcd_call_seconds", "histogram", "How long calls took, except streams.");
    for (method, calls) in methods.iter().filter(|(_, calls)| calls.histogram.count() > 0) {
        page.histogram(&format!(r#"method="{method}""#), &calls.histogram);
    }
}

pub(super) fn write_grpc(page: &mut MetricsPage) {
    let methods = methods();
    let known =
        || methods.iter().filter_map(|(name, calls)| Some((*name, calls.labels.as_ref()?, calls)));
    page.family("grpc_server_started_total", "counter", "Calls and streams that have begun.");
    for (_, labels, calls) in known() {
        page.sample(format_args!("{{{labels}}}"), calls.started);
    }
    page.family("grpc_server_handled_total", "counter", "Calls and streams that have ended.");
    for (_, labels, calls) in known() {
        for (code, count) in &calls.ended {
            let code = if *code == Code::Ok { "OK".to_owned() } else { format!("{code:?}") };
            page.sample(format_args!(r#"{{grpc_code="{code}",{labels}}}"#), count);
        }
    }
    let help = "How long calls took, except streams and those that wait for other clients.";
    page.family("grpc_server_handling_seconds", "histogram", help);
    for (name, labels, calls) in known() {
        if calls.histogram.count() > 0 && !matches!(name, "Lock" | "Campaign") {
            page.histogram(labels, &calls.histogram);
        }
    }
}
