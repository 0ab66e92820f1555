//! The gateway's counters, for Prometheus and for enforcing its limits.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use common::ops::metrics::{BUCKETS_US, Histogram};

use crate::status::Code;

/// A gauge or a counter.
#[derive(Debug, Default)]
pub(crate) struct Number(AtomicUsize);

/// A part of a gauge, until it is dropped.
#[derive(Debug)]
pub(crate) struct Held(&'static Number, usize);

impl Number {
    pub(crate) const fn new() -> Self {
        Self(AtomicUsize::new(0))
    }

    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, amount: usize) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn subtract(&self, amount: usize) {
        self.0.fetch_sub(amount, Ordering::Relaxed);
    }

    /// Adds `amount`, unless the sum would exceed `max`.
    pub(crate) fn hold(&'static self, amount: usize, max: usize) -> Option<Held> {
        let before = self.0.fetch_add(amount, Ordering::Relaxed);
        Some(Held(self, amount)).filter(|_| before + amount <= max)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.0.subtract(self.1);
    }
}

macro_rules! numbers {
    ($($name:ident $kind:ident $family:literal $help:literal,)*) => {
        $(#[doc = $help] pub(crate) static $name: Number = Number::new();)*

        static NUMBERS: &[(&Number, &str, &str, &str)] =
            &[$((&$name, stringify!($kind), $family, $help)),*];
    };
}

numbers! {
    CONNECTIONS gauge "connections" "Open connections of clients.",
    CALLS gauge "calls" "Calls and streams in progress.",
    WATCHES gauge "watches" "Watches, including those of waiting locks and observed elections.",
    REQUEST_BYTES gauge "request_bytes" "Memory for long requests in progress.",
    STREAM_BYTES gauge "unsent_stream_bytes" "Messages of streams that clients have not read.",
    QUEUED_BYTES gauge "queued_event_bytes" "Events that wait behind those messages.",
    ANSWER_BYTES gauge "unsent_answer_bytes" "Long answers that clients have not read.",
    EVENTS counter "watch_events_total" "Events sent to watchers.",
    PAUSES counter "watch_pauses_total" "Watches that were paused because they were not read.",
    EVICTED counter "connections_evicted_total" "Connections closed to free unread messages.",
    REFUSED counter "connections_refused_total" "Connections above the limit.",
    HANDSHAKES_FAILED counter "tls_handshakes_failed_total" "TLS handshakes that failed.",
    DAEMON_LOSSES counter "daemon_losses_total" "How often the daemon has stopped serving.",
}

/// The calls of one method that have ended.
#[derive(Debug, Default)]
struct Calls {
    codes: BTreeMap<Code, u64>,
    /// Without streams.
    histogram: Histogram,
}

static METHODS: Mutex<BTreeMap<&str, Calls>> = Mutex::new(BTreeMap::new());

/// Counts a call that has ended.
pub(crate) fn count_call(method: &'static str, code: Code, took: Option<Duration>) {
    let mut methods = METHODS.lock().unwrap_or_else(PoisonError::into_inner);
    let Calls { codes, histogram } = methods.entry(method).or_default();
    *codes.entry(code).or_default() += 1;
    took.into_iter().for_each(|took| histogram.add(took));
}

/// All metrics, in Prometheus' text format.
pub(crate) fn render(is_serving: bool, has_leader: bool) -> String {
    let states = [
        (usize::from(is_serving), "gauge", "serving", "Whether the daemon serves."),
        (usize::from(has_leader), "gauge", "has_leader", "Whether the daemon knows a leader."),
    ];
    let numbers = NUMBERS.iter().map(|&(it, kind, family, help)| (it.get(), kind, family, help));
    let mut text = String::new();
    for (value, kind, family, help) in states.into_iter().chain(numbers) {
        text += &format!("{}distdb_etcd_{family} {value}\n", heading(family, kind, help));
    }
    write_methods(&mut text).expect("a string takes any text");
    text
}

fn heading(family: &str, kind: &str, help: &str) -> String {
    format!("# HELP distdb_etcd_{family} {help}\n# TYPE distdb_etcd_{family} {kind}\n")
}

fn write_methods(to: &mut String) -> fmt::Result {
    let methods = METHODS.lock().unwrap_or_else(PoisonError::into_inner);
    *to += &heading("calls_total", "counter", "Calls and streams that have ended.");
    for (method, Calls { codes, .. }) in methods.iter() {
        for (code, count) in codes {
            writeln!(
                to,
                r#"distdb_etcd_calls_total{{method="{method}",code="{code:?}"}} {count}"#
            )?;
        }
    }
    *to += &heading("call_seconds", "histogram", "How long calls took, except streams.");
    let family = "distdb_etcd_call_seconds";
    let seconds = |us| Duration::from_micros(us).as_secs_f64().to_string();
    for (method, Calls { histogram, .. }) in
        methods.iter().filter(|(_, it)| it.histogram.count() > 0)
    {
        let bounds = BUCKETS_US.into_iter().map(seconds).chain(["+Inf".to_owned()]);
        let mut within = 0;
        for (bound, count) in bounds.zip(histogram.counts) {
            within += count;
            writeln!(to, r#"{family}_bucket{{method="{method}",le="{bound}"}} {within}"#)?;
        }
        writeln!(to, r#"{family}_sum{{method="{method}"}} {}"#, seconds(histogram.sum_us))?;
        writeln!(to, r#"{family}_count{{method="{method}"}} {within}"#)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gauge_is_held_up_to_its_limit_and_given_back() {
        static GAUGE: Number = Number::new();
        let held = GAUGE.hold(3, 3);
        assert!(held.is_some() && GAUGE.hold(1, 3).is_none());
        assert_eq!(GAUGE.get(), 3);
        drop(held);
        assert_eq!(GAUGE.get(), 0);
    }
}
