//! Simulates that the cluster is rebuilt or restored while the processes keep running.

use rand::RngExt;

use crate::cmd::jobs::exec::rollout::simulation::fleet::{REPORT_TTL, SimulatedFleet};
use crate::cmd::jobs::exec::rollout::simulation::store::{ModelSettings, ModelStore};
use crate::rollout::records::StoredRecords;

impl SimulatedFleet {
    /// Replaces the simulated cluster with a freshly built one. It gets a random revision, and the
    /// current or the previous settings. With `is_imported`, the rollout's keys `good`, `trying`
    /// and `failed` are copied too, as `export` and `import` would do.
    pub(super) fn rebuild_cluster(&mut self, is_imported: bool) {
        let highest = [1, self.store.revision(), self.store.revision() * 2];
        let highest = highest[self.rng.random_range(..highest.len())];
        let mut store = ModelStore::new(self.next_number(), self.rng.random_range(1..=highest));
        let past = self.store.past();
        let settings = past[self.rng.random_range(past.len().saturating_sub(2)..past.len())];
        store.change(settings);
        if is_imported {
            store.replace(&StoredRecords::default(), &self.store.stored.records);
        }
        if self.rng.random_bool(0.5) {
            store.change(ModelSettings { has_extra: !settings.has_extra, ..settings });
        }
        self.show(("rebuild", store.revision(), store.past(), &store.stored));
        self.backup = None;
        self.replace_cluster(store);
    }

    pub(super) fn restore_cluster(&mut self) {
        let Some(backup) = self.backup.clone() else { return };
        let mut store = backup.restored(self.next_number(), self.store.revision() + 1_000);
        for listed in store.reports.values_mut() {
            listed.expires_at = Some(self.now + REPORT_TTL);
        }
        self.show(("restore", store.revision(), store.current(), &store.stored));
        self.replace_cluster(store);
    }

    fn replace_cluster(&mut self, store: ModelStore) {
        self.store = store;
        for machine in &mut self.machines {
            machine.crashes = None;
        }
        self.drop_claims();
        self.on_cluster_replaced();
        self.notify();
        self.start_waiter();
    }
}
