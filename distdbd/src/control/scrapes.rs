//! Passes the requests of the metrics port to the driver.

use distdb_process::probes::{self, Probe};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use crate::control::ClientInput;

pub(crate) async fn serve(
    listener: Option<TcpListener>,
    inputs: mpsc::WeakSender<ClientInput>,
    open_max: usize,
) {
    let Some(listener) = listener else { return };
    probes::serve(listener, open_max, move |probe| ask(inputs.clone(), probe)).await;
}

async fn ask(inputs: mpsc::WeakSender<ClientInput>, probe: Probe) -> Result<String, String> {
    let (answer, text) = oneshot::channel();
    let asked = async {
        inputs.upgrade()?.send(ClientInput::Scraped(probe, answer)).await.ok()?;
        text.await.ok()
    };
    asked.await.unwrap_or_else(|| Err("the node is stopping".to_owned()))
}
