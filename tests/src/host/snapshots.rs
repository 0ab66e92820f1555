//! Snapshots on a host's disk: the work that the daemon does outside of its event loop.

use std::io::{self, Read};

use common::cluster::survey::Survey;
use common::raft_mode::snapshot::Snapshot;
use common::storage::snapshot::{Content, HEADER_BYTES, Kind};
use common::storage::{Disk, Owner};

use super::{Host, NodeProcess, State};

impl Host {
    fn owner(&mut self) -> Owner {
        self.process().storage.owner().expect("a node with a log belongs to a cluster")
    }

    /// Writes a snapshot of the node's own.
    ///
    /// # Errors
    ///
    /// The disk has failed. If it is full, nothing has changed.
    pub fn write_snapshot<C: Content>(&mut self, snapshot: &C) -> io::Result<()> {
        let frames: Vec<u8> = snapshot.frames().flatten().collect();
        self.write_frames(C::KIND, snapshot.mark(), &frames)
    }

    fn write_frames(&mut self, kind: Kind, mark: u64, frames: &[u8]) -> io::Result<()> {
        let bytes = [kind.header(self.owner()).as_slice(), frames].concat();
        self.process().storage.disk_mut().replace(&kind.name(mark), &bytes)
    }

    /// The newest snapshot of Lab 3: its index, and its frames as they go to another node.
    pub fn newest_snapshot(&self) -> Option<(u64, Vec<u8>)> {
        let disk = self.disk();
        let files = disk.files().expect("in memory");
        let index = files.iter().filter_map(|file| Kind::Raft.mark_of(file)).max()?;
        let mut bytes = Vec::new();
        let mut reader = disk.reader(&Kind::Raft.name(index)).expect("it was listed");
        reader.read_to_end(&mut bytes).expect("in memory");
        Some((index, bytes.split_off(HEADER_BYTES)))
    }

    /// Takes the frames of another node's snapshot, and reads them back.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn receive_snapshot(&mut self, frames: &[u8]) -> io::Result<Snapshot> {
        let snapshot = Snapshot::read(&mut &*frames).map_err(io::Error::other)?;
        self.write_frames(Kind::Raft, snapshot.mark(), frames)?;
        Ok(snapshot)
    }

    /// Makes the node the only member and ends its process, as `distdbd recover --apply` does.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn become_survivor(&mut self, survey: &Survey) -> io::Result<()> {
        let header = Kind::Raft.header(self.owner());
        let State::Up(process) =
            std::mem::replace(&mut self.state, State::Down(Default::default()))
        else {
            panic!("the node was read from its disk")
        };
        let NodeProcess { node, mut storage, .. } = *process;
        let snapshot = node.into_survivor_of(survey).expect("it is a member");
        let bytes: Vec<u8> = header.into_iter().chain(snapshot.frames().flatten()).collect();
        self.state = State::Down(std::mem::take(storage.disk_mut()));
        self.disk_mut().replace(&Kind::Raft.name(snapshot.mark()), &bytes)
    }

    /// Removes what a snapshot up to `mark` stands for.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn release(&mut self, kind: Kind, mark: u64) -> io::Result<()> {
        self.process().storage.release(kind, mark)
    }
}
