//! Fetches the report of another member, on a connection of its own.

use common::cluster::hello::{Hello, Purpose};
use common::peer::frame::Kind;
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::cluster::Report;
use distdb_protocol::sizes::LINE_BYTES_MAX;
use tokio::sync::oneshot;

use crate::peers::handshake::{self, HandshakeError, TlsChannel};
use crate::peers::{PeerInput, SharedPeerState};

pub(crate) async fn fetch(
    node: NodeId,
    address: String,
    purpose: Purpose,
    shared: SharedPeerState,
) -> Result<Report, HandshakeError> {
    let ours = shared.view().with_purpose(purpose);
    let (mut channel, _) = handshake::dial(node, &address, &ours).await?;
    channel.hear_up_to(LINE_BYTES_MAX, |frame| frame.json_of(Kind::Report)).await
}

pub(crate) async fn give(
    mut channel: TlsChannel,
    theirs: &Hello,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let (answer, report) = oneshot::channel();
    let input = if theirs.asks_knowledge {
        PeerInput::Queried(answer)
    } else {
        PeerInput::Inspected(theirs.purpose, answer)
    };
    let _ = shared.inputs.send(input).await;
    let report = report.await.map_err(|_| HandshakeError::Ended)?;
    let fits = serde_json::to_vec(&report).is_ok_and(|json| json.len() < LINE_BYTES_MAX / 2);
    let report = if fits {
        report
    } else {
        Report { report: "the report is too long to forward; query that node directly".into() }
    };
    channel.say(Kind::Report, &report).await
}
