//! Runs `distdbctl check` during a round. Its clients work during the faults, and it checks their
//! history once the cluster has recovered.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::cluster::daemon::program;

const CHECKS: [&str; 2] = ["linearizable", "watch"];

/// Spread over a round: enough for clients to meet, and few enough to be judged in a moment.
const OPERATIONS: &str = "10000";

/// A sixth of the time that a check waits for the nodes to be well.
const TIMEOUT: &str = "10s";

/// The checks of a round.
#[derive(Debug)]
pub struct Checks(Vec<(Child, PathBuf)>);

impl Checks {
    /// Begins them, for so long.
    pub fn begin(dir: &Path, nodes: &[&str], time: Duration) -> Self {
        let begin = |check: &&str| {
            let report = dir.join(format!("check-{check}.json"));
            let mut command = Command::new(program("distdbctl"));
            command.arg("--runtime-dir").arg(dir.join("run"));
            command.args(["--node", &nodes.join(","), "--timeout", TIMEOUT, "-o", "json"]);
            command.args(["check", check, "--operations", OPERATIONS, "--duration"]);
            command.arg(format!("{}ms", time.as_millis())).stdin(Stdio::null());
            let stdout = File::create(&report).expect("the run has a directory");
            (command.stdout(stdout).spawn().expect("distdbctl starts"), report)
        };
        Self(CHECKS.iter().map(begin).collect())
    }

    /// Waits for their verdicts. Returns how many operations they judged, and of how many the
    /// outcome is unknown.
    ///
    /// # Panics
    ///
    /// If one did not pass.
    pub fn judge(&mut self) -> (u64, u64) {
        let mut operations = 0;
        let mut unknown = 0;
        for (check, report) in &mut self.0 {
            let status = check.wait().expect("it is our child");
            let text = fs::read_to_string(report).expect("it was created");
            assert!(status.success(), "a check ended with {status}:\n{text}");
            let report: Value = serde_json::from_str(&text).expect("a report");
            let count = |name: &str| report["operations"][name].as_u64().expect("a number");
            operations += count("answered") + count("refused") + count("unknown");
            unknown += count("unknown");
        }
        (operations, unknown)
    }
}

impl Drop for Checks {
    fn drop(&mut self) {
        for (check, _) in &mut self.0 {
            let _ = check.kill();
            let _ = check.wait();
        }
    }
}
