//! Passes the requests of the metrics port to the driver.

use std::net::SocketAddr;

use anyhow::Context;
use distdb_service::probes::{self, Probe};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use crate::control::ClientInput;

/// Binds the address of `--metrics`; `None` without that flag.
pub(crate) async fn listen(address: Option<SocketAddr>) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| format!("can't serve metrics on {address}"))?;
    tracing::info!(address = %listener.local_addr()?, "serving metrics");
    if !address.ip().is_loopback() {
        tracing::warn!(
            "anyone who can reach {address} can read the metrics; they contain no keys or values"
        );
    }
    Ok(Some(listener))
}

pub(crate) async fn serve(
    listener: Option<TcpListener>,
    inputs: mpsc::WeakSender<ClientInput>,
    open_max: usize,
) {
    let Some(listener) = listener else { return };
    probes::serve(listener, open_max, move |probe| forward(inputs.clone(), probe)).await;
}

async fn forward(inputs: mpsc::WeakSender<ClientInput>, probe: Probe) -> Result<String, String> {
    let (answer, text) = oneshot::channel();
    let forwarded = async {
        inputs.upgrade()?.send(ClientInput::Scraped(probe, answer)).await.ok()?;
        text.await.ok()
    };
    forwarded.await.unwrap_or_else(|| Err("the node is stopping".to_owned()))
}
