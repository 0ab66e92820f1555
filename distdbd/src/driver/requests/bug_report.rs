//! The data that a node provides for a bug report, to a client or to another member.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::{fs, io};

use common::cluster::hello::Purpose;
use common::step::RequestId;
use distdb_protocol::access::User;
use distdb_protocol::ops::admin::{Inspect, Recent};
use distdb_protocol::ops::cluster::Report;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::Reply;
use serde_json::{Value, json};

use crate::args::DaemonArgs;
use crate::control::ClientInput;
use crate::driver::Driver;
use crate::peers::remote_report;

/// A bug report contains at most this many trace events, and at most this many log lines.
const LINES_MAX: usize = 200;

/// The most events about changes of peer links, Raft roles and membership that are sent to
/// `distdbctl top`.
const STATE_CHANGES_MAX: usize = 32;

/// The most connected Unix users that a bug report lists.
const USERS_MAX: usize = 50;
/// A bug report names the programs that each Unix user has connected to the node. It looks up the
/// names of at most this many processes per user.
const PROCESSES_MAX: usize = 20;

/// Log lines in a report are cut to this length.
const LINE_BYTES_MAX: usize = 1_024;

/// The text fields of trace events that never contain stored keys or values. They are kept when
/// keys are redacted from a bug report.
const FIELDS_WITHOUT_KEYS: [&str; 10] =
    ["ev", "node", "node_id", "peer", "from", "to", "leader", "donor", "ballot", "how"];

static RECENT_LOG_LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// A log destination that keeps the last lines in memory for bug reports. Each write must be one
/// line.
pub(crate) struct RecentLogLines;

impl io::Write for RecentLogLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut lines = RECENT_LOG_LINES.lock().expect("no holder panics");
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        let kept = &line[..line.len().min(LINE_BYTES_MAX)];
        lines.push_back(String::from_utf8_lossy(kept.trim_ascii_end()).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the daemon's flags for a bug report, without those that could reveal a secret. `--join`
/// and `--secret-file` are always omitted. `--join-file` is omitted if no such file exists, since
/// the operator may have passed a token instead of a path.
pub(crate) fn settings(args: &DaemonArgs) -> Vec<String> {
    let join = Vec::new();
    let join_file = args.join_file.clone().filter(|path| path.exists());
    let shown = format!("{:?}", DaemonArgs { join, join_file, secret_file: None, ..args.clone() });
    let fields = shown.trim_start_matches("DaemonArgs { ").trim_end_matches(" }");
    fields
        .split(", ")
        .filter(|field| !field.starts_with("secret_file:"))
        .map(str::to_owned)
        .collect()
}

impl Driver {
    /// Answers an `inspect` request, which collects a member's data for a bug report or for `top`.
    /// Returns `None` if the data must be fetched from another member; the answer then comes later.
    pub(super) fn inspect(
        &self,
        id: RequestId,
        params: &Inspect,
    ) -> Option<Result<Reply, Failure>> {
        let own = self.node.hello().name;
        let has_keys = params.keys || params.activity;
        let purpose = if params.activity { Purpose::Activity } else { Purpose::Report };
        let to_reply =
            move |report| Reply::Report(if has_keys { report } else { without_keys(report) });
        let Some(name) = params.member.as_deref().filter(|name| *name != own.as_str()) else {
            return Some(Ok(to_reply(self.own_report(purpose))));
        };
        let Some(member) = self.node.other_members().find(|member| member.name.as_str() == name)
        else {
            return Some(Err(Failure::new(ErrorCode::NotFound, "no member has that name")));
        };
        let shared = self.peers.shared().clone();
        let fetched = remote_report::fetch(member.id, member.address.clone(), purpose, shared);
        let answers = self.answers.clone();
        let name = member.name.clone();
        tokio::spawn(async move {
            let silent =
                |error| Failure::new(ErrorCode::Timeout, format!("can't reach {name}: {error}"));
            let outcome = fetched.await.map(to_reply).map_err(silent);
            // Sending fails only while the process is exiting.
            let _ = answers.send(ClientInput::Answered { id, outcome }).await;
        });
        None
    }

    pub(crate) fn own_report(&self, purpose: Purpose) -> Report {
        let recent = Recent { last: None, limit: Some(LINES_MAX) };
        let mut report = if purpose == Purpose::Activity {
            let changes = self.event_sink.state_changes(STATE_CHANGES_MAX);
            json!({ "activity": self.activity(), "news": changes, "findings": self.findings() })
        } else {
            json!({
                "version": env!("CARGO_PKG_VERSION"),
                "settings": self.settings,
                "users": self.connected_users(),
                "trace": self.event_sink.recent(self.origin.elapsed(), recent),
                "log": *RECENT_LOG_LINES.lock().expect("no holder panics"),
            })
        };
        let own = self.node.header().node;
        for (name, outcome) in self.node.overview_with(self.now(), self.host_facts()) {
            let outcome = outcome.map(|reply| self.fencing.amend(&own, reply));
            report[name] = outcome.map_or_else(|failure| json!(failure), |reply| json!(reply));
        }
        Report { report }
    }

    /// Lists the connected Unix users who are not privileged, with the names of their programs.
    /// Under systemd the program names are empty, because the daemon can't read them.
    fn connected_users(&self) -> Vec<Value> {
        let mut users = BTreeMap::new();
        for (user, peer) in self.clients.unprivileged_users() {
            let (_, pids) = users.entry(peer.uid).or_insert_with(|| (user, BTreeSet::new()));
            pids.insert(peer.pid);
        }
        let describe = |(user, pids): (&User, BTreeSet<_>)| {
            let program = |pid| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            let programs = pids.into_iter().take(PROCESSES_MAX).map(program);
            let programs: BTreeSet<_> = programs.map(|name| name.trim_end().to_owned()).collect();
            json!({ "user": user.actor.user(), "names": user.names, "programs": programs })
        };
        users.into_values().take(USERS_MAX).map(describe).collect()
    }
}

fn without_keys(Report { mut report }: Report) -> Report {
    for mode in list(&mut report, "/status/modes").filter_map(Value::as_object_mut) {
        mode.remove("prefix");
    }
    for event in list(&mut report, "/trace/events").filter_map(Value::as_object_mut) {
        event.retain(|name, value| {
            value.is_number()
                || value.is_boolean()
                || value.is_string() && FIELDS_WITHOUT_KEYS.contains(&&**name)
        });
    }
    for line in list(&mut report, "/log") {
        // Redact stored keys from the log lines. Only audit log lines contain keys, in their last
        // field, `what`, so cut the line there.
        if let Value::String(line) = line
            && let Some(at) =
                [" what=", "\"what\":"].iter().filter_map(|field| line.find(field)).min()
        {
            line.truncate(at);
        }
    }
    Report { report }
}

fn list<'a>(report: &'a mut Value, path: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    report.pointer_mut(path).and_then(Value::as_array_mut).into_iter().flatten()
}
