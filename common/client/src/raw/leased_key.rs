//! Blocking IO for a [`LeasedKey`].

use distdb_protocol::client::Error;
use distdb_protocol::client::leased_key::{Goal, LeasedKey};
use distdb_protocol::identity::{ClusterId, LeaseId};
use distdb_protocol::ops::request::Call;
use serde_json::Value as Json;

use crate::raw::Clock;
use crate::raw::lease_marker::LocalLeaseMarker;

/// Runs the updates of a [`LeasedKey`], and shows other processes on this machine that the owner of
/// its lease runs.
#[derive(Debug)]
pub struct LeasedKeyDriver {
    /// The state of the key. Its times are those of [`Clock::Boot`].
    pub machine: LeasedKey,
    /// The leases whose entries are replaced at once and for good, even though their owner runs.
    pub superseded: Vec<(Option<ClusterId>, LeaseId)>,
    /// The lease that `marker` was made for.
    marked: Option<(Option<ClusterId>, LeaseId)>,
    marker: Option<LocalLeaseMarker>,
}

impl LeasedKeyDriver {
    /// Creates a driver, which sends nothing yet.
    pub fn new(machine: LeasedKey) -> Self {
        Self { machine, superseded: Vec::new(), marked: None, marker: None }
    }

    /// Runs one update. `call` sends a request with retries, and returns the result in its reply.
    pub fn update(
        &mut self,
        goal: Goal,
        mut call: impl FnMut(Call) -> Result<Json, Error>,
    ) -> Result<(), Error> {
        let is_running = |cluster: Option<ClusterId>, lease: LeaseId| {
            !self.superseded.contains(&(cluster, lease))
                && LocalLeaseMarker::is_shown(cluster, lease)
        };
        let mut step = self.machine.begin(goal, &is_running);
        loop {
            let lease = self.machine.lease();
            if std::mem::replace(&mut self.marked, lease) != lease {
                self.marker = lease.and_then(|(cluster, id)| LocalLeaseMarker::show(cluster, id));
            }
            let Some(request) = step? else { return Ok(()) };
            let reply = call(self.machine.call(request));
            step = self.machine.on_reply(Clock::Boot.now(), reply, &is_running);
        }
    }
}
