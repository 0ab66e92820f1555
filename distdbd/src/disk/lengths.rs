//! Notices truncated files. They keep their names and inodes, but the node never shortens a file
//! that it needs. A new file is known only from its first listing on, unless it is emptied.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The files of a directory as they were last seen.
#[derive(Debug, Default)]
pub(super) struct Lengths {
    seen: BTreeMap<String, Metadata>,
}

impl Lengths {
    pub(super) fn is_truncated(&self, name: &str, found: &Metadata) -> bool {
        let was_longer = |seen: &Metadata| seen.ino() == found.ino() && seen.len() > found.len();
        found.len() == 0 || self.seen.get(name).is_some_and(was_longer)
    }

    /// Allows a file to be shorter the next time.
    pub(super) fn forget(&mut self, name: &str) {
        self.seen.remove(name);
    }

    /// Takes the names of all files, and returns those that are not truncated.
    pub(super) fn intact(&mut self, directory: &Path, names: &[String]) -> Vec<String> {
        let (mut before, mut intact) = (std::mem::take(self), names.to_vec());
        intact.retain(|name| {
            // If it is gone, the next listing shows that.
            let Ok(found) = fs::metadata(directory.join(name)) else { return true };
            let is_intact = !before.is_truncated(name, &found);
            // A truncated file stays so, because the node may need it only later.
            let longer = before.seen.remove(name).filter(|_| !is_intact);
            self.seen.insert(name.clone(), longer.unwrap_or(found));
            is_intact
        });
        intact
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_has_shrunk_in_place_is_truncated() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let write = |name: &str, text| fs::write(path.join(name), text).expect("there is space");
        let names = ["grown", "renewed", "forgotten", "cut"].map(str::to_owned);
        names.iter().for_each(|name| write(name, "12"));
        let mut lengths = Lengths::default();
        assert_eq!(lengths.intact(path, &names), names);
        for (name, text) in [("grown", "123"), ("new", "1"), ("forgotten", "1"), ("cut", "1")] {
            write(name, text);
        }
        fs::rename(path.join("new"), path.join("renewed")).expect("it exists");
        lengths.forget("forgotten");
        assert_eq!(lengths.intact(path, &names), names[..3]);
        assert_eq!(lengths.intact(path, &names), names[..3], "it stays truncated");
    }
}
