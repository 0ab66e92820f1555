//! etcd's Snapshot call. It streams a distdb backup instead of a bbolt file, and ends it with the
//! padding and SHA-256 hash that etcd's clients expect.
//!
//! The size is unknown in advance, because the backup is compressed while it is sent.

use std::time::Duration;

use bytes::Bytes;
use distdb_client::Config;
use distdb_client::tokio::NodeLineReader;
use distdb_protocol::client::decode;
use distdb_protocol::ops::backup::{BackedUp, Backup, BackupMore, BackupPiece};
use distdb_protocol::ops::bytes::Base64Bytes;
use distdb_protocol::ops::frame;
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::request::{Call, Request};
use distdb_store::backup::format::etcd_padding;
use ring::digest::{self, SHA256, SHA256_OUTPUT_LEN};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use crate::api::version;
use crate::node::CallContext;
use crate::proto::{SnapshotRequest, SnapshotResponse};
use crate::status::{Code, Status};
use crate::wire::requests::RequestReader;
use crate::wire::response::ResponseSink;

/// Limits the gateway to two concurrent etcd Snapshot calls. Each uses one of the daemon's four
/// slots for backups. The rest stay free, so that distdb's own continuous backup does not have to
/// wait.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// The timeout for each chunk of an etcd snapshot. It applies to the daemon producing the chunk,
/// and to the client reading it.
const PIECE_TIME_MAX: Duration = Duration::from_secs(60);

/// How long a snapshot waits for a majority. This is longer than an election takes.
const MAJORITY_TIME_MAX: Duration = Duration::from_secs(2);

const UNHASHED_PIECES_MAX: usize = 8;

pub(crate) async fn snapshot(
    context: CallContext,
    mut requests: RequestReader,
    mut sink: ResponseSink,
) -> Result<(), Status> {
    let SnapshotRequest {} = requests.only().await?;
    let _running = RUNNING.acquire().await.expect("it is never closed");
    let config = &context.node.settings.config;
    let (lines, writer) = NodeLineReader::open(config, &mut 0)?;
    let mut source = BackupChunkReader { config, lines, writer };
    let (mut piece, is_current) = source.begin().await?;
    let header = context.node.header(piece.revision);
    let version = version::CLUSTER;
    // The snapshot's total size is unknown, so `remaining_bytes` is only a lower bound. It must
    // stay above 0 until the last message, because clients stop reading at 0.
    let response = |blob: &[u8], remaining_bytes: usize| SnapshotResponse {
        header: header.clone(),
        remaining_bytes: remaining_bytes as u64,
        blob: Bytes::copy_from_slice(blob),
        version: version.to_owned(),
    };
    let hasher = BackgroundHasher::new();
    let mut length = 0;
    loop {
        let bytes = piece.data_b64.as_bytes();
        length += bytes.len() as u64;
        hasher.update(piece.data_b64.clone()).await?;
        let sent = timeout(PIECE_TIME_MAX, sink.send(&response(bytes, SHA256_OUTPUT_LEN))).await;
        sent.map_err(|_| Status::own(Code::DeadlineExceeded, "the snapshot is not being read"))?;
        if !piece.more {
            break;
        }
        piece = source.fetch(Call::new(Request::BackupMore(BackupMore::new()))).await?;
    }
    let padding = etcd_padding(length);
    let mut hash = hasher.finish().await?;
    hash.update(padding);
    if is_current {
        // Tell the daemon that the backup is complete. Ignore a failure: the daemon uses this only
        // to report the age of the last backup.
        let context = CallContext::new(&context.node, MAJORITY_TIME_MAX);
        let _ = context.request::<BackedUp>(Request::BackupDone).await;
    }
    sink.push(&response(&[padding, hash.finish().as_ref()].concat(), 0));
    Ok(())
}

/// Computes the SHA-256 of an etcd snapshot on a separate thread, because hashing a chunk takes
/// longer than all the other work of streaming it.
struct BackgroundHasher {
    pieces: mpsc::Sender<Base64Bytes>,
    thread: JoinHandle<digest::Context>,
}

impl BackgroundHasher {
    fn new() -> Self {
        let (pieces, mut queue) = mpsc::channel::<Base64Bytes>(UNHASHED_PIECES_MAX);
        let thread = spawn_blocking(move || {
            let mut hash = digest::Context::new(&SHA256);
            while let Some(piece) = queue.blocking_recv() {
                hash.update(piece.as_bytes());
            }
            hash
        });
        Self { pieces, thread }
    }

    async fn update(&self, piece: Base64Bytes) -> Result<(), Status> {
        self.pieces.send(piece).await.map_err(|_| Status::STOPPED)
    }

    async fn finish(self) -> Result<digest::Context, Status> {
        drop(self.pieces);
        self.thread.await.map_err(|_| Status::STOPPED)
    }
}

/// Reads a backup from the daemon over a dedicated connection, because the daemon ties a backup to
/// one connection. Requests are never retried, since a retry could skip a piece.
struct BackupChunkReader<'a> {
    config: &'a Config,
    lines: NodeLineReader,
    writer: OwnedWriteHalf,
}

impl BackupChunkReader<'_> {
    /// Starts the backup. Returns its first piece, and whether the backup has all committed writes.
    /// Without a majority, the node backs up its own state, as an etcd member does.
    async fn begin(&mut self) -> Result<(BackupPiece, bool), Status> {
        let backup = |read| Call::new(Request::Backup(Backup { read, ..Backup::new() }));
        match self.fetch(Call { timeout: Some(MAJORITY_TIME_MAX), ..backup(None) }).await {
            Err(status) if status.code == Code::Unavailable => {
                let piece = self.fetch(backup(Some(Read::Stale))).await?;
                tracing::warn!("no majority answers, so a snapshot may lack the latest writes");
                Ok((piece, false))
            }
            outcome => Ok((outcome?, true)),
        }
    }

    async fn fetch(&mut self, call: Call) -> Result<BackupPiece, Status> {
        // Ignore a write error, and read on: the daemon may have sent the reason before it closed
        // the connection.
        let _ = self.writer.write_all(&self.config.encode(&call)).await;
        let hangs = |_| Status::own(Code::DeadlineExceeded, "the daemon is not responding");
        let line = timeout(PIECE_TIME_MAX, self.lines.next()).await.map_err(hangs)?;
        let piece = frame::take(&mut line.map_err(|_| Status::STOPPED)?, decode::result);
        Ok(piece.map_err(|_| decode::contradictory())??)
    }
}
