//! One etcd: a process, and its JSON gateway.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::cluster::{WAIT_TIME_MAX, eventually};

/// Whoever drops it kills it.
#[derive(Debug)]
pub(super) struct EtcdProcess {
    process: Child,
    socket: PathBuf,
}

impl EtcdProcess {
    /// The only member of a new cluster, which keeps its files in `dir`.
    pub(super) fn start(dir: &Path) -> Self {
        // As etcd has it, a socket's address has a port, and the file is named after both.
        let clients = "unix://client:0";
        let peers = "unix://peer:0";
        let process = Command::new("etcd")
            .current_dir(dir)
            .args(["--data-dir", "etcd", "--initial-cluster", &format!("default={peers}")])
            .args(["--listen-client-urls", clients, "--advertise-client-urls", clients])
            .args(["--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers])
            .args(["--heartbeat-interval", "10", "--election-timeout", "100"])
            .stdin(Stdio::null())
            .stderr(File::create(dir.join("etcd.log")).expect("its directory is there"))
            .spawn();
        let process = process.expect("etcd starts: Debian's package is etcd-server");
        let server = Self { process, socket: dir.join("client:0") };
        eventually("etcd answers", || server.post("lease/leases", &json!({})).is_ok());
        server
    }

    /// What it says, an object a line. By HTTP/1.0 that is all until it hangs up, and not in chunks.
    pub(super) fn post(
        &self,
        path: &str,
        body: &Value,
    ) -> io::Result<impl Iterator<Item = Value> + use<>> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(WAIT_TIME_MAX))?;
        let body = body.to_string();
        let length = body.len();
        write!(stream, "POST /v3/{path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}")?;
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        let objects = lines.filter(|line| line.starts_with('{'));
        Ok(objects.map(|line| serde_json::from_str(&line).expect(&line)))
    }
}

impl Drop for EtcdProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
