//! Saves a node's records: updates the identity file, and appends a log frame for each commit.

use std::io;

use distdb_protocol::access::STRICT_VERSION;

use crate::consensus;
use crate::modes::causal;
use crate::node::files::commit::WalCommitRecords;
use crate::node::files::{NodeIdentityRecord, RECORD, Storage, identity_record};
use crate::node::{Identity, Record};
use crate::storage::snapshot::Kind;
use crate::storage::wal::{self, Wal};
use crate::storage::{Disk, Owner, Save};

impl<D: Disk> Save<Record> for Storage<D> {
    fn save(&mut self, records: &[Record]) -> io::Result<()> {
        let mut raft = Vec::new();
        let mut causal = Vec::new();
        for record in records {
            match record {
                Record::Identity(identity) => self.save_identity(identity)?,
                Record::Raft(record) => raft.push(record),
                Record::Causal(record) => causal.push(record),
            }
        }
        // One frame of the write-ahead log holds at most one Raft record and one causal record. So
        // write the records in pairs, in as many frames as needed.
        for at in 0..raft.len().max(causal.len()) {
            self.append(raft.get(at).copied(), causal.get(at).copied())?;
        }
        Ok(())
    }
}

impl<D: Disk> Storage<D> {
    /// Marks the identity file with the log's cluster `version`, from version 6 on. An older
    /// release then refuses the directory for its version, instead of calling the log damaged.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn mark_version(&mut self, version: u32) -> io::Result<()> {
        if version < STRICT_VERSION || version <= self.log_version {
            return Ok(());
        }
        self.log_version = version;
        let Some(stored) = self.record.take() else { return Ok(()) };
        self.write_record(&stored.identity, stored.has_log)
    }

    fn save_identity(&mut self, identity: &Identity) -> io::Result<()> {
        let cluster = identity.broadcast.cluster;
        let node = identity.broadcast.node;
        let owner = Owner { cluster, node };
        assert!(self.owner.is_none_or(|before| before == owner), "an identity stays");
        self.owner = Some(owner);
        if identity.mode.has_log() && self.log.is_none() {
            return self.create_log(owner, identity);
        }
        self.write_record(identity, self.log.is_some())
    }

    fn append(
        &mut self,
        raft: Option<&consensus::record::Record>,
        causal: Option<&causal::record::Record>,
    ) -> io::Result<()> {
        let vote = raft.map(consensus::record::Record::without_tail);
        let commit = WalCommitRecords { raft: raft.or(self.vote.as_ref()), causal };
        let log = self.log.as_mut().expect("the identity is persisted before the log");
        match wal::long_length(&commit) {
            Some(length) => {
                let owned =
                    WalCommitRecords { raft: commit.raft.cloned(), causal: causal.cloned() };
                log.append_long(&mut self.disk, owned, length, commit.extent())?;
            }
            None => log.append(&mut self.disk, &commit, commit.extent())?,
        }
        self.vote = vote.or(self.vote.take());
        Ok(())
    }

    /// Creates the log of a node that never had one.
    pub(super) fn create_log(&mut self, owner: Owner, identity: &Identity) -> io::Result<()> {
        self.write_record(identity, false)?;
        for file in self.disk.files()? {
            // Remove leftover files: all log segments, and any snapshot whose header does not name
            // this node. Keep this node's own snapshots, which a restore from a backup has written.
            let is_foreign = match Kind::ALL.iter().find(|kind| kind.mark_of(&file).is_some()) {
                Some(kind) => kind.check_header(&mut self.disk.reader(&file)?, owner).is_err(),
                None => false,
            };
            if is_foreign || wal::number_of(&file).is_some() {
                self.disk.remove(&file)?;
            }
        }
        self.log = Some(Wal::create(&mut self.disk, owner, self.segment_bytes)?);
        self.write_record(identity, true)
    }

    fn write_record(&mut self, identity: &Identity, has_log: bool) -> io::Result<()> {
        let stored = NodeIdentityRecord { identity: identity.clone(), has_log };
        let version = identity.broadcast.members.version().max(self.log_version);
        let copy = identity_record::encode(&stored, version);
        self.record = Some(stored);
        let Some(slot) = self.record_slot.filter(|slot| copy.len() <= *slot) else {
            let file = identity_record::file(&copy);
            self.disk.replace(RECORD, &file)?;
            self.record_slot = Some(identity_record::slot_bytes(file.len()));
            return Ok(());
        };
        for offset in [0, slot as u64] {
            self.disk.write(RECORD, offset, &copy)?;
            self.disk.sync(RECORD)?;
        }
        Ok(())
    }
}
