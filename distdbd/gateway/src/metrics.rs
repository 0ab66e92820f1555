//! The gateway's counters, for Prometheus and for enforcing its limits.

mod calls;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use distdb_service::metrics::MetricsPage;

pub(crate) use calls::{begin_call, count_call};

/// A gauge or a counter.
#[derive(Debug, Default)]
pub(crate) struct AtomicMetric(AtomicUsize);

/// Holds an amount that was added to a gauge, and subtracts it again when dropped.
#[derive(Debug)]
pub(crate) struct GaugeIncrementGuard(&'static AtomicMetric, usize);

impl AtomicMetric {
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

    /// Adds `amount` to the gauge, and returns a guard that subtracts it again when dropped. If the
    /// gauge would exceed `max`, returns `None` and leaves the gauge unchanged.
    pub(crate) fn hold(&'static self, amount: usize, max: usize) -> Option<GaugeIncrementGuard> {
        let before = self.0.fetch_add(amount, Ordering::Relaxed);
        Some(GaugeIncrementGuard(self, amount)).filter(|_| before + amount <= max)
    }
}

impl Drop for GaugeIncrementGuard {
    fn drop(&mut self) {
        self.0.subtract(self.1);
    }
}

macro_rules! numbers {
    ($($name:ident $kind:ident $family:literal $help:literal,)*) => {
        $(#[doc = $help] pub(crate) static $name: AtomicMetric = AtomicMetric::new();)*

        static NUMBERS: &[(&AtomicMetric, &str, &str, &str)] =
            &[$((&$name, stringify!($kind), $family, $help)),*];
    };
}

numbers! {
    CONNECTIONS gauge "distdb_etcd_connections"
        "Open connections of clients.",
    CALLS gauge "distdb_etcd_calls"
        "Calls and streams in progress.",
    WATCHES gauge "distdb_etcd_watches"
        "Watches, including those of waiting locks and observed elections.",
    REQUEST_BYTES gauge "distdb_etcd_request_bytes"
        "Memory for long requests in progress.",
    STREAM_BYTES gauge "distdb_etcd_unsent_stream_bytes"
        "Messages of streams that clients have not read.",
    QUEUED_BYTES gauge "distdb_etcd_queued_event_bytes"
        "Events that wait behind those messages.",
    ANSWER_BYTES gauge "distdb_etcd_unsent_answer_bytes"
        "Long answers that clients have not read.",
    EVENTS counter "distdb_etcd_watch_events_total"
        "Events sent to watchers.",
    PAUSES counter "distdb_etcd_watch_pauses_total"
        "Watches that were paused because they were not read.",
    EVICTED counter "distdb_etcd_connections_evicted_total"
        "Connections closed to free unread messages.",
    REFUSED counter "distdb_etcd_connections_refused_total"
        "Connections above the limit.",
    HANDSHAKES_FAILED counter "distdb_etcd_tls_handshakes_failed_total"
        "TLS handshakes that failed.",
    DAEMON_LOSSES counter "distdb_etcd_daemon_losses_total"
        "How often the daemon has stopped serving.",
    WRITES gauge "etcd_server_proposals_pending"
        "Writes of this gateway that the daemon has not answered.",
    WRITES_FAILED counter "etcd_server_proposals_failed_total"
        "Writes of this gateway that have timed out, or found no leader.",
    HEALTH_SUCCESSES counter "etcd_server_health_success"
        "Requests for /health that have succeeded.",
    HEALTH_FAILURES counter "etcd_server_health_failures"
        "Requests for /health that have failed.",
    GRPC_RECEIVED counter "etcd_network_client_grpc_received_bytes_total"
        "The size of gRPC messages from clients.",
    GRPC_SENT counter "etcd_network_client_grpc_sent_bytes_total"
        "The size of gRPC messages to clients.",
}

static EXPIRIES: Mutex<Vec<(&str, Duration)>> = Mutex::new(Vec::new());

/// Records the certificate expiry times for `/metrics`. Each entry has a flag's name, and the Unix
/// time at which the first certificate in that flag's file expires.
pub(crate) fn note_expiries(expiries: Vec<(&'static str, Duration)>) {
    *EXPIRIES.lock().unwrap_or_else(PoisonError::into_inner) = expiries;
}

/// Renders the metrics that the gateway measures itself, without those of the daemon.
pub(crate) fn render(is_serving: bool, has_leader: bool) -> MetricsPage {
    let mut page = MetricsPage::default();
    page.gauge("distdb_etcd_serving", "Whether the daemon serves.", u8::from(is_serving));
    page.gauge(
        "distdb_etcd_has_leader",
        "Whether the daemon knows a leader.",
        u8::from(has_leader),
    );
    for (number, kind, family, help) in NUMBERS {
        page.family(family, kind, help).sample("", number.get());
    }
    page.gauge("etcd_debugging_mvcc_watcher_total", "Watches of this gateway.", WATCHES.get());
    let help = "When the first certificate in the file of a flag expires, in Unix time.";
    page.family("distdb_etcd_certificate_expiry_timestamp_seconds", "gauge", help);
    for (flag, time) in EXPIRIES.lock().unwrap_or_else(PoisonError::into_inner).iter() {
        page.sample(format_args!(r#"{{flag="{flag}"}}"#), time.as_secs());
    }
    calls::write_own(&mut page);
    calls::write_grpc(&mut page);
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gauge_is_held_up_to_its_limit_and_given_back() {
        static GAUGE: AtomicMetric = AtomicMetric::new();
        let held = GAUGE.hold(3, 3);
        assert!(held.is_some() && GAUGE.hold(1, 3).is_none());
        assert_eq!(GAUGE.get(), 3);
        drop(held);
        assert_eq!(GAUGE.get(), 0);
    }
}
