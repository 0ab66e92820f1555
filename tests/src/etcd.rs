//! Uses etcd as an oracle for raft mode: both get the same requests, and must give the same
//! answers.
//!
//! `requests` generates requests in distdb's protocol. `translation` converts them for etcd, and
//! converts etcd's answers back.
//!
//! # Intended differences of the control socket
//!
//! The requests avoid these, or the translation adjusts etcd's answer.
//!
//! - **Revision 0 cannot be read,** because it means "no revision". In etcd it also means the
//!   latest revision.
//! - **A transaction may put and delete the same key.** etcd rejects that. In distdb each operation
//!   sees the effects of the previous ones, so the result is unambiguous.
//! - **Every write of a transaction reports the transaction's revision,** even a delete that
//!   removes nothing. For such a delete, etcd reports the previous revision.
//! - **Compacting an already compacted revision succeeds,** so a retry is harmless.
//! - **A watch may start at the compaction revision,** and misses none of its changes. etcd accepts
//!   such a watch too, but may have dropped that revision's deletes. Both may have dropped the
//!   previous values.
//! - **`count` is the number of keys in the page.** etcd counts the rest of the range too, so a
//!   short page costs as much as a long one. Use `count_only` for the total.
//! - **Renewing an expired lease is an error** (`lease_lost`). etcd answers with a TTL of 0, which
//!   is easy to overlook.

mod requests;
mod server;
mod translation;

use std::fmt::Write as _;
use std::iter;

use distdb_protocol::modes::Mode;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::LocalCluster;
use crate::cluster::client::Client;
use crate::etcd::server::EtcdProcess;
use crate::etcd::translation::text;

/// Asks both `count` things that `seed` decides.
///
/// # Errors
///
/// The servers' answers differ. The error has the fewest requests that were found to show it, and
/// the answers.
pub fn compare(seed: u64, count: usize) -> Result<(), String> {
    let requests = requests::draw(seed, count);
    play(&requests).map_err(|told| shrink(requests, told))
}

/// Leaves out requests, first many at a time, then parts of transactions, as long as there is a
/// difference.
fn shrink(mut requests: Vec<Value>, mut told: String) -> String {
    let mut differ = |fewer: &[Value]| play(fewer).map_err(|difference| told = difference).is_err();
    let mut chunk = requests.len();
    while chunk > 0 {
        let mut from = 0;
        while from < requests.len() {
            let mut fewer = requests.clone();
            fewer.drain(from..requests.len().min(from + chunk));
            if differ(&fewer) { requests = fewer } else { from += chunk }
        }
        chunk /= 2;
    }
    for (at, part) in (0..requests.len()).flat_map(|at| ["if", "then", "else"].map(|it| (at, it))) {
        for left_out in (0..requests[at][part].as_array().map_or(0, Vec::len)).rev() {
            let mut fewer = requests.clone();
            fewer[at][part].as_array_mut().expect("it is one").remove(left_out);
            if differ(&fewer) {
                requests = fewer;
            }
        }
    }
    told
}

/// Asks empty servers one thing after the other, until they differ.
fn play(requests: &[Value]) -> Result<(), String> {
    let mut pair = ComparedServers::start();
    for request in requests {
        if request["op"] == "watch" {
            // Who has been told of this has been told all.
            let key = format!("{}last", text(&request["prefix"]));
            pair.ask(&json!({"op": "put", "key": key, "value": ""}))?;
        }
        pair.ask(request)?;
    }
    Ok(())
}

/// Both servers, each the only member of its cluster.
struct ComparedServers {
    etcd: EtcdProcess,
    distdb: LocalCluster,
    client: Client,
    /// The latest revision.
    latest: u64,
    /// The one up to which history was forgotten.
    compacted: u64,
    /// What was asked, and answered.
    told: String,
    /// Goes last: what is in it is in use.
    _dir: TempDir,
}

impl ComparedServers {
    fn start() -> Self {
        // In memory: nobody pulls the plug, and syncing would take most of the time.
        let dir = tempfile::Builder::new().prefix("distdb-etcd-").tempdir_in("/dev/shm");
        let dir = dir.expect("/dev/shm takes a directory");
        let etcd = EtcdProcess::start(dir.path());
        let mut distdb = LocalCluster::empty_in(dir.path().to_owned(), Mode::Raft, &[]);
        distdb.add();
        let client = distdb.client(0);
        Self { etcd, distdb, client, latest: 1, compacted: 0, told: String::new(), _dir: dir }
    }

    fn ask(&mut self, request: &Value) -> Result<(), String> {
        let request = plain(request, self.latest);
        if self.is_known_to_differ(&request) {
            return Ok(());
        }
        let etcd = self.ask_etcd(&request);
        let distdb = self.ask_distdb(&request);
        writeln!(self.told, "{request}\n    distdb: {distdb}").expect("a string takes all");
        if etcd != distdb {
            return Err(format!("{}    etcd:   {etcd}", self.told));
        }
        self.latest = etcd["revision"].as_u64().unwrap_or(self.latest);
        self.compacted = etcd["floor"].as_u64().unwrap_or(self.compacted);
        Ok(())
    }

    /// Whether they differ on purpose, because of what was forgotten.
    fn is_known_to_differ(&self, request: &Value) -> bool {
        match text(&request["op"]) {
            "compact" => request["revision"].as_u64() <= Some(self.compacted),
            "watch" => request["from"] == self.compacted,
            _ => false,
        }
    }

    fn ask_etcd(&self, request: &Value) -> Value {
        let (path, body) = translation::request(request);
        let told = self.etcd.post(&path, &body).expect("etcd answers");
        all(request, self.latest, told.map(|told| translation::answer(request, &told)))
    }

    fn ask_distdb(&mut self, request: &Value) -> Value {
        let mut watcher = (request["op"] == "watch").then(|| self.distdb.client(0));
        let client = watcher.as_mut().unwrap_or(&mut self.client);
        client.send(format!("{request}\n").as_bytes());
        let lines = iter::from_fn(|| client.line());
        let mut told = all(request, self.latest, lines.map(|line| answer(&line)));
        if request["op"] == "lease_revoke" {
            // etcd does not tell how many keys ended.
            told.as_object_mut().and_then(|members| members.remove("deleted"));
        }
        told
    }
}

/// The answer; of a watch, all that it tells up to the `latest` revision, or until it falls silent.
fn all(request: &Value, latest: u64, mut told: impl Iterator<Item = Value>) -> Value {
    let mut events = Vec::new();
    while events.last().is_none_or(|event: &Value| event["revision"] != latest) {
        let Some(mut next) = told.next() else { break };
        if request["op"] != "watch" || next["error"].is_string() {
            return plain(&next, latest);
        }
        if let Value::Array(some) = next["events"].take() {
            events.extend(some);
        }
    }
    plain(&json!({"events": events}), latest)
}

/// What a line of distdb says.
fn answer(line: &str) -> Value {
    let line: Value = serde_json::from_str(line).expect(line);
    match line["error"]["code"].as_str() {
        Some(code) => json!({"error": code}),
        None => line.get("result").unwrap_or(&line).clone(),
    }
}

/// With revisions told as numbers, and without what says nothing, or has no counterpart in etcd.
fn plain(value: &Value, latest: u64) -> Value {
    const DISTDB_ONLY: [&str; 7] =
        ["found", "next", "keys_count", "remaining_ms", "node", "uid", "user"];
    if let Value::Array(all) = value {
        return all.iter().map(|value| plain(value, latest)).collect();
    }
    let Value::Object(members) = value else { return value.clone() };
    if let Some(offset) = members.get("now").and_then(Value::as_i64) {
        return latest.saturating_add_signed(offset).max(1).into();
    }
    let says = |name: &str, value: &Value| {
        !value.is_null() && *value != false && !DISTDB_ONLY.contains(&name)
    };
    let members = members.iter().filter(|(name, value)| says(name, value));
    members.map(|(name, value)| (name.clone(), plain(value, latest))).collect()
}
