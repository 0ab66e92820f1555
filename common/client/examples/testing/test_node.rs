//! A throw-away distdb node for the tests of your own program. It needs the crate `tempfile`.

use std::error::Error;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use distdb_client::{Client, Config};

/// A cluster of one node in a temporary directory. Dropping it kills the node and removes its data.
pub(crate) struct TestNode {
    daemon: Child,
    dir: tempfile::TempDir,
}

impl TestNode {
    /// Starts the program `distdbd`, and waits until the node answers reads.
    pub(crate) fn start(distdbd: impl AsRef<OsStr>) -> Result<Self, Box<dyn Error>> {
        let dir = tempfile::tempdir()?;
        let mut command = Command::new(distdbd);
        // The settings of a real node on this machine must not reach the test's node.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"DISTDB_") {
                command.env_remove(name);
            }
        }
        command.args(["--node", "test", "--bootstrap", "--listen", "127.0.0.1:0"]);
        command.args(["--fsync", "never", "--log-level", "error"]);
        command.arg("--data-dir").arg(dir.path().join("data"));
        command.arg("--runtime-dir").arg(dir.path().join("run"));
        let node = Self { daemon: command.spawn()?, dir };
        Client::connect(Config::from(node.socket()).timeout(Duration::from_secs(30)))?.get("up")?;
        Ok(node)
    }

    /// Returns the node's socket, for `Client::connect` or for the variable `DISTDB_SOCKET`.
    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("run/test/control.sock")
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        let _ = self.daemon.kill().and_then(|()| self.daemon.wait());
    }
}
