//! The plain GETs: version, health and metrics.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use common::ops::failure::ErrorCode;
use common::ops::request::{Call, Request};
use distdb_client::tokio::Client;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use serde::de::IgnoredAny;
use serde_json::json;

use crate::api::cluster::{self, CLUSTER_VERSION, VERSION};
use crate::api::kv;
use crate::daemon::{check_version, is_unfit};
use crate::metrics;
use crate::node::{Context, Leadership, Node};
use crate::wire::response::{Response, plain};

/// How long a probe waits for a majority. An election takes less.
const TIMEOUT: Duration = Duration::from_secs(2);

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// Answers a request that is no call. There is no `node` while the daemon does not serve.
pub(super) async fn answer(
    daemon: Client,
    node: Option<Arc<Node>>,
    head: Parts,
) -> Result<Response, Infallible> {
    let node = node.filter(|node| !node.stopping.is_cancelled());
    let context = node.map(|node| Context::new(&node, TIMEOUT));
    let has = |pair| head.uri.query().unwrap_or_default().split('&').any(|it| it == pair);
    let is_get = matches!(head.method, Method::GET | Method::HEAD);
    Ok(match if is_get { head.uri.path() } else { "" } {
        "/version" => {
            let text = format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"{CLUSTER_VERSION}"}}"#);
            plain(StatusCode::OK, JSON, text)
        }
        "/metrics" => {
            let is_led = |it: &Context| *it.node.leadership.borrow() == Leadership::Known;
            let text = metrics::render(context.is_some(), context.as_ref().is_some_and(is_led));
            plain(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text)
        }
        "/health" => {
            let needs =
                Needs { majority: !has("serializable=true"), space: !has("exclude=NOSPACE") };
            let (code, reason) = check(context, needs).await;
            let text = json!({ "health": code.is_success().to_string(), "reason": reason });
            plain(code, JSON, text.to_string())
        }
        "/livez" => match check_alive(&daemon).await {
            Ok(()) => plain(StatusCode::OK, TEXT, "ok\n".to_owned()),
            Err(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, TEXT, reason + "\n"),
        },
        "/readyz" => {
            let majority = !has("exclude=linearizable_read");
            let (code, reason) = check(context, Needs { majority, space: false }).await;
            plain(code, TEXT, if code.is_success() { "ok\n".to_owned() } else { reason + "\n" })
        }
        _ => plain(StatusCode::NOT_FOUND, TEXT, "404 page not found\n".to_owned()),
    })
}

/// Any answer will do: a restart does not help a node that is catching up, or busy.
async fn check_alive(daemon: &Client) -> Result<(), String> {
    let daemon = daemon.with_timeout(TIMEOUT);
    match daemon.request::<IgnoredAny>(Call::new(Request::Hello)).await {
        Err(error) if error.code() != Some(ErrorCode::Overloaded) => Err(error.to_string()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// What a probe asks for, beyond a daemon that answers.
#[derive(Debug, Clone, Copy)]
struct Needs {
    majority: bool,
    space: bool,
}

/// The status of HTTP, and the reason for a failure.
async fn check(context: Option<Context>, needs: Needs) -> (StatusCode, String) {
    let checked = async {
        let context = context.ok_or("the daemon is not serving")?;
        let status = cluster::node_status(&context).await.map_err(|it| it.to_string())?;
        if is_unfit(&status) {
            return Err(status.reason);
        }
        if needs.majority {
            check_version(&status)?;
        }
        if needs.space && context.node.lacks_space(&status) {
            return Err("ALARM NOSPACE".to_owned());
        }
        if needs.majority && *context.node.leadership.borrow() == Leadership::Lost {
            return Err("RAFT NO LEADER".to_owned());
        }
        if needs.majority {
            kv::catch_up(&context).await.map_err(|status| format!("RANGE ERROR:{status}"))?;
        }
        Ok(())
    };
    match checked.await {
        Ok(()) => (StatusCode::OK, String::new()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}
