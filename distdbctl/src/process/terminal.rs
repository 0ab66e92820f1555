//! The controlling terminal. We leave it to the caller's shell and to the command.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;

use nix::errno::Errno;
use nix::libc::O_NONBLOCK;
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::{getpgrp, tcgetpgrp, tcsetpgrp};

/// Whether we have one. A chroot may lack its device.
pub(crate) fn exists() -> bool {
    open().is_ok()
        || [io::stdin().as_fd(), io::stderr().as_fd()].iter().any(|fd| tcgetpgrp(fd).is_ok())
}

/// Takes it back if its foreground group is dead. A command with job control of its own, such as a
/// shell, can't return it when it is killed, and a calling script could no longer read from it.
pub(crate) fn reclaim() {
    let Ok(terminal) = open() else { return };
    if tcgetpgrp(&terminal).is_ok_and(|group| killpg(group, None) == Err(Errno::ESRCH)) {
        // We are in the background, and would be stopped for it.
        let stop = SigSet::from(Signal::SIGTTOU);
        let _ = stop.thread_block().and_then(|()| tcsetpgrp(&terminal, getpgrp()));
        let _ = stop.thread_unblock();
    }
}

fn open() -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(O_NONBLOCK).open("/dev/tty")
}
