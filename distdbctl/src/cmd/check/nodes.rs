//! The nodes of the cluster under test, and the clients' connections to them.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use distdb_client::raw::Channel;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::reply::Header;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Hello;
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;

use crate::connect::client::connection::NodeConnection;
use crate::connect::client::{CliNodeClient, decode, sockets};
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

/// A node of the cluster under test.
#[derive(Debug)]
pub(super) struct CheckedNode {
    pub(super) name: NodeName,
    pub(super) path: PathBuf,
    /// The global flags that are used to connect to this node.
    pub(super) globals: GlobalFlags,
    /// Whether the node accepts injected link faults, which needs `--enable-faults`.
    pub(super) has_faults: bool,
}

/// Finds the nodes to check: those that the flags name, or else all in the runtime directory. Nodes
/// that don't answer are skipped.
pub(super) fn find(
    globals: &GlobalFlags,
    output: &CliOutputStreams,
) -> Result<Vec<CheckedNode>, CliError> {
    let mut nodes = Vec::new();
    let mut clusters = Vec::new();
    let mut silent = None;
    for path in sockets::named_or_all(globals)? {
        let hello: Hello =
            match CliNodeClient::at(globals, &path, globals.timeout).call(&Request::Hello) {
                Ok(hello) => hello,
                Err(error) => {
                    output.note(&format!("skipping a node: {error}"));
                    silent = Some(error);
                    continue;
                }
            };
        let has_faults = hello.features.iter().any(|feature| feature == "faults");
        clusters.push(hello.cluster);
        nodes.push(CheckedNode { name: hello.node, path, globals: globals.clone(), has_faults });
    }
    clusters.dedup();
    match silent {
        Some(error) if nodes.is_empty() => Err(error),
        Some(_) | None if clusters.len() > 1 => {
            let hint = "select the nodes of one cluster: --node node1,node2";
            Err(CliError::usage("the nodes belong to several clusters").with_hint(hint))
        }
        Some(_) | None => Ok(nodes),
    }
}

impl CheckedNode {
    pub(super) fn client(&self, timeout: Duration) -> CliNodeClient {
        CliNodeClient::at(&self.globals, &self.path, timeout)
    }

    /// Returns the id of the process behind the node's socket, from the peer credentials. Returns
    /// `None` unless that process is a `distdbd`.
    pub(super) fn pid(&self, timeout: Duration) -> Option<Pid> {
        let connection =
            NodeConnection::open(&self.globals, &self.path, Instant::now() + timeout).ok()?;
        let credentials = getsockopt(connection.connection(), sockopt::PeerCredentials).ok()?;
        let pid = credentials.pid();
        // Check the process's name: if systemd opened the socket, the credentials are systemd's.
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
        (name.trim_end() == "distdbd").then(|| Pid::from_raw(pid))
    }
}

/// The outcome of one request of a check, as far as the client can know it.
#[derive(Debug)]
pub(super) enum CheckRequestOutcome<R> {
    Answered(Header, R),
    /// The request certainly had no effect.
    Refused(CliError),
    /// The request may have taken effect, or may still do so.
    Unknown,
}

impl<R> CheckRequestOutcome<R> {
    /// Applies `convert` to the result of an answered request, and keeps any other outcome.
    pub(super) fn map<S>(self, convert: impl FnOnce(R) -> S) -> CheckRequestOutcome<S> {
        match self {
            Self::Answered(header, result) => {
                CheckRequestOutcome::Answered(header, convert(result))
            }
            Self::Refused(error) => CheckRequestOutcome::Refused(error),
            Self::Unknown => CheckRequestOutcome::Unknown,
        }
    }

    /// Returns the result, or `None` if the request was refused or its outcome is unknown.
    pub(super) fn answered(self) -> Option<R> {
        match self {
            Self::Answered(_, result) => Some(result),
            Self::Refused(_) | Self::Unknown => None,
        }
    }
}

/// One connection to each node of the cluster that `distdbctl check` tests. Requests are never
/// retried.
#[derive(Debug)]
pub(super) struct NodeClients {
    clients: Vec<CliNodeClient>,
}

impl NodeClients {
    pub(super) fn new(nodes: &[CheckedNode], timeout: Duration) -> Self {
        Self { clients: nodes.iter().map(|node| node.client(timeout)).collect() }
    }

    /// Sends a request once to the node with the index `node`, and classifies the outcome.
    pub(super) fn send<R: DeserializeOwned>(
        &mut self,
        node: usize,
        request: Request,
    ) -> CheckRequestOutcome<R> {
        let client = &mut self.clients[node];
        let is_write = request.is_write();
        let line = client.call_once(&Call::new(request), client.deadline());
        classify(line, is_write)
    }
}

fn classify<R: DeserializeOwned>(
    line: Result<Vec<u8>, CliError>,
    is_write: bool,
) -> CheckRequestOutcome<R> {
    match line.and_then(|line| decode::reply(&line)) {
        Ok(reply) => CheckRequestOutcome::Answered(
            reply.header,
            reply.result.expect("a successful reply has a result"),
        ),
        Err(error) if is_write && !is_surely_not_applied(&error) => CheckRequestOutcome::Unknown,
        Err(error) => CheckRequestOutcome::Refused(error),
    }
}

/// Whether a failed request certainly had no effect. If the error has an `applied` field, that
/// gives the answer. Otherwise, only two cases are certain: the request's condition was false, or
/// the request was never sent.
fn is_surely_not_applied(error: &CliError) -> bool {
    match (error.applied, error.code) {
        (Some(applied), _) => applied == Applied::No,
        (None, CliErrorCode::Node(code)) => code == ErrorCode::ConditionFailed,
        (None, CliErrorCode::Own(code)) => code != LocalErrorCode::Protocol,
    }
}

#[cfg(test)]
mod tests {
    use distdb_protocol::ops::reply;

    use super::*;

    fn outcome_of(error: &str, is_write: bool) -> &'static str {
        let line = format!(r#"{{"ok":false,"header":{{"node":"n"}},"error":{error}}}"#);
        match classify::<reply::Written>(Ok(line.into_bytes()), is_write) {
            CheckRequestOutcome::Answered(..) => "answered",
            CheckRequestOutcome::Refused(_) => "refused",
            CheckRequestOutcome::Unknown => "unknown",
        }
    }

    /// A write whose outcome is unknown must never be counted as refused.
    #[test]
    fn a_write_has_failed_only_where_the_node_says_so() {
        let error = |rest: &str| format!(r#"{{"code":"timeout","message":"late"{rest}}}"#);
        assert_eq!(outcome_of(&error(r#","applied":"no""#), true), "refused");
        assert_eq!(outcome_of(&error(r#","applied":"unknown""#), true), "unknown");
        assert_eq!(outcome_of(&error(r#","applied":"yes""#), true), "unknown");
        assert_eq!(outcome_of(&error(""), true), "unknown");
        assert_eq!(outcome_of(&error(""), false), "refused");
        assert_eq!(outcome_of("7", true), "unknown");
    }
}
