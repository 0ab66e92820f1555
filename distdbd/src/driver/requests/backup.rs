//! Streams backups to clients in pieces. Each connection has a thread that encodes the next piece
//! while the client handles the last one. So the event loop never waits for the encoding, and only
//! two pieces are in memory.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use common::step::RequestId;
use distdb_protocol::ops::backup::{Backup, BackupMore, BackupPiece};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::Reply;
use distdb_store::backup::Source;

use crate::control::ClientInput;

/// A backup is streamed to the client in pieces of this size. Sending one occupies the event loop
/// for less than a millisecond.
const PIECE_BYTES: usize = 192 * 1024;

/// The most client connections that may stream a backup at the same time. Each backup costs memory,
/// because it holds on to the old values of keys that are overwritten meanwhile.
const BACKUPS_MAX: usize = 4;

/// If a client does not request the next piece of its backup within this time, the backup is
/// abandoned and its memory is freed.
const IDLE_TIME_MAX: Duration = Duration::from_secs(600);

/// The backups in progress, by connection.
#[derive(Debug)]
pub(crate) struct BackupStreams {
    threads: BTreeMap<u64, Sender<(RequestId, BackupEncoderCommand)>>,
    /// The revision of each client connection's last backup. Changes after that revision are
    /// protected from compaction, because the client may request them next.
    revisions: BTreeMap<u64, u64>,
    pieces: tokio::sync::mpsc::Sender<ClientInput>,
}

enum BackupEncoderCommand {
    Begin(Box<Source>, Backup),
    More(BackupMore),
}

impl BackupStreams {
    pub(crate) fn new(pieces: tokio::sync::mpsc::Sender<ClientInput>) -> Self {
        Self { threads: BTreeMap::new(), revisions: BTreeMap::new(), pieces }
    }

    /// Starts streaming a backup to a client. A background thread encodes it, and sends the first
    /// piece as the answer to `request`.
    pub(crate) fn begin(
        &mut self,
        request: RequestId,
        params: Backup,
        source: Source,
    ) -> Result<(), Failure> {
        source.check(&params)?;
        if !self.threads.contains_key(&request.connection) {
            let busy = || Failure::new(ErrorCode::Overloaded, "too many backups are in progress");
            if self.threads.len() >= BACKUPS_MAX {
                return Err(busy().retry_after_ms(200));
            }
            let (sender, requests) = mpsc::channel();
            let pieces = self.pieces.clone();
            let encoder =
                BackupEncoder { requests, pieces, request: None, bytes: Vec::new(), revision: 0 };
            let thread = std::thread::Builder::new().name("backup".to_owned());
            thread.spawn(|| encoder.run()).map_err(|_| busy())?;
            self.threads.insert(request.connection, sender);
        }
        self.revisions.insert(request.connection, source.contents.state.revision);
        self.forward(request, BackupEncoderCommand::Begin(Box::new(source), params))
    }

    /// The oldest revision that a connected client has backed up. The node must keep the changes
    /// after it, because the client may request them next.
    pub(crate) fn oldest_revision(&self) -> Option<u64> {
        self.revisions.values().copied().min()
    }

    pub(super) fn request_next_piece(
        &self,
        request: RequestId,
        more: BackupMore,
    ) -> Result<(), Failure> {
        self.forward(request, BackupEncoderCommand::More(more))
    }

    fn forward(&self, request: RequestId, command: BackupEncoderCommand) -> Result<(), Failure> {
        let thread = self.threads.get(&request.connection);
        thread.and_then(|thread| thread.send((request, command)).ok()).ok_or_else(none_open)
    }

    pub(crate) fn on_closed(&mut self, connection: u64) {
        self.threads.remove(&connection);
        self.revisions.remove(&connection);
    }
}

fn none_open() -> Failure {
    Failure::new(ErrorCode::NotFound, "this connection has no open backup")
        .with_hint("a backup is cancelled if it is not read for 10 minutes")
}

/// The state of the thread that encodes one connection's backups.
struct BackupEncoder {
    requests: Receiver<(RequestId, BackupEncoderCommand)>,
    pieces: tokio::sync::mpsc::Sender<ClientInput>,
    /// The client's request for the next chunk of the backup; `None` until that request arrives.
    request: Option<RequestId>,
    bytes: Vec<u8>,
    revision: u64,
}

impl BackupEncoder {
    fn run(mut self) {
        let mut last: Option<(Box<Source>, Backup)> = None;
        loop {
            let next = match self.next_request() {
                Ok(BackupEncoderCommand::Begin(source, params)) => Some((source, params)),
                Ok(BackupEncoderCommand::More(BackupMore { full })) => {
                    let same = last.take().filter(|_| full);
                    same.map(|(source, params)| (source, Backup { since: None, ..params }))
                }
                Err(RecvTimeoutError::Timeout) => {
                    last = None;
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let Some((source, params)) = next else {
                self.answer(Err(none_open()));
                continue;
            };
            self.revision = source.contents.state.revision;
            self.bytes = Vec::new();
            let written = source.write(&params, last.as_ref().map(|(then, _)| &**then), &mut self);
            last = written.and_then(|()| self.send_piece(false)).ok().map(|()| (source, params));
        }
    }

    fn next_request(&mut self) -> Result<BackupEncoderCommand, RecvTimeoutError> {
        let (request, command) = self.requests.recv_timeout(IDLE_TIME_MAX)?;
        self.request = Some(request);
        Ok(command)
    }

    /// Waits until the client requests the next piece of the backup, and sends it the buffered
    /// bytes. `more` is false for the last piece.
    fn send_piece(&mut self, more: bool) -> io::Result<()> {
        while self.request.is_none() {
            let command = self.next_request().map_err(io::Error::other)?;
            if !matches!(command, BackupEncoderCommand::More(BackupMore { full: false })) {
                self.answer(Err(Failure::bad_request(
                    "this connection already has an open backup",
                )));
            }
        }
        let data_b64 = std::mem::take(&mut self.bytes).into();
        self.answer(Ok(BackupPiece { data_b64, more, revision: self.revision }));
        Ok(())
    }

    fn answer(&mut self, outcome: Result<BackupPiece, Failure>) {
        let id = self.request.take().expect("only a request is answered");
        let outcome = outcome.map(Reply::Backup);
        // Sending fails only while the process is exiting.
        let _ = self.pieces.blocking_send(ClientInput::Answered { id, outcome });
    }
}

impl Write for BackupEncoder {
    /// Adds `bytes` to the current chunk of the backup. If the chunk is already full, first waits
    /// until the client requests it, and sends it.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.len() == PIECE_BYTES {
            self.send_piece(true)?;
        }
        let taken = bytes.len().min(PIECE_BYTES - self.bytes.len());
        self.bytes.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
