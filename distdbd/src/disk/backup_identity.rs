//! Recognizes a backup by its header, because its file may be replaced under the same name.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use distdb_protocol::identity::ClusterId;
use distdb_store::backup::directory::Chain;
use distdb_store::backup::format::{Head, Reader};
use serde::{Deserialize, Serialize};

/// What tells one backup from another. It is stored in `settings.json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupIdentity {
    pub(super) cluster: ClusterId,
    /// The revision and the hash of the data. `None` for a continuous backup, which keeps growing.
    state: Option<(u64, u64)>,
}

impl BackupIdentity {
    /// Identifies the backup at `path`; a continuous one by its newest full backup. Returns `None`
    /// if the header can't be read.
    pub(super) fn of(path: &Path) -> Option<Self> {
        if path.is_dir() {
            let newest = chains_in(path).ok()?.pop()?;
            let head = read_head(&path.join(newest.full()))?;
            return Some(Self { cluster: head.cluster, state: None });
        }
        let head = read_head(path)?;
        Some(Self { cluster: head.cluster, state: Some((head.revision, head.hash)) })
    }
}

fn read_head(path: &Path) -> Option<Head> {
    // A pipe can be read only once, and opening it would wait for a writer.
    if !path.is_file() {
        return None;
    }
    Reader::new(File::open(path).ok()?).head().ok()?
}

/// Lists the chains (full backups with their later changes) of a continuous backup, oldest first.
pub(crate) fn chains_in(directory: &Path) -> io::Result<Vec<Chain>> {
    let names = Chain::list(|subdirectory| {
        let entries = fs::read_dir(directory.join(subdirectory))?;
        Ok(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
    })?;
    Ok(Chain::traces_among(&names))
}
