//! Applies the same changes to the model store and to a real node, and compares their answers. A
//! model that differs from a node would hide bugs from the simulation.

use std::env;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Hello;
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::connect::client::CliNodeClient;
use crate::connect::key_snapshot::LazyKeyValueSnapshot;
use crate::flags::GlobalFlags;
use crate::rollout::records::ReportedHealth;
use crate::rollout::store::RolloutStore;

#[test]
fn the_model_store_answers_as_a_real_node_does() {
    let mut pair = StorePair::start();
    let first = ModelSettings { value: 0, has_extra: false, is_invalid: false };
    pair.write_unrelated();
    pair.change(first, "put app/V 0");
    pair.record_good();
    pair.change(ModelSettings { has_extra: true, ..first }, "put app/EXTRA ''");
    pair.record_good();
    pair.change(first, "delete app/EXTRA");
    pair.change(first, "put app/V 0");
    pair.list_process();
    pair.change(ModelSettings { value: 1, ..first }, "put app/V 1");
    pair.write_unrelated();
    pair.compact();
    pair.record_good();
    pair.restore();
    pair.change(first, "put app/V 0");
    pair.record_good();
    let _holder = pair.claim_lock();
    let _waiter = pair.claim_lock();
}

/// A real node and the model store. Each change is applied to both, and then all reads are
/// compared.
struct StorePair {
    directory: TempDir,
    daemon: Daemon,
    real: RolloutStore,
    model: ModelStore,
    /// The revisions at which reads from the model and the real node are compared: the revision of
    /// each change, and its two neighbors.
    revisions: Vec<u64>,
    /// The rolled-out keys as of the last call of `compare`. The next call asks both the simulated
    /// store and the real node whether they have changed, and expects the same answer.
    earlier_state: Option<PrefixState>,
}

struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl StorePair {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (daemon, mut real) = start_node(directory.path(), "first", &["--bootstrap"]);
        let model = ModelStore::new(0, real.read_state(None).unwrap().revision);
        Self { directory, daemon, real, model, revisions: Vec::new(), earlier_state: None }
    }

    fn ctl(&self, line: &str) -> String {
        ctl(self.directory.path(), line)
    }

    fn write_unrelated(&mut self) {
        self.ctl("put other 1");
        self.model.next_write();
        self.revisions.push(self.model.revision);
    }

    fn change(&mut self, settings: ModelSettings, line: &str) {
        self.ctl(line);
        self.model.change(settings);
        self.compare();
    }

    fn record_good(&mut self) {
        let good = Some(self.model.read_state(None).unwrap().to_record());
        let records = RolloutRecords { good, ..RolloutRecords::default() };
        let old = self.model.stored.clone();
        assert!(self.real.replace(&old, &records).unwrap());
        assert!(self.model.replace(&old, &records));
        assert_eq!(self.real.replace(&old, &records).unwrap(), self.model.replace(&old, &records));
        self.compare();
    }

    fn list_process(&mut self) {
        let runs = self.model.read_state(None).unwrap().to_record();
        let report = ProcessReport { runs, health: ReportedHealth::Healthy };
        self.ctl(&format!("put rollout/web/units/1 '{}'", json!(report)));
        self.model.put_report(report);
        self.compare();
    }

    fn compact(&mut self) {
        self.ctl("put other 1");
        self.model.compact();
        self.ctl(&format!("compact {}", self.model.floor));
        self.compare();
    }

    /// Requests the rollout's lock in both the real node and the model. The first request gets the
    /// lock. Later ones stay queued until the returned client is dropped.
    fn claim_lock(&mut self) -> CliNodeClient {
        let lease = self.ctl("lease grant 1h");
        let claim = json!({"op": "lock", "name": "rollout/web/lock", "lease": lease.trim()});
        let mut client = self.real.client().another();
        let before = self.real.read_lock().unwrap();
        let deadline = client.deadline();
        client.send(&Call::parse(claim.to_string().as_bytes()).unwrap(), deadline).unwrap();
        while self.real.read_lock().unwrap() == before {
            assert!(!deadline.remaining().is_zero(), "the claim does not arrive");
        }
        self.model.revision = self.real.read_state(None).unwrap().revision;
        self.model.claims.push(ModelClaim { token: self.model.revision, machine: 0 });
        self.compare();
        client
    }

    fn restore(&mut self) {
        self.ctl("backup today.backup");
        let old_id = self.real.read_cluster_id().unwrap();
        self.daemon.0.kill().unwrap();
        self.daemon.0.wait().unwrap();
        let flags = ["--restore", "today.backup"];
        (self.daemon, self.real) = start_node(self.directory.path(), "restored", &flags);
        assert_ne!(self.real.read_cluster_id().unwrap(), old_id);
        let next = self.real.read_state(None).unwrap().revision;
        self.revisions.push(next - 2);
        self.model = self.model.clone().restored(1, next);
        self.compare();
    }

    fn compare(&mut self) {
        let latest = self.model.revision;
        self.revisions.extend([latest - 1, latest, latest + 1]);
        let Self { real, model, .. } = self;
        assert_same("records", real.read_records(), model.read_records());
        assert_same("lock", real.read_lock(), model.read_lock());
        assert_same("processes", real.read_processes(), model.read_processes());
        // Compare only the keys, not the environment variables derived from them. The simulated
        // store names those variables differently from the real one: it leaves out the key prefix.
        let keys = |state: PrefixState| (state.revision, state.written_at, state.values);
        assert_same("state", real.read_state(None).map(keys), model.read_state(None).map(keys));
        if let Some(state) = self.earlier_state.replace(model.read_state(None).unwrap()) {
            let unchanged = real.revision_if_unchanged(&state);
            assert_same("changes", unchanged, model.revision_if_unchanged(&state));
        }
        for &at in &self.revisions {
            let what = |what| format!("{what} at {at} of {latest}");
            let state = real.read_state(Some(at)).map(keys);
            assert_same(&what("state"), state, model.read_state(Some(at)).map(keys));
            assert_same(&what("count"), real.count_keys(at), model.count_keys(at));
            assert_same(&what("good"), real.read_good_at(false, at), model.read_good_at(false, at));
        }
    }
}

/// Asserts that two results are equal. Errors are compared only by code and compaction revision.
#[track_caller]
fn assert_same<T: PartialEq + Debug>(
    what: &str,
    real: Result<T, CliError>,
    model: Result<T, CliError>,
) {
    let essence = |error: CliError| (error.code, error.floor);
    assert_eq!(real.map_err(essence), model.map_err(essence), "{what}");
}

fn start_node(directory: &Path, data: &str, flags: &[&str]) -> (Daemon, RolloutStore) {
    let mut command = program("distdbd", directory);
    command.args(["--listen", "127.0.0.1:0", "--mode", "raft", "--data-dir", data]).args(flags);
    let daemon = Daemon(command.stderr(Stdio::null()).spawn().expect("make test builds distdbd"));
    ctl(directory, "wait leader");
    let socket = directory.join("node1/control.sock");
    let mut client = CliNodeClient::at(&GlobalFlags::default(), &socket, Duration::from_secs(60));
    let hello: Hello = client.call(&Request::Hello).unwrap();
    let reader = LazyKeyValueSnapshot::new(client, &hello);
    (daemon, RolloutStore::new("web", PREFIX, None, reader).unwrap())
}

fn ctl(directory: &Path, line: &str) -> String {
    let mut command = program("distdbctl", directory);
    command.env("DISTDB_TIMEOUT", "60s").args(shell_words::split(line).unwrap());
    let output = command.output().expect("make test builds distdbctl");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns a command for one of our binaries, from `DISTDB_BIN` or from this test's build profile.
fn program(name: &str, directory: &Path) -> Command {
    let beside_test = || env::current_exe().unwrap().ancestors().nth(2).unwrap().to_owned();
    let programs = env::var_os("DISTDB_BIN").map_or_else(beside_test, PathBuf::from);
    let mut command = Command::new(programs.join(name));
    command.current_dir(directory).env_clear();
    command.env("DISTDB_RUNTIME_DIR", directory).env("DISTDB_NODE", "node1");
    command
}
