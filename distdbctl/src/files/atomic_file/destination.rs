//! Determines what kind of file an output path names.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use nix::errno::Errno;

/// The maximum number of symbolic links to follow; the same as in Linux.
const LINKS_MAX: usize = 40;

/// The kind of file that an output path names, which decides how it is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WriteDestinationKind {
    /// A regular file, or one that does not exist yet. Symbolic links in the path's last component
    /// are resolved, so that replacing the file preserves them.
    File(PathBuf),
    /// This process's stdout, named by a path such as `/dev/stdout`.
    Stdout,
    Stderr,
    /// An open descriptor other than stdout and stderr, such as `/dev/fd/3`. Its file is not
    /// truncated, because whoever opened it has already truncated it or wants to append.
    Descriptor,
    /// A pipe, a device, a socket or a directory.
    Special,
}

impl WriteDestinationKind {
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        // The loop below follows symbolic links by hand, which would bypass the kernel's
        // protections, such as the one against another user's link in /tmp. So let the kernel
        // resolve the path first, and fail if it refuses.
        let is_special = match path.metadata() {
            Ok(metadata) => !metadata.is_file(),
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(error),
        };
        let mut path = path.to_owned();
        for _ in 0..=LINKS_MAX {
            let Ok(target) = fs::read_link(&path) else {
                return Ok(if is_special { Self::Special } else { Self::File(path) });
            };
            let directory = fs::canonicalize(directory_of(&path))?;
            if directory.starts_with("/proc") && directory.ends_with("fd") {
                let is_own =
                    fs::canonicalize("/proc/self").is_ok_and(|own| directory.starts_with(own));
                return Ok(match path.file_name().and_then(|name| name.to_str()) {
                    Some("1") if is_own => Self::Stdout,
                    Some("2") if is_own => Self::Stderr,
                    _ => Self::Descriptor,
                });
            }
            path = directory.join(target);
        }
        Err(Errno::ELOOP.into())
    }
}

pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_followed_to_a_missing_file_but_not_through_a_descriptor() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name| directory.path().canonicalize().unwrap().join(name);
        for (link, target) in [("a", "b"), ("b", "c"), ("out", "/dev/stdout"), ("loop", "loop")] {
            symlink(target, at(link)).unwrap();
        }
        assert_eq!(
            WriteDestinationKind::of(&at("a")).unwrap(),
            WriteDestinationKind::File(at("c"))
        );
        assert_eq!(WriteDestinationKind::of(&at("out")).unwrap(), WriteDestinationKind::Stdout);
        assert_eq!(
            WriteDestinationKind::of(Path::new("/dev/fd/2")).unwrap(),
            WriteDestinationKind::Stderr
        );
        assert_eq!(
            WriteDestinationKind::of(Path::new("/dev/null")).unwrap(),
            WriteDestinationKind::Special
        );
        assert!(WriteDestinationKind::of(&at("loop")).is_err());
    }
}
