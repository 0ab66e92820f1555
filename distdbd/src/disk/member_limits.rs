//! Stores what a node knows of the cluster's limits, so that a restart changes none. For example, a
//! small member still counts while it is down.

use std::fs;
use std::path::Path;

use common::cluster::limits::SavedLimits;

use crate::disk::temp_file::TempFile;

const FILE: &str = "limits.json";

/// A missing or damaged file counts as empty, because the members announce their limits again.
pub(crate) fn read(directory: &Path) -> SavedLimits {
    let bytes = fs::read(directory.join(FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

pub(crate) fn save(directory: &Path, limits: &SavedLimits) {
    let bytes = serde_json::to_vec(limits).expect("names and numbers serialize");
    let written = TempFile::create(directory, FILE, false)
        .and_then(|mut file| file.write(&bytes).and_then(|()| file.rename(FILE)));
    // A full disk must not stop the node.
    if let Err(error) = written {
        tracing::warn!("can't write {}: {error}", directory.join(FILE).display());
    }
}
