//! The `ssh` processes of one command, shared by all its connections to `--host`.

use std::process::Child;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use distdb_client::raw::Connection;

use crate::helper_processes;

/// The state of the `ssh` processes that one command has started for `--host`.
#[derive(Debug, Default)]
pub(crate) struct SshLogins(Mutex<SshLoginsState>);

#[derive(Debug, Default)]
pub(crate) struct SshLoginsState {
    /// The `ssh` processes of closed connections that have not been reaped yet.
    pub(crate) ended: Vec<Child>,
    /// An ssh login that was still in progress when its connection attempt timed out, and its start
    /// time. The next attempt continues it instead of starting over. Locks and watches need this,
    /// because their connection timeouts can be shorter than a login.
    pub(crate) pending: Option<(Connection, Child, Instant)>,
    /// Whether this command has connected over `ssh` before. If so, a failure to connect is treated
    /// as an outage, not as a configuration error.
    pub(crate) has_worked: bool,
    /// How many of this process's ssh connections have hung.
    ///
    /// A hang suggests that the host is gone. So later logins get a time limit, and the other
    /// connections count as hung too, until they receive data again.
    pub(crate) hangs: u32,
}

impl SshLogins {
    pub(crate) fn lock(&self) -> MutexGuard<'_, SshLoginsState> {
        self.0.lock().expect("no holder panics")
    }

    /// Kills the `ssh` process that is still logging in, if any. It would otherwise keep our stderr
    /// open after we exit.
    pub(crate) fn give_up(&self) {
        if let Some((_, mut ssh, _)) = self.lock().pending.take() {
            helper_processes::kill_if_running(&mut ssh);
        }
    }
}
