//! The pipes that a process has open, as /proc shows them. A pipe is named by the target of its
//! link in /proc/PID/fd: `pipe:[INODE]`, or the path of a FIFO.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::{AsFd, RawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

use nix::libc::{O_NOCTTY, O_NONBLOCK};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::Pid;
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};

/// How many file descriptors of a process are searched for pipes. Shells put their pipes below this
/// number, and a server may have a million sockets.
const DESCRIPTORS_MAX: usize = 256;

/// The permissions of a link in /proc/PID/fd show how the file was opened.
const READ_ONLY: u32 = 0o400;
const WRITE_ONLY: u32 = 0o200;

/// One open file descriptor of a process.
#[derive(Debug, Clone)]
pub(super) struct Descriptor {
    pub(super) number: RawFd,
    pub(super) file: PathBuf,
    link: PathBuf,
}

impl Descriptor {
    /// Returns `None` if the descriptor is closed, or if the process is gone or another user's.
    pub(super) fn of(pid: Pid, number: RawFd) -> Option<Self> {
        let link = PathBuf::from(format!("/proc/{pid}/fd/{number}"));
        Some(Self { number, file: fs::read_link(&link).ok()?, link })
    }

    /// Returns the descriptors of `process`, or `None` if this process may not read them.
    pub(super) fn all_of(process: impl std::fmt::Display) -> Option<Vec<Self>> {
        let links = fs::read_dir(format!("/proc/{process}/fd")).ok()?;
        let mut descriptors = Vec::new();
        for entry in links.flatten().take(DESCRIPTORS_MAX) {
            let number = entry.file_name().to_str()?.parse().ok()?;
            let link = entry.path();
            match fs::read_link(&link) {
                Ok(file) => descriptors.push(Self { number, file, link }),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => return None,
                Err(_) => {}
            }
        }
        Some(descriptors)
    }

    pub(super) fn is_unnamed_pipe(&self) -> bool {
        self.file.as_os_str().as_encoded_bytes().starts_with(b"pipe:")
    }

    pub(super) fn is_pipe(&self) -> bool {
        // Without this flag, the question would wait for the server of a file on NFS.
        let status = || statx(CWD, &self.link, AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE);
        let is_fifo = |mode: u16| FileType::from_raw_mode(mode.into()) == FileType::Fifo;
        self.is_unnamed_pipe() || status().is_ok_and(|status| is_fifo(status.stx_mode))
    }

    pub(super) fn only_reads(&self) -> bool {
        self.access() == Some(READ_ONLY)
    }

    /// A FIFO that is open for reading, too, is a console, and never ends.
    pub(super) fn only_writes(&self) -> bool {
        self.access() == Some(WRITE_ONLY)
    }

    /// Opens the pipe for writing, so that its readers see no end while the result lives.
    pub(super) fn open_write_end(&self) -> Option<File> {
        self.reopen(File::options().write(true))
    }

    /// Whether the kernel says that no process has this pipe open for writing, not even one whose
    /// descriptors can't be read.
    pub(super) fn has_lost_all_writers(&self) -> bool {
        let Some(read_end) = self.reopen(File::options().read(true)) else { return false };
        // A FIFO reports a hangup only to a reader that has seen a writer come and go.
        drop(self.open_write_end());
        // Without requested events, poll(2) reports only that the last writer is gone.
        let mut watched = [PollFd::new(read_end.as_fd(), PollFlags::empty())];
        poll(&mut watched, PollTimeout::ZERO) == Ok(1)
    }

    /// Returns `None` also if the process has replaced the descriptor meanwhile.
    fn reopen(&self, options: &mut fs::OpenOptions) -> Option<File> {
        let is_unchanged = || fs::read_link(&self.link).is_ok_and(|file| file == self.file);
        let options = options.custom_flags(O_NONBLOCK | O_NOCTTY);
        is_unchanged().then(|| options.open(&self.link).ok())?.filter(|_| is_unchanged())
    }

    fn access(&self) -> Option<u32> {
        Some(self.link.symlink_metadata().ok()?.mode() & (READ_ONLY | WRITE_ONLY))
    }
}

/// Returns the files that a command has without creating them: /dev/null, and all that this process
/// has open.
pub(super) fn inherited_files() -> BTreeSet<PathBuf> {
    let own = Descriptor::all_of("self").unwrap_or_default();
    own.into_iter().map(|descriptor| descriptor.file).chain(["/dev/null".into()]).collect()
}

/// Returns the descriptors that the arguments of a process name, as `<(...)` does with /dev/fd/63.
pub(super) fn named_in(command_line: &str) -> Vec<RawFd> {
    let number = |word: &str| word.rsplit_once("/fd/")?.1.parse().ok();
    command_line.split('\0').filter_map(number).collect()
}
