//! Publishes this process's report in a key below `rollout/NAME/units/`. Only `rollout` and
//! `wait rollout` read that key, so a failed write is not reported, and is repeated at the next
//! renewal of the lease.

use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use distdb_client::raw::LeasedKeyDriver;
use distdb_protocol::client::leased_key::{self, Goal, LeasedKey};
use distdb_protocol::identity::ClusterId;
use distdb_protocol::ops::keys::Range;
use distdb_protocol::ops::reply::List;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;
use serde::de::DeserializeOwned;

use crate::cmd::jobs::exec::rollout::messages::OwnReport;
use crate::connect::client::{CliNodeClient, Deadline};
use crate::error::CliError;
use crate::operands;
use crate::output::{CliOutputStreams, StderrMessageStyle};
use crate::rollout::records::{self, ProcessReport, RolloutRecord};
use crate::rollout::{self, UNITS};

const RENEWAL_PAUSE: Duration = Duration::from_secs(5);
const TTL: Duration = Duration::from_secs(15);

/// At startup, `exec --rollout` warns if another process uses the same rollout name with a
/// different key prefix. It reads at most this many keys to find out, which keeps that cheap in a
/// large fleet.
const SEARCHED_KEYS_MAX: u64 = 32;

/// The handle of the thread that publishes this process's health and settings revision in a key,
/// for the commands `rollout` and `wait rollout`.
pub(super) struct ProcessReporter {
    slot: Arc<(Mutex<ReportSlot>, Condvar)>,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct ReportSlot {
    newest: Option<OwnReport>,
    is_closed: bool,
}

impl ProcessReporter {
    pub(super) fn start(client: CliNodeClient, name: &str, style: StderrMessageStyle) -> Self {
        let slot = Arc::<(Mutex<ReportSlot>, Condvar)>::default();
        let prefix = format!("{}{UNITS}", rollout::directory(name));
        let key = ProcessKey {
            client,
            name: name.to_owned(),
            key: LeasedKeyDriver::new(LeasedKey::per_lease(prefix, TTL)),
            published: None,
            has_searched: false,
        };
        let shared = Arc::clone(&slot);
        let thread =
            thread::spawn(move || key.follow(&shared, &CliOutputStreams::with_style(style)));
        Self { slot, thread }
    }

    pub(super) fn report(&self, report: OwnReport) {
        self.slot.0.lock().expect("no holder panics").newest = Some(report);
        self.slot.1.notify_one();
    }

    /// Tells the reporting thread to delete this process's report from the cluster, and to exit.
    /// Returns the thread's handle, so that the caller can wait for the deletion.
    pub(super) fn close(self) -> JoinHandle<()> {
        self.slot.0.lock().expect("no holder panics").is_closed = true;
        self.slot.1.notify_one();
        self.thread
    }
}

struct ProcessKey {
    client: CliNodeClient,
    name: String,
    key: LeasedKeyDriver,
    /// The report that is the value of `key`.
    published: Option<ProcessReport>,
    has_searched: bool,
}

impl ProcessKey {
    fn follow(mut self, (slot, wakeup): &(Mutex<ReportSlot>, Condvar), output: &CliOutputStreams) {
        let mut report = None;
        loop {
            let is_quiet = |slot: &mut ReportSlot| slot.newest.is_none() && !slot.is_closed;
            let slot = slot.lock().expect("no holder panics");
            let waited = wakeup.wait_timeout_while(slot, RENEWAL_PAUSE, is_quiet);
            let (mut slot, _) = waited.expect("no holder panics");
            if slot.is_closed {
                break;
            }
            if slot.newest.is_some() {
                self.published = None;
            }
            report = slot.newest.take().or(report);
            drop(slot);
            if let Some(own) = &report {
                let _ = self.publish(own).and_then(|()| self.search_once(&own.report.runs, output));
            }
        }
        let _ = self.read_cluster_id().and_then(|_| self.update(Goal::Remove));
    }

    /// Asks for the cluster's id, so that the lease of a replaced cluster is forgotten.
    fn read_cluster_id(&mut self) -> Result<Option<ClusterId>, CliError> {
        let Hello { cluster, .. } = call(&mut self.client, &Request::Hello)?;
        self.key.machine.set_cluster(cluster);
        Ok(cluster)
    }

    /// Stores this process's status report `own` in the cluster, if it is missing or out of date
    /// there.
    fn publish(&mut self, own: &OwnReport) -> Result<(), CliError> {
        let report = own.for_cluster(self.read_cluster_id()?);
        if self.published.as_ref() != Some(&report) {
            let value = serde_json::to_vec(&report).expect("a report serializes");
            self.key.machine.set_value(operands::checked_value(value)?);
            self.published = Some(report);
        }
        self.update(Goal::Store)
    }

    fn update(&mut self, goal: Goal) -> Result<(), CliError> {
        Ok(self.key.update(goal, |step| Ok(call(&mut self.client, &step.request)?))?)
    }

    /// Warns if another process uses the same `--rollout` name for a different key prefix. After
    /// one completed search, further calls do nothing.
    fn search_once(
        &mut self,
        own: &RolloutRecord,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        if self.has_searched {
            return Ok(());
        }
        let name = &self.name;
        let prefix = rollout::directory(name);
        let range = Range { prefix, limit: Some(SEARCHED_KEYS_MAX), ..Range::new() };
        let page: List = call(&mut self.client, &Request::List(range))?;
        self.has_searched = true;
        let own = own.prefix.as_deref().expect("a state has a prefix");
        let others = page.items.iter().filter_map(records::parse::<RolloutRecord>);
        if let Some(other) = others.filter_map(|record| record.prefix).find(|prefix| prefix != own)
        {
            output.note(&format!(
                "warning: rollout {name} is also used with the prefix {other:?}, not only with \
                 {own:?}; they share one lock, and wait rollout follows only one, so give each \
                 prefix its own --rollout NAME"
            ));
        }
        Ok(())
    }
}

fn call<R: DeserializeOwned>(client: &mut CliNodeClient, request: &Request) -> Result<R, CliError> {
    let timeout = leased_key::request_timeout(client.timeout(), TTL);
    client.call_fenced_until(request, Deadline::after(timeout))
}
