//! Keeps a fork from copying data that one of Rust's threads is changing, if the child reads that
//! data: the keys of followers, and the log.

use std::cell::Cell;
use std::io;
use std::sync::{MutexGuard, RwLockWriteGuard};

use distdb_client::tokio::Follower;

use crate::log::Log;

/// The locks that the forking thread holds during the fork.
struct ForkLocks {
    _followers: RwLockWriteGuard<'static, ()>,
    log: MutexGuard<'static, Log>,
}

thread_local! {
    static LOCKS: Cell<Option<ForkLocks>> = const { Cell::new(None) };
}

/// Registers the handlers with the C library, because a server such as uWSGI forks without running
/// those of `os.register_at_fork` beforehand.
pub(crate) fn install_handlers() -> io::Result<()> {
    #[expect(unsafe_code, reason = "nix has no safe form of pthread_atfork")]
    // SAFETY: The handlers only take and release locks, and free memory. Python never unloads an
    // extension module.
    let status =
        unsafe { nix::libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) };
    if status == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(status)) }
}

extern "C" fn before() {
    LOCKS.set(Some(ForkLocks { _followers: Follower::pause_all(), log: Log::lock() }));
}

extern "C" fn in_parent() {
    LOCKS.take();
}

extern "C" fn in_child() {
    if let Some(mut locks) = LOCKS.take() {
        // The parent logs its own records.
        *locks.log = Log::default();
    }
}
