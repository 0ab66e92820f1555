//! The node's private keys. The file `key` holds the key in use, and `key.next` holds a new key
//! until the cluster has accepted it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use distdb_protocol::identity::{Keys, NodeId, PublicKey};

use crate::disk::temp_file::TempFile;
use crate::process::DaemonError;
use crate::tls::NodeTlsIdentity;

pub(super) const CURRENT: &str = "key";
const NEXT: &str = "key.next";

/// The node's current private key, and the next one during a join or a key rotation.
#[derive(Debug)]
pub(crate) struct Keyring {
    directory: PathBuf,
    pub(crate) used: NodeTlsIdentity,
    next: Option<NodeTlsIdentity>,
    /// The bytes to write to the file `key.next`, if this process has generated a new private key
    /// for a key rotation.
    generated: Option<Vec<u8>>,
}

impl Keyring {
    /// Loads this node's private keys. `known` holds the public keys that the cluster has on record
    /// for this member, which the private keys must match.
    ///
    /// `known` is `None` if the node is not a member. It then uses the key of an earlier attempt to
    /// join, or generates one. It never reuses a key that it had as a member: the node may have
    /// lost its data, and forgotten how it voted under that key.
    pub(crate) fn open(directory: &Path, known: Option<Keys>) -> Result<Self, DaemonError> {
        let mut next = read(directory, NEXT)?;
        let directory = directory.to_owned();
        let Some(known) = known else {
            let used = next.map_or_else(|| write_next(&directory), Ok);
            let used = used.context("can't store the node's key").map_err(DaemonError::at_start)?;
            next = Some(used.clone());
            return Ok(Self { directory, used, next, generated: None });
        };
        let held = [read(&directory, CURRENT)?, next.clone()];
        let find = |key, file| {
            held.iter().flatten().find(|identity| identity.public == key).cloned().ok_or_else(|| {
                DaemonError::Broken(anyhow!(
                    "{} is missing or damaged; restore it, or empty the directory and join with a \
                     token from distdbctl member invite --name NAME",
                    directory.join(file).display()
                ))
            })
        };
        known.next.map(|key| find(key, NEXT)).transpose()?;
        let used = find(known.current, CURRENT)?;
        Ok(Self { directory, used, next, generated: None })
    }

    /// The id for a new node. It is derived from the key, so it is random, but stays the same if an
    /// interrupted join is repeated.
    pub(crate) fn first_id(&self) -> NodeId {
        NodeId(u64::from_be_bytes(*self.used.public.0.first_chunk().expect("it has more")))
    }

    /// Prepares the new private key for a key rotation. A pending key is reused, because the
    /// members may already know it.
    ///
    /// Returns a closure that writes the key to the disk, and returns its public key. That closure
    /// blocks.
    pub(crate) fn make_next(
        &mut self,
    ) -> io::Result<impl FnOnce() -> io::Result<PublicKey> + Send + use<>> {
        let next = match self.next.take() {
            Some(next) => next,
            None => NodeTlsIdentity::read(self.generated.insert(NodeTlsIdentity::generate()?))
                .map_err(io::Error::other)?,
        };
        let key = self.next.insert(next).public;
        let generated = self.generated.clone();
        let directory = self.directory.clone();
        Ok(move || {
            generated.map_or(Ok(()), |generated| store_next(&directory, &generated)).map(|()| key)
        })
    }

    /// Starts using the pending private key, which completes a join or a key rotation. The node
    /// must already have durably recorded the matching public key as its own.
    ///
    /// Returns `None` if there is no pending key, or if its public key differs from the argument.
    /// Otherwise returns a blocking closure that makes the switch durable, by renaming `key.next`.
    pub(crate) fn settle(
        &mut self,
        key: PublicKey,
    ) -> Option<impl FnOnce() -> io::Result<()> + Send + use<>> {
        self.used = self.next.take_if(|next| next.public == key)?;
        self.generated = None;
        tracing::info!(%key, "using a new key");
        let directory = self.directory.clone();
        Some(move || {
            fs::rename(directory.join(NEXT), directory.join(CURRENT))?;
            File::open(&directory)?.sync_all()
        })
    }

    /// Whether the private key in use is final: it is in the file `key`, or about to be renamed to
    /// it. False while the node uses a key that is still pending in `key.next`, as during a join.
    pub(crate) fn is_settled(&self) -> bool {
        self.next.as_ref().is_none_or(|next| next.public != self.used.public)
    }
}

/// Reads a private key; `None` if the file is missing or holds no valid key.
fn read(directory: &Path, file: &str) -> Result<Option<NodeTlsIdentity>, DaemonError> {
    let path = directory.join(file);
    match fs::read(&path) {
        Ok(bytes) => Ok(NodeTlsIdentity::read(&bytes).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => {
            Err(DaemonError::at_start(anyhow!(error).context(path.display().to_string())))
        }
    }
}

fn write_next(directory: &Path) -> io::Result<NodeTlsIdentity> {
    let key = NodeTlsIdentity::generate()?;
    store_next(directory, &key)?;
    NodeTlsIdentity::read(&key).map_err(io::Error::other)
}

fn store_next(directory: &Path, key: &[u8]) -> io::Result<()> {
    let mut file = TempFile::create(directory, NEXT, true)?;
    file.write(key)?;
    file.rename(NEXT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_key_while_it_joins_but_not_after_it_has_lost_its_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = |known| Keyring::open(dir.path(), known).expect("keys");
        let first = open(None).used.public;
        assert_eq!(open(None).used.public, first);
        open(Some(Keys::of(first))).settle(first).expect("new")().expect("renamed");
        assert_ne!(open(None).used.public, first);
    }

    #[test]
    fn a_restart_at_each_step_of_a_rotation_finds_the_key() {
        let dir = tempfile::tempdir().expect("a directory");
        let used = |known| Keyring::open(dir.path(), Some(known)).ok().map(|ring| ring.used.public);
        let mut ring = Keyring::open(dir.path(), None).expect("a key");
        let old = ring.used.public;
        ring.settle(old).expect("new")().expect("renamed");
        let new = ring.make_next().expect("a key")().expect("free space");
        assert_eq!(ring.make_next().expect("a key")().ok(), Some(new));
        assert_eq!(used(Keys { current: old, next: Some(new) }), Some(old));
        assert_eq!(used(Keys::of(new)), Some(new));
        ring.settle(new).expect("new")().expect("renamed");
        assert_eq!([used(Keys::of(old)), used(Keys::of(new))], [None, Some(new)]);
    }
}
