//! The `ssh` processes of one command, shared by all its connections to `--host`.

use std::process::Child;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use distdb_client::raw::Connection;

use crate::term::helper_processes;

/// The processes of `ssh` of one command.
#[derive(Debug, Default)]
pub(crate) struct SshLogins(Mutex<SshLoginsState>);

#[derive(Debug, Default)]
pub(crate) struct SshLoginsState {
    /// The processes that were not waited for yet.
    pub(crate) ended: Vec<Child>,
    /// A login that goes on between attempts, and since when. Locks and watches reconnect in
    /// attempts that are shorter than a login.
    pub(crate) pending: Option<(Connection, Child, Instant)>,
    /// If `ssh` has worked before, its failure is an outage, and no mistake.
    pub(crate) has_worked: bool,
    /// How many connections have fallen silent. After one, the others are suspect, and so are logins.
    pub(crate) hangs: u32,
}

impl SshLogins {
    pub(crate) fn lock(&self) -> MutexGuard<'_, SshLoginsState> {
        self.0.lock().expect("no holder panics")
    }

    /// Ends a login that nobody waits for: it would keep stderr open.
    pub(crate) fn give_up(&self) {
        if let Some((_, mut ssh, _)) = self.lock().pending.take() {
            helper_processes::kill_if_running(&mut ssh);
        }
    }
}
