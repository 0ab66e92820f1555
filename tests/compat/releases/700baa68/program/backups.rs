//! Uses what the backups have gained for wrong clocks.

use std::io::{self, Read};

use common::backup::Doubt;
use common::backup::follow::{Folder, Follower, Notice};
use common::ops::backup::Backup;

pub fn a_follower_takes_the_time() {
    let keep = "24h:1h".parse().expect("a retention");
    let mut follower = Follower::open(EmptyFolder, Backup::new(), keep, 1).expect("no files");
    follower.set_clock(2_u64);
    assert_eq!(follower.notices().count(), 0);
}

pub fn wrong_clocks_are_reported() {
    assert!(Notice::Clocks(3_600_000_u64).to_string().contains("1h"));
    let set_back = serde_json::from_str(r#"{"revision":77,"by_ms":60000}"#).expect("a step");
    assert!(Doubt::Clock(set_back).to_string().contains("77"));
}

/// A directory without files, which refuses changes.
struct EmptyFolder;

impl Folder for EmptyFolder {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn open(&self, _: &str) -> io::Result<Box<dyn Read>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn write(&mut self, _: &str, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn rename(&mut self, _: &str, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn remove(&mut self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }
}
