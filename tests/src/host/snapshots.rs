//! Writes, sends and receives the snapshots on a host's disk, as the daemon does outside its event
//! loop.

use std::io::{self, Read};

use common::cluster::survey::Survey;
use common::modes::raft::snapshot::Snapshot;
use common::storage::snapshot::{Content, HEADER_BYTES, Kind};
use common::storage::{Disk, Owner};

use super::{Host, NodeProcess, State};

impl Host {
    fn owner(&mut self) -> Owner {
        self.process().storage.owner().expect("a node with a log belongs to a cluster")
    }

    /// Writes a snapshot that this host's node has taken.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. If the disk is full, nothing has changed.
    pub fn write_snapshot<C: Content>(&mut self, snapshot: &C) -> io::Result<()> {
        let frames: Vec<u8> = snapshot.frames().flatten().collect();
        self.write_frames(C::KIND, snapshot.mark(), &frames)
    }

    fn write_frames(&mut self, kind: Kind, mark: u64, frames: &[u8]) -> io::Result<()> {
        let bytes = [kind.header(self.owner()).as_slice(), frames].concat();
        self.process().storage.disk_mut().replace(&kind.name(mark), &bytes)
    }

    /// Returns the log index of raft mode's newest snapshot, and its frames as they are sent to a
    /// peer.
    pub fn newest_snapshot(&self) -> Option<(u64, Vec<u8>)> {
        let disk = self.disk();
        let files = disk.files().expect("in memory");
        let index = files.iter().filter_map(|file| Kind::Raft.mark_of(file)).max()?;
        let mut bytes = Vec::new();
        let mut reader = disk.reader(&Kind::Raft.name(index)).expect("it was listed");
        reader.read_to_end(&mut bytes).expect("in memory");
        Some((index, bytes.split_off(HEADER_BYTES)))
    }

    /// Stores the frames of a snapshot from another node, and returns the decoded snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the frames can't be decoded, or on a disk error.
    pub fn receive_snapshot(&mut self, frames: &[u8]) -> io::Result<Snapshot> {
        let snapshot = Snapshot::read(&mut &*frames).map_err(io::Error::other)?;
        self.write_frames(Kind::Raft, snapshot.mark(), frames)?;
        Ok(snapshot)
    }

    /// Makes the node the only member and ends its process, as `distdbd recover --apply` does.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn become_survivor(&mut self, survey: &Survey) -> io::Result<()> {
        let header = Kind::Raft.header(self.owner());
        let State::Up(process) =
            std::mem::replace(&mut self.state, State::Down(Default::default()))
        else {
            panic!("the node was read from its disk")
        };
        let NodeProcess { node, mut storage, .. } = *process;
        let snapshot = node.into_survivor_at(survey, 0).expect("it is a member");
        let bytes: Vec<u8> = header.into_iter().chain(snapshot.frames().flatten()).collect();
        self.state = State::Down(std::mem::take(storage.disk_mut()));
        self.disk_mut().replace(&Kind::Raft.name(snapshot.mark()), &bytes)
    }

    /// Removes the log segments and older snapshots that a snapshot up to `mark` has made obsolete.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn release(&mut self, kind: Kind, mark: u64) -> io::Result<()> {
        self.process().storage.release(kind, mark)
    }
}
