//! Stores the other members' limits, so that a small member counts while it is down, also after a
//! restart of all others.

use std::fs;
use std::path::Path;

use common::cluster::limits::MemberLimits;

use crate::disk::temp_file::TempFile;

const FILE: &str = "limits.json";

/// A missing or damaged file counts as empty, because the members announce their limits again.
pub(crate) fn read(directory: &Path) -> MemberLimits {
    let bytes = fs::read(directory.join(FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

pub(crate) fn save(directory: &Path, limits: &MemberLimits) {
    let bytes = serde_json::to_vec(limits).expect("names and numbers serialize");
    let written = TempFile::create(directory, FILE, false)
        .and_then(|mut file| file.write(&bytes).and_then(|()| file.rename(FILE)));
    // A full disk must not stop the node.
    if let Err(error) = written {
        tracing::warn!("can't write {}: {error}", directory.join(FILE).display());
    }
}
