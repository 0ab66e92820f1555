//! The `ssh` processes of one command, shared by all its connections to `--host`.

use std::process::Child;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use distdb_client::raw::Connection;

use crate::term::helper_processes;

/// The state of the `ssh` processes that one command has started for `--host`.
#[derive(Debug, Default)]
pub(crate) struct SshLogins(Mutex<SshLoginsState>);

#[derive(Debug, Default)]
pub(crate) struct SshLoginsState {
    /// The `ssh` processes of closed connections that have not been reaped yet.
    pub(crate) ended: Vec<Child>,
    /// An unfinished login and its start time. It is kept for the next attempt to connect, because
    /// locks and watches use attempts that are shorter than a login.
    pub(crate) pending: Option<(Connection, Child, Instant)>,
    /// Whether `ssh` has connected before. A later failure is then an outage, not a configuration
    /// error.
    pub(crate) has_worked: bool,
    /// How many connections have hung. After a hang, new logins get a time limit, and other
    /// connections count as hung until they receive data.
    pub(crate) hangs: u32,
}

impl SshLogins {
    pub(crate) fn lock(&self) -> MutexGuard<'_, SshLoginsState> {
        self.0.lock().expect("no holder panics")
    }

    /// Kills the unfinished login, if there is one, because it would keep stderr open.
    pub(crate) fn give_up(&self) {
        if let Some((_, mut ssh, _)) = self.lock().pending.take() {
            helper_processes::kill_if_running(&mut ssh);
        }
    }
}
