//! Recognises a data directory of format 2, which only distdb 0.1 can read.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::anyhow;
use common::node::files::RECORD;

use crate::process::DaemonError;

/// The first bytes of the `node` file in format 2: the magic string and the format number.
const FORMAT_2: [u8; 8] = *b"distdb\0\x02";

/// Fails if the data directory has format 2, which only distdb 0.1 can read. The error lists the
/// steps for a migration. Nothing is written, so distdb 0.1 can still use the directory.
pub(crate) fn check(directory: &Path) -> Result<(), DaemonError> {
    let mut begin = [0; FORMAT_2.len()];
    let read =
        File::open(directory.join(RECORD)).and_then(|mut record| record.read_exact(&mut begin));
    if read.is_err() || begin != FORMAT_2 {
        return Ok(());
    }
    Err(DaemonError::Configuration(anyhow!(
        "{} has data format 2, of distdb 0.1, and was not changed. To migrate it:\n  \
         1. start the old distdbd on it, and on all other nodes; stop their clients\n  \
         2. on one node, run distdbctl sync, then this version's distdbctl backup FILE\n  \
         3. stop the old daemons, and move their data directories away\n  \
         4. start this version with --restore FILE and an empty directory\n  \
         5. start each other node with --join and a token from distdbctl member invite\n  \
         distdbctl help upgrading-early has the details",
        directory.display()
    )))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::DataDir;

    #[test]
    fn a_directory_of_format_2_is_refused_with_the_steps_and_stays_as_it_is() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join(RECORD), b"distdb\0\x02rest").expect("written");
        let opened = DataDir::open(directory.path().to_owned(), true, false);
        let Err(DaemonError::Configuration(error)) = opened else { panic!("{opened:?}") };
        let message = error.to_string();
        assert!(message.contains("distdbctl backup FILE") && message.contains("--restore FILE"));
        assert_eq!(fs::read_dir(directory.path()).expect("listed").count(), 1, "no LOCK is made");
    }
}
