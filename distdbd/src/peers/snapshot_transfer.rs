//! The transfer of a snapshot between two nodes. It has its own connection, so that it does not
//! delay messages. Each side copies between file and socket, piece by piece, on its own thread.
//!
//! ```text
//!  sender                       receiver
//!    ├── hello, for a snapshot ───▶│
//!    │◀── hello ───────────────────┤
//!    ├── the frames of the file ──▶│ temporary file
//!    ├── no more ─────────────────▶│ check, sync, rename, read; the node takes it
//!    │◀── received ────────────────┤
//! ```

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use common::cluster::hello::{Hello, Purpose, Received, Relation};
use common::peer::frame::{self, Kind};
use common::storage::snapshot::SnapshotError;
use common::storage::{Owner, is_full};
use distdb_protocol::identity::NodeId;
use socket2::{SockRef, TcpKeepalive};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::disk::snapshot_file::{self, IncomingSnapshot};
use crate::fault::BandwidthLimit;
use crate::peers::handshake::{self, HandshakeError, TlsChannel};
use crate::peers::link::receive_progress::RECEIVING_INTERVAL;
use crate::peers::{ANY_LINK, PeerInput, PeerLinkClusterView, SharedPeerState};
use crate::tls::TlsSession;

/// A snapshot transfer fails if it makes no progress for this long. The core then starts a new
/// transfer.
const PROGRESS_TIME_MAX: Duration = Duration::from_secs(10);

/// The size of one read or write during a snapshot transfer.
const PIECE_BYTES: usize = 64 * 1024;

/// After sending a snapshot, the sender waits for the acknowledgement, and checks this often that
/// the receiver is still connected. The wait has no time limit, because the receiver first has to
/// load the whole snapshot.
const ANSWER_POLL: Duration = Duration::from_secs(1);

/// How often the sender of a snapshot reports its progress to the driver.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// Why a snapshot did not arrive.
#[derive(Debug, thiserror::Error)]
enum SnapshotTransferError {
    #[error("{0}")]
    Handshake(#[from] HandshakeError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Snapshot(#[from] SnapshotError),
    #[error("there is no snapshot")]
    None,
    #[error("the peer was removed, or an injected fault blocks the connection")]
    CutOff,
    #[error("the receiver's answer is invalid")]
    Answer,
    #[error("the receiver disconnected")]
    Gone,
    #[error("this node is shutting down, or the transfer thread failed")]
    Ended,
}

/// Sends the newest snapshot to a member, and reports the result to the driver.
pub(crate) fn send(to: NodeId, address: String, shared: SharedPeerState) {
    tokio::spawn(async move {
        let index = match dial_and_send(to, &address, &shared).await {
            Ok(index) => Some(index),
            Err(error) => {
                tracing::warn!(id = %to, address, %error, "snapshot transfer failed");
                None
            }
        };
        let _ = shared.inputs.send(PeerInput::SnapshotSent { to, index }).await;
    });
}

async fn dial_and_send(
    to: NodeId,
    address: &str,
    shared: &SharedPeerState,
) -> Result<u64, SnapshotTransferError> {
    let ours = shared.view().with_purpose(Purpose::Snapshot);
    let (channel, theirs) = handshake::dial(to, address, &ours).await?;
    let link = SnapshotConnection::new(channel, &theirs, shared)?;
    let files = shared.files.clone();
    let cluster = ours.hello.cluster;
    let owner =
        Owner { cluster: cluster.ok_or(SnapshotTransferError::None)?, node: ours.hello.node };
    let view = shared.views();
    let is_connected =
        move || view.borrow().members.get(&to).is_some_and(|member| member.linked_at.is_some());
    let inputs = shared.inputs.clone();
    let report = move |bytes| drop(inputs.try_send(PeerInput::SnapshotBytes(to, bytes)));
    let sending = tokio::task::spawn_blocking(move || {
        let index = files.newest_snapshot()?.ok_or(SnapshotTransferError::None)?;
        link.send(index, snapshot_file::frames(&files.path, owner, index)?, is_connected, report)?;
        Ok(index)
    });
    sending.await.unwrap_or(Err(SnapshotTransferError::Ended))
}

/// Receives a snapshot from the leader, unless another one is being received.
pub(crate) fn receive(
    channel: TlsChannel,
    theirs: &Hello,
    ours: &PeerLinkClusterView,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let (Some(cluster), true) = (ours.hello.cluster, ours.leader == Some(theirs.node)) else {
        return Err(HandshakeError::NoLeader);
    };
    let permit = Arc::clone(&shared.receiving).try_acquire_owned();
    let permit = permit.map_err(|_| HandshakeError::Busy)?;
    let owner = Owner { cluster, node: ours.hello.node };
    let link = SnapshotConnection::new(channel, theirs, shared)?;
    tokio::spawn(receive_and_acknowledge(link, theirs.clone(), owner, permit, shared.clone()));
    Ok(())
}

/// Creates the semaphore that admits one incoming snapshot at a time, since each takes disk space
/// and memory.
pub(super) fn receiving() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(1))
}

async fn receive_and_acknowledge(
    mut link: SnapshotConnection,
    Hello { node: from, name, clock, .. }: Hello,
    owner: Owner,
    permit: OwnedSemaphorePermit,
    shared: SharedPeerState,
) {
    let files = shared.files.clone();
    let inputs = shared.inputs.clone();
    let receiving = tokio::task::spawn_blocking(move || {
        let mut incoming = IncomingSnapshot::begin(&files.path, owner, files.sync)?;
        // Tell the driver that the leader is alive whenever snapshot bytes arrive. On a slow link,
        // the snapshot may delay the leader's heartbeats.
        let notify = || drop(inputs.try_send(PeerInput::Receiving { from, serial: ANY_LINK }));
        link.receive(&mut incoming, notify)?;
        Ok::<_, SnapshotTransferError>((incoming.length()?, incoming.finish()?, link))
    });
    let outcome = match receiving.await.unwrap_or(Err(SnapshotTransferError::Ended)) {
        Ok((length, snapshot, link)) => {
            let index = snapshot.last.index.0;
            let input = PeerInput::SnapshotReceived { snapshot: Box::new(snapshot), clock, length };
            let handed = shared.inputs.send(input).await;
            handed.map_err(|_| SnapshotTransferError::Ended).and_then(|()| link.acknowledge(index))
        }
        Err(error) => Err(error),
    };
    let lacks_space = matches!(
        &outcome,
        Err(SnapshotTransferError::Io(error)
            | SnapshotTransferError::Snapshot(SnapshotError::Io(error)))
            if is_full(error)
    );
    shared.lacks_space.store(lacks_space, Ordering::Relaxed);
    if let Err(error) = outcome {
        tracing::warn!(peer = %name, %error, "snapshot transfer failed");
    }
    drop(permit);
}

/// The connection of a snapshot transfer. Its operations block, so it needs its own thread.
struct SnapshotConnection {
    stream: TcpStream,
    tls: TlsSession,
    /// Bytes that were decrypted, but not consumed yet.
    rest: BytesMut,
    is_cut_off: Box<dyn Fn() -> bool + Send>,
    /// Returns the bandwidth limit that an injected fault currently sets, if any.
    rate: Box<dyn Fn() -> Option<BandwidthLimit> + Send>,
}

impl SnapshotConnection {
    fn new(
        TlsChannel { stream, tls, rest, .. }: TlsChannel,
        peer: &Hello,
        shared: &SharedPeerState,
    ) -> io::Result<Self> {
        let stream = stream.into_std()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(PROGRESS_TIME_MAX))?;
        stream.set_write_timeout(Some(PROGRESS_TIME_MAX))?;
        // Enable TCP keepalives. The sender waits for the snapshot's acknowledgement for as long as
        // its main link to the peer is up. If only this separate connection died, it would
        // otherwise wait for ever.
        let probes =
            TcpKeepalive::new().with_time(PROGRESS_TIME_MAX).with_interval(ANSWER_POLL * 5);
        SockRef::from(&stream).set_tcp_keepalive(&probes)?;
        let faults = shared.faults.clone();
        let name = peer.name.clone();
        let rate = Box::new(move || faults.rate(&name));
        let node = peer.node;
        let name = peer.name.clone();
        let shared = shared.clone();
        let is_cut_off = Box::new(move || {
            shared.faults.is_cut_off(&name)
                || shared.view.borrow().relations.get(&node) == Some(&Relation::Removed)
        });
        Ok(Self { stream, tls, rest, is_cut_off, rate })
    }

    fn check_peer(&self) -> Result<(), SnapshotTransferError> {
        if (self.is_cut_off)() { Err(SnapshotTransferError::CutOff) } else { Ok(()) }
    }

    /// Sends the snapshot in `file` from its current position; deleting the file meanwhile does no
    /// harm. Periodically calls `report` with the bytes sent. Then waits for the receiver's
    /// acknowledgement, as long as `is_connected` returns true.
    fn send(
        mut self,
        index: u64,
        mut file: File,
        is_connected: impl Fn() -> bool,
        report: impl Fn(u64),
    ) -> Result<(), SnapshotTransferError> {
        let mut piece = vec![0; PIECE_BYTES];
        let mut sent = 0;
        let mut reported_at = Instant::now();
        loop {
            let rate = (self.rate)();
            let length = rate.map_or(PIECE_BYTES, BandwidthLimit::slice_bytes).min(PIECE_BYTES);
            let length = file.read(&mut piece[..length])?;
            if length == 0 {
                break;
            }
            self.check_peer()?;
            self.stream.write_all(&self.tls.seal(&piece[..length]))?;
            sent += length as u64;
            if reported_at.elapsed() >= REPORT_INTERVAL {
                reported_at = Instant::now();
                report(sent);
            }
            if let Some(rate) = rate {
                std::thread::sleep(rate.time_for(length));
            }
        }
        self.stream.shutdown(Shutdown::Write)?;
        self.await_acknowledgement(index, is_connected)
    }

    fn await_acknowledgement(
        mut self,
        index: u64,
        is_connected: impl Fn() -> bool,
    ) -> Result<(), SnapshotTransferError> {
        self.stream.set_read_timeout(Some(ANSWER_POLL))?;
        let mut piece = [0; ANSWER_BYTES_MAX];
        while is_connected() {
            self.check_peer()?;
            let frame = frame::decode(&self.rest, ANSWER_BYTES_MAX);
            if let Some(frame) = frame.map_err(|_| SnapshotTransferError::Answer)? {
                let is_acknowledged = frame.kind == Kind::Received
                    && frame.json::<Received>() == Ok(Received { index });
                return if is_acknowledged { Ok(()) } else { Err(SnapshotTransferError::Answer) };
            }
            match self.stream.read(&mut piece) {
                Ok(0) => return Err(SnapshotTransferError::Answer),
                Ok(length) => self.tls.open(&piece[..length], &mut self.rest)?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(SnapshotTransferError::Gone)
    }

    /// Writes the received snapshot to `incoming`, beginning with the bytes that came with the
    /// hello. Calls `notify` periodically while bytes arrive.
    fn receive(
        &mut self,
        incoming: &mut IncomingSnapshot,
        notify: impl Fn(),
    ) -> Result<(), SnapshotTransferError> {
        let mut piece = vec![0; PIECE_BYTES];
        let mut notified_at = Instant::now();
        loop {
            incoming.write(&self.rest)?;
            self.rest.clear();
            let length = self.stream.read(&mut piece)?;
            if length == 0 {
                return Ok(());
            }
            self.check_peer()?;
            self.tls.open(&piece[..length], &mut self.rest)?;
            if notified_at.elapsed() >= RECEIVING_INTERVAL {
                notified_at = Instant::now();
                notify();
            }
        }
    }

    fn acknowledge(mut self, index: u64) -> Result<(), SnapshotTransferError> {
        let mut bytes = Vec::new();
        frame::encode_json(Kind::Received, &Received { index }, &mut bytes);
        // The socket is in blocking mode, but this write returns at once, because the small frame
        // fits into the socket's buffer.
        Ok(self.stream.write_all(&self.tls.seal(&bytes))?)
    }
}

/// The size limit of the frame that acknowledges a snapshot.
const ANSWER_BYTES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::path::Path;
    use std::thread;

    use common::consensus::configuration::Configuration;
    use common::modes::raft::snapshot::Snapshot;
    use distdb_protocol::identity::{ClusterId, NodeName};
    use distdb_protocol::key::Key;
    use distdb_protocol::modes::Mode;
    use distdb_protocol::term::{EntryId, Index, Term};
    use distdb_store::kv::state::State;
    use distdb_store::kv::store::Writing;

    use super::*;
    use crate::tls::tests::{key, pair};

    const OWNER: Owner = Owner { cluster: ClusterId(1), node: NodeId(2) };
    const RECEIVER: Owner = Owner { node: NodeId(3), ..OWNER };

    fn name() -> NodeName {
        "node2".parse().expect("a name")
    }

    /// A snapshot with several pieces.
    fn written(dir: &Path) -> Snapshot {
        let mut state = State::new(Mode::Raft);
        for n in 0..2_000 {
            let key = Key::try_from(format!("key{n}").as_str()).expect("a key");
            let writing = Writing { value: &[5; 100], lease: None, revision: n + 1 };
            state.store.put(&key, writing);
        }
        let last = EntryId { term: Term(1), index: Index(7) };
        let snapshot = Snapshot {
            last,
            configuration: Configuration::alone(NodeId(2), name(), key().public),
            state,
        };
        snapshot_file::write(dir, OWNER, &snapshot, false).expect("free space");
        snapshot
    }

    fn connected() -> (SnapshotConnection, SnapshotConnection) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        let (client, server) = pair(&key(), &key()).expect("a handshake");
        let transfer = |stream, tls| SnapshotConnection {
            stream,
            tls,
            rest: BytesMut::new(),
            is_cut_off: Box::new(|| false),
            rate: Box::new(|| None),
        };
        let dialler = TcpStream::connect(address).expect("it listens");
        let (accepted, _) = listener.accept().expect("it was dialled");
        (transfer(dialler, client), transfer(accepted, server))
    }

    /// R18: a snapshot is acknowledged only when it is complete, and on the receiver's disk.
    #[test]
    fn r18_a_snapshot_is_acknowledged_when_it_is_whole() {
        let dir = tempfile::tempdir().expect("a directory");
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        std::fs::create_dir(&from).expect("made");
        std::fs::create_dir(&to).expect("made");
        let sent = written(&from);
        let (sender, mut receiver) = connected();
        let file = snapshot_file::frames(&from, OWNER, 7).expect("its own");
        let sending = thread::spawn(move || sender.send(7, file, || true, drop));
        let mut incoming = IncomingSnapshot::begin(&to, RECEIVER, false).expect("free space");
        receiver.receive(&mut incoming, || ()).expect("it comes");
        let received = incoming.finish().expect("whole");
        assert_eq!((received.last, received.state), (sent.last, sent.state));
        assert!(!sending.is_finished(), "it has not been acknowledged");
        receiver.acknowledge(7).expect("space in the socket");
        sending.join().expect("no panic").expect("acknowledged");
    }

    /// S3: if the sender dies, nothing is left of the snapshot, and no success is reported.
    #[test]
    fn s3_a_snapshot_that_breaks_off_is_neither_kept_nor_acknowledged() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut sender, mut receiver) = connected();
        sender.stream.write_all(&sender.tls.seal(b"not all")).expect("space in the socket");
        drop(sender);
        let mut incoming =
            IncomingSnapshot::begin(dir.path(), RECEIVER, false).expect("free space");
        receiver.receive(&mut incoming, || ()).expect("it comes");
        assert!(incoming.finish().is_err());
        assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0);
    }
}
