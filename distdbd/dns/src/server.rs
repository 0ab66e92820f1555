//! The state that all tasks share, and its metrics.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use distdb_process::probes::{self, Probe};
use domain::base::Ttl;
use domain::base::iana::OptRcode;

use crate::catalog::ServiceCatalog;
use crate::zone::Zone;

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
    pub(crate) zones: Vec<Zone>,
    pub(crate) ttl: Ttl,
    /// Whether changes reach the catalog.
    pub(crate) is_current: AtomicBool,
    catalog: RwLock<Option<ServiceCatalog>>,
    responses: [AtomicU64; CODES.len()],
    truncated: AtomicU64,
}

impl DnsServer {
    pub(crate) fn new(zones: Vec<Zone>, ttl: Ttl) -> Self {
        let (is_current, catalog, responses, truncated) = Default::default();
        Self { zones, ttl, is_current, catalog, responses, truncated }
    }

    /// `None` before the first load.
    pub(crate) fn catalog(&self) -> RwLockReadGuard<'_, Option<ServiceCatalog>> {
        self.catalog.read().expect("a panic ends the process")
    }

    pub(crate) fn catalog_mut(&self) -> RwLockWriteGuard<'_, Option<ServiceCatalog>> {
        self.catalog.write().expect("a panic ends the process")
    }

    pub(crate) fn count_response(&self, code: OptRcode, is_truncated: bool) {
        if let Some(at) = CODES.iter().position(|it| *it == code) {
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
        let mut text = String::new();
        let mut family = |name: &str, help: &str, samples: &[(String, u64)]| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let name = format!("distdb_dns_{name}");
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
            for (labels, value) in samples {
                let _ = writeln!(text, "{name}{labels} {value}");
            }
        };
        let one = |value: u64| [(String::new(), value)];
        let counts = self.catalog().as_ref().map(ServiceCatalog::counts).unwrap_or_default();
        let [services, instances, skipped] = counts.map(|it| one(it as u64));
        let help = "Whether changes arrive. If 0, answers may be outdated; see the log.";
        family("current", help, &one(self.is_current.load(Relaxed).into()));
        family("services", "Services with at least one address.", &services);
        family("instances", "Keys with an address.", &instances);
        family("skipped_keys", "Keys that are not served. The log names them.", &skipped);
        let help = "Responses that did not fit into a datagram.";
        family("truncated_total", help, &one(self.truncated.load(Relaxed)));
        let responses = CODES.iter().zip(&self.responses);
        let responses =
            responses.map(|(it, sum)| (format!("{{code=\"{it}\"}}"), sum.load(Relaxed)));
        family("responses_total", "Responses, by their code.", &responses.collect::<Vec<_>>());
        text
    }
}
