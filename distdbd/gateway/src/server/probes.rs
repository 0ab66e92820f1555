//! Answers the plain HTTP GET requests: `/version`, `/metrics`, `/health`, `/livez` and `/readyz`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use distdb_client::tokio::Client;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::{MemberProgress, Status as NodeStatus};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use serde::de::IgnoredAny;
use serde_json::json;

use crate::api::version;
use crate::api::{cluster, kv, permissions};
use crate::daemon::is_unfit;
use crate::metrics;
use crate::node::leader_monitor::LeaderPresence;
use crate::node::{CallContext, NodeHandle};
use crate::server::scrape::scrape;
use crate::wire::response::{HttpResponse, plain};

/// How long a health probe waits for the daemon or a majority. This is longer than an election
/// takes.
const TIMEOUT: Duration = Duration::from_secs(2);

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// Answers an HTTP request that is not an etcd call. `node` is `None` while the daemon is not
/// serving.
pub(super) async fn answer(
    daemon: Client,
    node: Option<Arc<NodeHandle>>,
    head: Parts,
) -> Result<HttpResponse, Infallible> {
    let node = node.filter(|node| !node.stopping.is_cancelled());
    let context = node.map(|node| CallContext::new(&node, TIMEOUT));
    let query = || head.uri.query().unwrap_or_default().split('&');
    let has = |pair: &str| query().any(|given| given == pair);
    let is_get = matches!(head.method, Method::GET | Method::HEAD);
    Ok(match if is_get { head.uri.path() } else { "" } {
        "/version" => plain(StatusCode::OK, JSON, version::json()),
        "/metrics" => {
            let text = scrape(&daemon, context.as_ref().map(|context| &*context.node)).await;
            plain(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text)
        }
        "/health" => {
            let needs = ProbeRequirements {
                majority: !has("serializable=true"),
                space: !has("exclude=NOSPACE"),
                vote: false,
                permission: !has("serializable=true"),
            };
            health(&daemon, context.as_ref(), needs).await
        }
        path => {
            let is_meant =
                |(probe, name, check): &(&str, &str, HealthCheck)| match path.strip_prefix(probe) {
                    // Plain `/readyz` skips `HealthCheck::Voter`, which is etcd's `non_learner`
                    // check. Unlike an etcd learner, a non-voting distdb member serves all calls,
                    // and so counts as ready.
                    Some("") => *check != HealthCheck::Voter && !has(&format!("exclude={name}")),
                    rest => rest.and_then(|rest| rest.strip_prefix('/')) == Some(name),
                };
            let checks: Vec<_> = CHECKS.into_iter().filter(is_meant).collect();
            if checks.is_empty() && !matches!(path, "/livez" | "/readyz") {
                return Ok(plain(StatusCode::NOT_FOUND, TEXT, "404 page not found\n".to_owned()));
            }
            let is_verbose = query().any(|pair| pair.split('=').next() == Some("verbose"));
            run_checks(&checks, is_verbose, &daemon, context).await
        }
    })
}

/// Answers `/health`. With `serializable=true` it needs no majority, and acts as a liveness probe,
/// which is how kubeadm has used it.
async fn health(
    daemon: &Client,
    context: Option<&CallContext>,
    needs: ProbeRequirements,
) -> HttpResponse {
    let outcome = match context {
        None if !needs.majority => check_unopened(daemon).await,
        Some(_) | None => check(context, needs).await,
    };
    let (code, counter) = match outcome {
        Ok(()) => (StatusCode::OK, &metrics::HEALTH_SUCCESSES),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, &metrics::HEALTH_FAILURES),
    };
    counter.add(1);
    let reason = outcome.err().unwrap_or_default();
    let text = json!({ "health": code.is_success().to_string(), "reason": reason });
    plain(code, JSON, text.to_string())
}

/// Answers a liveness probe while the gateway is not serving etcd clients. The probe passes if the
/// node is just waiting for a majority or catching up, because a restart would only delay that.
async fn check_unopened(daemon: &Client) -> Result<(), String> {
    let daemon = daemon.with_timeout(TIMEOUT);
    let answer = daemon.request::<NodeStatus>(Call::new(Request::Status)).await;
    let status =
        answer.map_err(|error| error.to_string())?.0.result.expect("a success has a result");
    let is_stuck = is_unfit(&status) && status.progress != Some(MemberProgress::CatchingUp);
    let is_sound = status.cluster.is_some() && !status.disk_full && !is_stuck;
    is_sound.then_some(()).ok_or(status.reason)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HealthCheck {
    Alive,
    Serving,
    Majority,
    Voter,
}

/// The checks behind `/livez` and `/readyz`. Each entry has the URL path, etcd's name for the
/// check, and what the gateway tests for it.
///
/// `data_corruption` tests only that the daemon is serving, because a node stops serving if its
/// data differs from that of its peers.
const CHECKS: [(&str, &str, HealthCheck); 5] = [
    ("/livez", "serializable_read", HealthCheck::Alive),
    ("/readyz", "serializable_read", HealthCheck::Serving),
    ("/readyz", "data_corruption", HealthCheck::Serving),
    ("/readyz", "linearizable_read", HealthCheck::Majority),
    ("/readyz", "non_learner", HealthCheck::Voter),
];

/// Runs `checks` in order until one fails, and builds the response in etcd's text format.
async fn run_checks(
    checks: &[(&str, &str, HealthCheck)],
    is_verbose: bool,
    daemon: &Client,
    context: Option<CallContext>,
) -> HttpResponse {
    let mut lines = String::new();
    for (_, name, kind) in checks {
        let needs = ProbeRequirements {
            majority: *kind == HealthCheck::Majority,
            space: false,
            vote: *kind == HealthCheck::Voter,
            permission: *kind != HealthCheck::Voter,
        };
        let outcome = match kind {
            HealthCheck::Alive => check_alive(daemon).await,
            HealthCheck::Serving | HealthCheck::Majority | HealthCheck::Voter => {
                check(context.as_ref(), needs).await
            }
        };
        if let Err(reason) = outcome {
            let text =
                if is_verbose { format!("{lines}[-]{name} failed: {reason}") } else { reason };
            return plain(StatusCode::SERVICE_UNAVAILABLE, TEXT, text + "\n");
        }
        lines.extend(is_verbose.then(|| format!("[+]{name} ok\n")));
    }
    plain(StatusCode::OK, TEXT, lines + "ok\n")
}

/// Checks that the daemon answers at all, even if only to say that it is overloaded. A restart
/// would not help a node that is catching up or busy.
async fn check_alive(daemon: &Client) -> Result<(), String> {
    let daemon = daemon.with_timeout(TIMEOUT);
    match daemon.request::<IgnoredAny>(Call::new(Request::Hello)).await {
        Err(error) if error.code() != Some(ErrorCode::Overloaded) => Err(error.to_string()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The conditions that a health probe checks, besides that the daemon is serving. Each `true` field
/// adds one.
#[derive(Debug, Clone, Copy)]
struct ProbeRequirements {
    majority: bool,
    space: bool,
    vote: bool,
    /// Whether the probe fails if the gateway's Unix user may not access any key. This is `false`
    /// for liveness probes, because restarting the gateway would not fix the permissions.
    permission: bool,
}

async fn check(context: Option<&CallContext>, needs: ProbeRequirements) -> Result<(), String> {
    let context = context.ok_or("the daemon is not serving")?;
    let status = cluster::node_status(context).await.map_err(|error| error.to_string())?;
    if is_unfit(&status) {
        return Err(status.reason);
    }
    if needs.permission {
        permissions::check_any(context).await?;
    }
    if needs.vote && !cluster::votes(&status.role) {
        return Err("the member has no vote".to_owned());
    }
    if needs.space && context.node.lacks_space(&status) {
        return Err("ALARM NOSPACE".to_owned());
    }
    if needs.majority && context.node.leader.presence() == LeaderPresence::Lost {
        return Err("RAFT NO LEADER".to_owned());
    }
    if needs.majority {
        kv::catch_up(context).await.map_err(|status| format!("RANGE ERROR:{status}"))?;
    }
    Ok(())
}
