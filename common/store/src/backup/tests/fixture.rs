//! A node, its continuous backup and their clocks, in memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use distdb_protocol::identity::ClusterId;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::backup::{Backup, BackupPiece};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::Moment;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::term::Stamp;
use distdb_protocol::time::Time;

use crate::backup::directory::{Chain, Keep};
use crate::backup::follow::{Answer, Folder, FollowError, Follower};
use crate::backup::timeline::{Scan, Span, survey};
use crate::backup::{Contents, Doubt, RestoreError, Source, restore_moment};
use crate::kv::command::{Command, Origin};
use crate::kv::journal::Journal;
use crate::kv::state::State;
use crate::{broadcast, causal};

/// Small, so that heads and items span several pieces.
const PIECE_BYTES: usize = 300;

/// A directory. Its clones are the same directory.
#[derive(Debug, Clone, Default)]
pub(super) struct MemoryFolder {
    pub(super) files: Rc<RefCell<BTreeMap<String, Vec<u8>>>>,
    pub(super) removed: Rc<RefCell<BTreeMap<String, Vec<u8>>>>,
    /// The number of changes after which the power fails.
    pub(super) fuse: Rc<Cell<Option<u64>>>,
}

impl MemoryFolder {
    pub(super) fn chains(&self) -> Vec<Chain> {
        Chain::traces_among(&self.names().unwrap())
    }

    pub(super) fn survey(&self) -> (Vec<Scan>, Vec<Span>) {
        survey(&self.chains(), |name| self.open(name))
    }

    pub(super) fn restore(
        &self,
        at: Option<Moment>,
    ) -> Result<(Contents, Vec<Doubt>), RestoreError> {
        let (restored, warnings) = restore_moment(&self.chains(), at, |name| self.open(name))?;
        Ok((restored.contents, warnings))
    }

    /// A copy that also has the files that were removed.
    pub(super) fn unthinned(&self) -> Self {
        let mut files = self.removed.borrow().clone();
        files.extend(self.files.borrow().clone());
        Self { files: Rc::new(RefCell::new(files)), ..Self::default() }
    }

    fn check_power(&self) -> io::Result<()> {
        let left = self.fuse.get();
        self.fuse.set(left.map(|left| left.saturating_sub(1)));
        if left == Some(0) { Err(io::Error::other("no power")) } else { Ok(()) }
    }
}

impl Folder for MemoryFolder {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.files.borrow().keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read>> {
        let bytes = self.files.borrow().get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(Cursor::new(bytes)))
    }

    /// A power cut leaves half of the bytes, and zeros for the others.
    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut files = self.files.borrow_mut();
        let file = files.entry(name.to_owned()).or_default();
        file.truncate(offset as usize);
        file.extend(bytes);
        self.check_power().inspect_err(|_| {
            file[offset as usize + bytes.len() / 2..].fill(0);
            file.extend([0; 4]);
        })
    }

    fn sync(&mut self) -> io::Result<()> {
        self.check_power()
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.check_power()?;
        let bytes = self.files.borrow_mut().remove(from).ok_or(io::ErrorKind::NotFound)?;
        self.files.borrow_mut().insert(to.to_owned(), bytes);
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.check_power()?;
        self.removed.borrow_mut().extend(self.files.borrow_mut().remove_entry(name));
        Ok(())
    }
}

/// The node that is followed.
#[derive(Debug, Clone)]
pub(super) struct FakeBackupSourceNode {
    pub(super) state: State,
    pub(super) causal: causal::Snapshot,
    pub(super) broadcast: broadcast::Store,
    journal: Journal,
    log: Vec<(Stamp, Bytes)>,
    snapshot: (usize, State),
}

impl FakeBackupSourceNode {
    pub(super) fn take_snapshot(&mut self) {
        self.snapshot = (self.log.len(), self.state.clone());
    }

    /// As if it had got its state from the leader's snapshot.
    pub(super) fn skip(&mut self) {
        self.journal.skip_to(self.log.len() as u64, &self.state);
    }

    fn apply(&mut self, index: usize) {
        let (stamp, command) = &self.log[index - 1];
        self.state.apply(index as u64, *stamp, command);
        self.journal.record(index as u64, stamp.unix_ms, &self.state);
        self.state.history.sweep(usize::MAX);
    }

    fn restart(&mut self) {
        self.state = self.snapshot.1.clone();
        self.journal = Journal::new(self.snapshot.0 as u64, &self.state);
        for index in self.snapshot.0 + 1..=self.log.len() {
            self.apply(index);
        }
    }
}

/// What the node keeps for the follower's connection.
#[derive(Debug, Default)]
struct BackupFollowerConnection {
    last: Option<(Source, Backup)>,
    unsent: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct BackupFixture {
    /// The true time, and how far the leader's clock is ahead of it.
    pub(super) now_ms: u64,
    pub(super) offset_ms: i64,
    /// The same of the follower's clock.
    pub(super) own_offset_ms: i64,
    pub(super) node: FakeBackupSourceNode,
    pub(super) directory: MemoryFolder,
    /// What the follower asks for.
    pub(super) options: Backup,
    keep: Keep,
    follower: Option<Follower<MemoryFolder>>,
    connection: BackupFollowerConnection,
}

impl BackupFixture {
    pub(super) fn new(keep: &str) -> Self {
        let state = State::new(Mode::Raft);
        let journal = Journal::new(0, &state);
        let snapshot = (0, state.clone());
        Self {
            now_ms: 1_800_000_000_000,
            offset_ms: 0,
            own_offset_ms: 0,
            node: FakeBackupSourceNode {
                state,
                causal: Default::default(),
                broadcast: Default::default(),
                journal,
                log: Vec::new(),
                snapshot,
            },
            directory: MemoryFolder::default(),
            options: Backup::new(),
            keep: keep.parse().unwrap(),
            follower: None,
            connection: BackupFollowerConnection::default(),
        }
    }

    /// The time of the leader's clock.
    pub(super) fn unix_ms(&self) -> u64 {
        self.now_ms.saturating_add_signed(self.offset_ms)
    }

    /// Applies a request, a millisecond later. Returns the revision after it.
    pub(super) fn send(&mut self, line: &str) -> u64 {
        let Call { request, once, .. } = Call::parse(line.as_bytes()).unwrap();
        self.now_ms += 1;
        let command = Command::Asked(request).encode(&Origin { once, ..Origin::default() });
        self.node.log.push((Stamp { log_ms: self.now_ms, unix_ms: self.unix_ms() }, command));
        self.node.apply(self.node.log.len());
        self.node.state.revision
    }

    pub(super) fn put(&mut self, key: &str, value: &str) -> u64 {
        self.send(&format!(r#"{{"op":"put","key":"{key}","value":"{value}"}}"#))
    }

    pub(super) fn compact(&mut self) {
        self.send(&format!(r#"{{"op":"compact","revision":{}}}"#, self.node.state.revision));
    }

    pub(super) fn restart_node(&mut self) {
        self.connection = BackupFollowerConnection::default();
        self.node.restart();
    }

    pub(super) fn kill_follower(&mut self) {
        self.follower = None;
        self.connection = BackupFollowerConnection::default();
        self.node.journal.keep_after(None, u64::MAX);
        self.directory.fuse.set(None);
    }

    /// Lets the follower take a step, a millisecond later; it starts if it is not running. Returns
    /// whether it has survived.
    pub(super) fn follow(&mut self, confirms: bool) -> bool {
        self.now_ms += 1;
        let own_ms = self.now_ms.saturating_add_signed(self.own_offset_ms);
        let open = || {
            Follower::open(self.directory.clone(), self.options.clone(), self.keep.clone(), own_ms)
        };
        let follower = self.follower.take().or_else(|| open().ok());
        self.follower = follower.and_then(|mut follower| {
            let now = Time(Duration::from_millis(self.now_ms));
            follower.set_clock(own_ms);
            let stepped = follower.step(now, &mut |request| Ok::<_, ()>(self.answer(request)));
            assert!(matches!(stepped, Ok(()) | Err(FollowError::Disk(_))), "{stepped:?}");
            let is_alive =
                stepped.is_ok() && (!confirms || follower.confirm(self.unix_ms()).is_ok());
            is_alive.then_some(follower)
        });
        if self.follower.is_none() {
            self.kill_follower();
        }
        self.follower.is_some()
    }

    /// Follows for a time in which nothing is written.
    pub(super) fn idle(&mut self, seconds: u64) {
        for _ in 0..2 * seconds {
            self.now_ms += 499;
            assert!(self.follow(true));
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "a follower asks for nothing else")]
    fn answer(&mut self, request: Request) -> Answer {
        let last = self.connection.last.take();
        let (source, options) = match request {
            Request::Backup(options) => (self.source(), options),
            Request::BackupMore(more) if more.full => {
                let (source, options) = last.unwrap();
                let full = Backup { since: None, ..options.clone() };
                source.write(&full, None, &mut self.connection.unsent).unwrap();
                return self.piece((source, options));
            }
            _ => return self.piece(last.unwrap()),
        };
        assert!(self.connection.unsent.is_empty(), "the last section was not read to its end");
        match source.check(&options).map_err(|failure| failure.code) {
            Err(ErrorCode::Compacted) => return Answer::Compacted,
            Err(_) => return Answer::Behind,
            Ok(()) => self.node.journal.keep_after(Some(source.contents.state.revision), u64::MAX),
        }
        let then = last.as_ref().map(|(then, _)| then);
        source.write(&options, then, &mut self.connection.unsent).unwrap();
        self.piece((source, options))
    }

    fn piece(&mut self, last: (Source, Backup)) -> Answer {
        let unsent = &mut self.connection.unsent;
        let revision = last.0.contents.state.revision;
        let data_b64 = unsent.drain(..unsent.len().min(PIECE_BYTES)).collect::<Vec<_>>().into();
        self.connection.last = Some(last);
        Answer::Piece(BackupPiece { data_b64, more: !unsent.is_empty(), revision })
    }

    fn source(&self) -> Source {
        let now = Time(Duration::from_millis(self.now_ms));
        Source { contents: self.contents(), journal: self.node.journal.clone(), now }
    }

    pub(super) fn contents(&self) -> Contents {
        let FakeBackupSourceNode { state, causal, broadcast, log, .. } = &self.node;
        Contents {
            cluster: ClusterId(7),
            node: "n1".parse().unwrap(),
            mode: Mode::Raft,
            unix_ms: self.unix_ms(),
            index: log.len() as u64,
            state: state.clone(),
            causal: causal.clone(),
            broadcast: broadcast.clone(),
            voters: None,
        }
    }
}
