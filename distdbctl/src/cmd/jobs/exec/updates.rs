//! Follows the keys in a thread, so that a node that hangs does not delay the command's signals.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use common::key::Key;
use common::ops::keys::Selection;
use common::ops::request::Request;
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::support::change_watcher::KeyChangeWatcher;
use crate::support::job_flags::FirstReadFlags;
use crate::support::key_snapshot::LazyKeyValueSnapshot;
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;
use crate::term::flags::GlobalFlags;
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

/// Changes within this time cause only one restart.
pub(super) const SETTLE: Duration = Duration::from_millis(300);

/// The pause after the keys could not be read.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// All keys with the prefix; those in raft mode at one revision.
pub(super) fn read(
    mut client: CliNodeClient,
    prefix: &str,
    freshness: FirstReadFlags,
) -> Result<LazyKeyValueSnapshot, CliError> {
    let hello = client.call(&Request::Hello)?;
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
    /// `known` are the values that the caller has.
    pub(super) fn follow(
        globals: &GlobalFlags,
        prefix: String,
        mut known: BTreeMap<Key, Vec<u8>>,
        style: StderrMessageStyle,
    ) -> Result<Self, CliError> {
        let mut changes = KeyChangeWatcher::new(globals, vec![Selection::Prefix(prefix.clone())])?;
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let bell = bell.map_err(|errno| CliError::broken(errno, "the watch"))?;
        let shared = Arc::new(ExecKeyUpdateSlot { newest: Mutex::default(), bell });
        let updates = Self(Arc::clone(&shared));
        thread::spawn(move || {
            let mut was_readable = true;
            loop {
                let values = changes.wait_silently().and_then(|()| {
                    thread::sleep(SETTLE);
                    read(changes.client.another(), &prefix, FirstReadFlags::default())
                        .map(LazyKeyValueSnapshot::into_values)
                });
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
                        changes.rest(RETRY_PAUSE);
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

    /// A descriptor that is readable when there is an update to take.
    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.bell.as_fd()
    }
}
