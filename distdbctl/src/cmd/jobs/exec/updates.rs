//! Follows the keys in a thread, so that a node that hangs does not delay the command's signals.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::permission::Permission;
use distdb_protocol::ops::request::Request;
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::cmd::jobs::key_follower::KeyFollower;
use crate::connect::client::CliNodeClient;
use crate::connect::key_snapshot::LazyKeyValueSnapshot;
use crate::error::CliError;
use crate::flags::GlobalFlags;
use crate::flags::job_flags::FirstReadFlags;
use crate::output::{CliOutputStreams, StderrMessageStyle};

/// How long `exec` waits after a key changes before it rereads the keys, so that a burst of changes
/// causes only one restart of the user's command.
pub(super) const SETTLE: Duration = Duration::from_millis(300);

/// The pause before retrying after the keys could not be read.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Reads all keys with the prefix. Those in raft mode are read at a single revision. Fails
/// unless the user has all of `needs`.
pub(super) fn read(
    mut client: CliNodeClient,
    prefix: &str,
    freshness: FirstReadFlags,
    needs: Vec<Permission>,
) -> Result<LazyKeyValueSnapshot, CliError> {
    let hello = client.call(&Request::Hello)?;
    client.declare_needs(needs);
    let mut snapshot = LazyKeyValueSnapshot::new(client, &hello).with_freshness(freshness);
    snapshot.read(&Selection::Prefix(prefix.to_owned()))?;
    Ok(snapshot)
}

pub(super) struct ExecKeyUpdateReceiver(Arc<ExecKeyUpdateSlot>);

struct ExecKeyUpdateSlot {
    newest: Mutex<Option<BTreeMap<Key, Vec<u8>>>>,
    bell: EventFd,
}

impl ExecKeyUpdateReceiver {
    /// Starts the thread that watches the prefix. `first` is the snapshot that the caller already
    /// has; only values that differ from it are delivered.
    pub(super) fn follow(
        globals: &GlobalFlags,
        prefix: String,
        first: LazyKeyValueSnapshot,
        flags: FirstReadFlags,
        style: StderrMessageStyle,
    ) -> Result<Self, CliError> {
        let mut known = first.values().clone();
        let mut keys = KeyFollower::new(globals, first.to_watch(), flags)?;
        keys.keep(first);
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let bell = bell.map_err(|errno| CliError::broken(errno, "the watch"))?;
        let shared = Arc::new(ExecKeyUpdateSlot { newest: Mutex::default(), bell });
        let updates = Self(Arc::clone(&shared));
        thread::spawn(move || {
            let mut was_readable = true;
            loop {
                let values = next_values(&mut keys, &prefix);
                let should_report = std::mem::replace(&mut was_readable, values.is_ok());
                match values {
                    Ok(values) if values == known => {}
                    Ok(values) => {
                        known.clone_from(&values);
                        *shared.newest.lock().expect("no holder panics") = Some(values);
                        let _ = shared.bell.write(1);
                    }
                    Err(error) => {
                        if should_report {
                            CliOutputStreams::with_style(style).note(&format!("{error}; retrying"));
                        }
                        keys.rest(RETRY_PAUSE);
                    }
                }
            }
        });
        Ok(updates)
    }

    pub(super) fn take(&self) -> Option<BTreeMap<Key, Vec<u8>>> {
        self.0.bell.read().ok()?;
        self.0.newest.lock().expect("no holder panics").take()
    }

    /// Returns a descriptor that is readable while [`Self::take`] has an update.
    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.bell.as_fd()
    }
}

/// Waits for a change, and returns all keys with the prefix.
fn next_values(keys: &mut KeyFollower, prefix: &str) -> Result<BTreeMap<Key, Vec<u8>>, CliError> {
    keys.wait_silently()?;
    thread::sleep(SETTLE);
    let mut client = keys.client();
    let hello = client.call(&Request::Hello)?;
    let mut snapshot = keys.snapshot(client, &hello);
    snapshot.read(&Selection::Prefix(prefix.to_owned()))?;
    let values = snapshot.values().clone();
    keys.keep(snapshot);
    Ok(values)
}
