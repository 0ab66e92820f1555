//! Clients of etcd's API during a round. Their history through the gateways must be linearizable.
//!
//! An error counts as "not applied" if etcd's clients would interpret it that way and retry the
//! write. So a gateway that makes an unknown outcome look safe to retry breaks the history.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use distdb_store::check::linearizability::{self, STEPS_MAX, Verdict};
use distdb_store::check::revisions;
use distdb_store::history::{Action, Answer, History, Observed, Outcome};
use serde_json::{Value, json};

use crate::cluster::WAIT_TIME_MAX;
use crate::cluster::daemon::program;
use crate::sim::dice::Dice;
use crate::soak::wait_until;

/// The number of concurrent clients.
pub const CLIENTS: usize = 4;

/// Few keys, so that clients meet.
const KEYS: usize = 3;

/// The deadline that a client gives the gateway. It waits twice as long itself.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The mean pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(10);

/// The errors after which a client may assume that its write was not applied.
const NOT_APPLIED: [&str; 4] = [
    "etcdserver: no leader",
    "etcdserver: server stopped",
    "etcdserver: too many requests",
    "etcdserver: mvcc: database space exceeded",
];

/// A gateway beside each member, and the history of their clients.
#[derive(Debug)]
pub struct Gateways {
    processes: Vec<Child>,
    addresses: Vec<SocketAddr>,
    round: u64,
    began: Instant,
    history: Mutex<History>,
}

impl Gateways {
    /// Starts them, and waits until each one serves. Their logs are in `dir`.
    pub fn start(dir: &Path, sockets: &[PathBuf], round: u64) -> Self {
        let mut gateways = Self {
            processes: Vec::new(),
            addresses: Vec::new(),
            round,
            began: Instant::now(),
            history: Mutex::default(),
        };
        for (node, socket) in sockets.iter().enumerate() {
            let log = dir.join(format!("gateway{}.log", node + 1));
            let mut command = Command::new(program("distdb-etcd"));
            command.arg("--socket").arg(socket).stdin(Stdio::null());
            command.args(["--listen", "127.0.0.1:0", "--advertise", "none", "--insecure"]);
            command.stderr(File::create(&log).expect("the run has a directory"));
            gateways.processes.push(command.spawn().expect("distdb-etcd starts"));
            wait_until("a gateway serves", WAIT_TIME_MAX, || address_in(&log).is_some());
            gateways.addresses.extend(address_in(&log));
        }
        gateways
    }

    /// Runs one client until `is_over`.
    pub fn run(&self, client: usize, is_over: &AtomicBool) {
        let mut dice = Dice::new(self.round * CLIENTS as u64 + client as u64);
        let mut seen: [Option<String>; KEYS] = Default::default();
        for count in (0_u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let key = dice.below(KEYS);
            let fresh = format!("{client}.{count}");
            let action = match (dice.below(10), seen[key].take()) {
                (0..3, _) => Action::Put(fresh),
                (3..5, Some(from)) => Action::Swap { from, to: fresh },
                (9, _) => Action::Delete,
                _ => Action::Get,
            };
            seen[key] = self.ask(client, dice.pick(&self.addresses), key, &action);
            thread::sleep(dice.about(PAUSE));
        }
    }

    /// Reads each key through each gateway, and checks the history. Returns the number of its
    /// operations, and of those with an unknown outcome.
    ///
    /// # Panics
    ///
    /// If a gateway has ended or does not serve, or if the history is not linearizable.
    pub fn judge(&mut self) -> (u64, u64) {
        for process in &mut self.processes {
            assert_eq!(process.try_wait().expect("it is our child"), None, "a gateway has ended");
        }
        for (address, key) in self.addresses.iter().flat_map(|it| (0..KEYS).map(|key| (*it, key))) {
            wait_until("a gateway serves again", WAIT_TIME_MAX, || {
                self.ask(CLIENTS, address, key, &Action::Get);
                self.history().operations().last().is_some_and(|last| last.answer().is_some())
            });
        }
        let history = self.history();
        let verdict = linearizability::check(&history, STEPS_MAX);
        assert_eq!(verdict, Verdict::Linearizable, "the history through the gateways");
        revisions::check(&history).expect("the revisions through the gateways are in order");
        let all = history.operations();
        let unknown = all.iter().filter(|operation| operation.outcome == Outcome::Unknown);
        (all.len() as u64, unknown.count() as u64)
    }

    /// Sends a request and records it. Returns the value that the key is known to have had.
    fn ask(&self, client: usize, to: SocketAddr, key: usize, action: &Action) -> Option<String> {
        // A write with an unknown outcome may still arrive, so each round has its own keys.
        let key = format!("gateway/{}/{key}", self.round);
        let ticket = self.history().invoke(client, &key, action.clone(), self.began.elapsed());
        let (method, body) = request(&key, action);
        let outcome = match TcpStream::connect_timeout(&to, TIMEOUT) {
            Ok(stream) => post(stream, method, &body)
                .map_or(Outcome::Unknown, |answer| outcome(action, &answer, self.began.elapsed())),
            Err(_) => Outcome::Failed,
        };
        let value = match &outcome {
            Outcome::Known(Answer { observed: Observed::Got(value), .. }) => value.clone(),
            Outcome::Known(_) => action.value().map(str::to_owned),
            Outcome::Failed | Outcome::Unknown => None,
        };
        self.history().finish(ticket, outcome);
        value
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Gateways {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn address_in(log: &Path) -> Option<SocketAddr> {
    let text = fs::read_to_string(log).ok()?;
    text.split_once("listen=")?.1.split_once(' ')?.0.parse().ok()
}

/// The method and the body of the JSON API.
fn request(key: &str, action: &Action) -> (&'static str, Value) {
    let key = STANDARD.encode(key);
    let put = |value| json!({ "key": key, "value": STANDARD.encode(value) });
    match action {
        Action::Put(value) => ("put", put(value)),
        Action::Get => ("range", json!({ "key": key })),
        Action::Delete => ("deleterange", json!({ "key": key })),
        Action::Swap { from, to } => {
            let compare = json!({ "key": key, "target": "VALUE", "value": STANDARD.encode(from) });
            ("txn", json!({ "compare": [compare], "success": [{ "request_put": put(to) }] }))
        }
    }
}

/// The answer, if a complete one arrives in time.
fn post(mut stream: TcpStream, method: &str, body: &Value) -> Option<Value> {
    stream.set_read_timeout(Some(2 * TIMEOUT)).ok()?;
    let body = body.to_string();
    let timeout = TIMEOUT.as_millis();
    let headers = format!("Grpc-Timeout: {timeout}m\r\nContent-Length: {}", body.len());
    let request = format!("POST /v3/kv/{method} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
}

fn outcome(action: &Action, answer: &Value, returned: Duration) -> Outcome {
    if let Some(error) = answer["error"].as_str() {
        if NOT_APPLIED.contains(&error) {
            return Outcome::Failed;
        }
        assert_eq!(error, "etcdserver: request timed out", "the error of {action:?}");
        return Outcome::Unknown;
    }
    let number = |value: &Value| value.as_str().and_then(|text| text.parse::<u64>().ok());
    let revision = number(&answer["header"]["revision"]);
    let (observed, revision) = match action {
        Action::Swap { .. } if answer["succeeded"] != true => return Outcome::Failed,
        Action::Put(_) | Action::Swap { .. } => (Observed::Stored, revision),
        Action::Delete => {
            let existed = number(&answer["deleted"]).is_some();
            (Observed::Deleted { existed }, revision.filter(|_| existed))
        }
        Action::Get => {
            let pair = &answer["kvs"][0];
            let bytes = pair["value"].as_str().map(|it| STANDARD.decode(it).expect("it is base64"));
            let value = bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            (Observed::Got(value), number(&pair["mod_revision"]))
        }
    };
    Outcome::Known(Answer { returned, observed, revision })
}
