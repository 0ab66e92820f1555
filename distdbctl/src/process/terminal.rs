//! The controlling terminal, which distdbctl normally leaves to the caller's shell and to the
//! command.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;

use nix::errno::Errno;
use nix::libc::O_NONBLOCK;
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::{getpgrp, tcgetpgrp, tcsetpgrp};

/// Whether this process has a controlling terminal. Stdin and stderr are checked too, because a
/// chroot may lack /dev/tty.
pub(crate) fn exists() -> bool {
    open().is_ok()
        || [io::stdin().as_fd(), io::stderr().as_fd()].iter().any(|fd| tcgetpgrp(fd).is_ok())
}

/// Takes the terminal back if its foreground process group is dead. A command such as an
/// interactive shell makes its own group the foreground one, and can't undo that if it is killed.
/// The script that called distdbctl could then no longer read from the terminal.
pub(crate) fn reclaim() {
    let Ok(terminal) = open() else { return };
    if tcgetpgrp(&terminal).is_ok_and(|group| killpg(group, None) == Err(Errno::ESRCH)) {
        // Block SIGTTOU, which would stop this background process when it calls `tcsetpgrp`.
        let stop = SigSet::from(Signal::SIGTTOU);
        let _ = stop.thread_block().and_then(|()| tcsetpgrp(&terminal, getpgrp()));
        let _ = stop.thread_unblock();
    }
}

fn open() -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(O_NONBLOCK).open("/dev/tty")
}
