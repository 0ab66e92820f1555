//! The file with other members' vouchers for this node.
//!
//! A voucher is checked by whoever is shown it, so the file needs no checksum. If it is lost, the
//! next handshakes bring new ones.

use std::path::Path;
use std::{fs, io};

use common::cluster::greeting::Voucher;

use crate::disk::temporary::Temporary;

const FILE: &str = "vouchers";

/// None if the file is missing or damaged.
pub(crate) fn read(directory: &Path) -> Vec<Voucher> {
    let bytes = fs::read(directory.join(FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Replaces the file.
pub(crate) fn write(directory: &Path, vouchers: &[Voucher], sync: bool) -> io::Result<()> {
    let mut file = Temporary::create(directory, FILE, sync)?;
    file.write(&serde_json::to_vec(vouchers)?)?;
    file.rename(FILE)
}
