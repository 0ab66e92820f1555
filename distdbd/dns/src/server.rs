//! The state that all tasks of the DNS server share, and its metrics.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use distdb_service::metrics::MetricsPage;
use distdb_service::probes::{self, Probe};
use domain::base::Ttl;
use domain::base::iana::OptRcode;

use crate::catalog::ServiceCatalog;
use crate::zone::DnsZone;

/// The response codes that the metrics count.
const CODES: [OptRcode; 7] = [
    OptRcode::NOERROR,
    OptRcode::FORMERR,
    OptRcode::SERVFAIL,
    OptRcode::NXDOMAIN,
    OptRcode::NOTIMP,
    OptRcode::REFUSED,
    OptRcode::BADVERS,
];

pub(crate) struct DnsServer {
    pub(crate) zones: Vec<DnsZone>,
    pub(crate) ttl: Ttl,
    pub(crate) records_max: usize,
    /// Whether the watch that updates the catalog is working. If not, answers may be outdated.
    pub(crate) is_current: AtomicBool,
    catalog: RwLock<Option<ServiceCatalog>>,
    responses: [AtomicU64; CODES.len()],
    truncated: AtomicU64,
}

impl DnsServer {
    pub(crate) fn new(zones: Vec<DnsZone>, ttl: Ttl, records_max: Option<u16>) -> Self {
        let records_max = records_max.map_or(usize::MAX, usize::from);
        Self {
            zones,
            ttl,
            records_max,
            is_current: AtomicBool::default(),
            catalog: RwLock::default(),
            responses: Default::default(),
            truncated: AtomicU64::default(),
        }
    }

    /// Locks the catalog for reading. It is `None` while no services are loaded.
    pub(crate) fn catalog(&self) -> RwLockReadGuard<'_, Option<ServiceCatalog>> {
        self.catalog.read().expect("a panic ends the process")
    }

    pub(crate) fn catalog_mut(&self) -> RwLockWriteGuard<'_, Option<ServiceCatalog>> {
        self.catalog.write().expect("a panic ends the process")
    }

    pub(crate) fn count_response(&self, code: OptRcode, is_truncated: bool) {
        if let Some(at) = CODES.iter().position(|counted| *counted == code) {
            self.responses[at].fetch_add(1, Relaxed);
        }
        self.truncated.fetch_add(is_truncated.into(), Relaxed);
    }

    pub(crate) fn probe(&self, probe: Probe) -> Result<String, String> {
        match probe {
            Probe::Metrics => Ok(self.metrics()),
            Probe::Ready if self.catalog().is_none() => Err("the services are not loaded".into()),
            Probe::Ready | Probe::Live => Ok(probes::OK.to_owned()),
        }
    }

    fn metrics(&self) -> String {
        let mut page = MetricsPage::default();
        let [services, instances, skipped] =
            self.catalog().as_ref().map(ServiceCatalog::counts).unwrap_or_default();
        let help = "Whether changes arrive. If 0, answers may be outdated; see the log.";
        page.gauge("distdb_dns_current", help, u8::from(self.is_current.load(Relaxed)));
        page.gauge("distdb_dns_services", "Services with at least one address.", services);
        page.gauge("distdb_dns_instances", "Keys with an address.", instances);
        let help = "Keys that are not served. The log names them.";
        page.gauge("distdb_dns_skipped_keys", help, skipped);
        let help = "Responses that did not fit into a datagram.";
        page.counter("distdb_dns_truncated_total", help, self.truncated.load(Relaxed));
        page.family("distdb_dns_responses_total", "counter", "Responses, by their code.");
        for (code, count) in CODES.iter().zip(&self.responses) {
            page.sample(format_args!("{{code=\"{code}\"}}"), count.load(Relaxed));
        }
        page.into_text()
    }
}
