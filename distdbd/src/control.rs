//! The control socket: accepts clients, and serves their connections.
//!
//! ```text
//!  listener ──▶ reactor.rs ──▶ connection.rs: reader ──▶ ClientInput ──▶ driver
//!               reply_writer.rs: socket ◀── EncodedReplyLines ◀──────── ConnectedClients
//! ```

pub(crate) mod agent_clients;
pub(crate) mod clients;
pub(crate) mod connection;
pub(crate) mod limits;
pub(crate) mod line_separators;
pub(crate) mod metrics_port;
pub(crate) mod reactor;
mod reply_size;
mod reply_writer;
pub(crate) mod request_buffer;
pub(crate) mod served_stream;
pub(crate) mod socket;
mod transport;
pub(crate) mod tunnel_stream;
pub(crate) mod user_lookup;

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use common::step::RequestId;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::{Header, Reply, ReplyLine};
use distdb_protocol::ops::request::Call;
use distdb_service::probes::Probe;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::TaskTracker;

use crate::control::clients::ClientConnection;
use crate::control::limits::flow_control::ClientFlowControl;
use crate::control::limits::memory_budget::{ClientMemoryBudget, RequestPermits};
use crate::control::reactor::SocketReactor;
use crate::control::socket::ControlListener;
use crate::control::transport::ClientTransport;
use crate::control::user_lookup::UnixPeerCredentials;

/// The capacity of the channel from clients to the driver. While it is full, connections are not
/// read.
pub(crate) const INPUTS_MAX: usize = 1_024;

/// The pause after a failed `accept`, whose most likely cause is a lack of file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// An input to the driver from a client of the control socket, an agent, or the metrics port.
#[derive(Debug)]
pub(crate) enum ClientInput {
    /// A client has connected.
    Opened { connection: u64, client: Box<ClientConnection> },
    /// A client has sent a request. `taken` is what the request has reserved under the memory and
    /// fairness limits. `call` is boxed, because this enum is moved many times.
    Request { id: RequestId, call: Box<Call>, taken: RequestPermits },
    /// A background task or thread has finished a request.
    Answered { id: RequestId, outcome: Result<Reply, Failure> },
    /// An HTTP request for metrics or a health probe has arrived. The event loop sends back the
    /// response text: `Ok` on success, or `Err` with the reason why the probe fails.
    Scraped(Probe, oneshot::Sender<Result<String, String>>),
    /// A client has disconnected.
    Closed { connection: u64 },
}

impl ClientInput {
    /// The bytes of the memory budget that a request holds; 0 for other inputs.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Request { taken, .. } => taken.bytes,
            Self::Opened { .. }
            | Self::Answered { .. }
            | Self::Scraped(..)
            | Self::Closed { .. } => 0,
        }
    }
}

/// Accepts clients on the control socket, and starts to serve each.
pub(crate) struct ClientAcceptor {
    pub(crate) listener: ControlListener,
    pub(crate) reactor: Arc<SocketReactor>,
    pub(crate) node: NodeName,
    pub(crate) inputs: mpsc::Sender<ClientInput>,
    pub(crate) budget: Arc<ClientMemoryBudget>,
    /// The tasks that write replies. The shutdown waits for them.
    pub(crate) writers: TaskTracker,
}

impl ClientAcceptor {
    /// Accepts connections until the process ends.
    pub(crate) async fn accept(mut self) {
        let mut connection = 0;
        loop {
            let stream = match self.listener.accept().await {
                Ok(stream) => stream,
                Err(error) => {
                    tracing::warn!(%error, "can't accept a client");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            connection += 1;
            if let Err(error) = self.admit(stream, connection) {
                tracing::debug!(connection, %error, "can't serve a client");
            }
        }
    }

    /// Serves a client as the user that the kernel reports, or refuses the client if a connection
    /// limit is reached.
    fn admit(&self, stream: UnixStream, connection: u64) -> io::Result<()> {
        let peer = UnixPeerCredentials::of(&stream)?;
        let Some(flow) = ClientFlowControl::new(&self.budget, peer.credentials.uid) else {
            return stream.into_std()?.write_all(&too_many(&self.budget, self.node.clone()));
        };
        let transport = ClientTransport::Socket(self.reactor.add(stream, connection)?);
        let node = self.node.clone();
        let inputs = self.inputs.clone();
        let writers = self.writers.clone();
        tokio::spawn(connection::serve(transport, peer, flow, connection, node, inputs, writers));
        Ok(())
    }
}

/// Counts a client that is refused at a connection limit, and returns the error line to send to it.
pub(crate) fn too_many(budget: &ClientMemoryBudget, node: NodeName) -> Vec<u8> {
    budget.refused.fetch_add(1, Ordering::Relaxed);
    let message = "too many clients are connected, in total or for this user";
    let failure = Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100);
    let header = Header::of(node);
    let line = ReplyLine::<Reply>::new(None, header, Err(failure));
    let mut bytes = serde_json::to_vec(&line).expect("strings and numbers serialize");
    bytes.push(b'\n');
    bytes
}
