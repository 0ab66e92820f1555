//! The events for the logger `distdb`. Rust's threads never take the GIL, so they queue their
//! records here, and the thread of `distdb._log` passes them on.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use distdb_client::Error;
use pyo3::prelude::*;

use crate::runtime::lock;

/// The most records that wait for a slow handler. Further records replace the oldest.
const RECORDS_MAX: usize = 1_000;

/// Levels of Python's module `logging`.
const INFO: u8 = 20;
const WARNING: u8 = 30;

static LOG: Mutex<Log> =
    Mutex::new(Log { records: VecDeque::new(), failed_sockets: BTreeSet::new() });
static HAS_RECORD: Condvar = Condvar::new();

#[derive(Default)]
pub(crate) struct Log {
    /// The level and the message of each record.
    records: VecDeque<(u8, String)>,
    /// The sockets whose outage has been logged, so that each retry is not logged again.
    failed_sockets: BTreeSet<PathBuf>,
}

impl Log {
    pub(crate) fn lock() -> MutexGuard<'static, Self> {
        lock(&LOG)
    }

    pub(crate) fn warn(&mut self, message: String) {
        self.push(WARNING, message);
    }

    fn push(&mut self, level: u8, message: String) {
        if self.records.len() == RECORDS_MAX {
            self.records.pop_front();
        }
        self.records.push_back((level, message));
        HAS_RECORD.notify_one();
    }
}

/// Logs the start and the end of an outage of `socket`.
pub(crate) fn on_connection(socket: &Path, failure: Option<&Error>) {
    let mut log = Log::lock();
    if let Some(error) = failure {
        if log.failed_sockets.insert(socket.to_owned()) {
            log.warn(format!("no connection to the node: {}", error.message()));
        }
    } else if log.failed_sockets.remove(socket) {
        log.push(INFO, format!("reconnected to {}", socket.display()));
    }
}

/// Waits for the next record, and returns its level and its message.
#[pyfunction]
pub(crate) fn next_log_record(py: Python<'_>) -> (u8, String) {
    py.detach(|| {
        let woken = HAS_RECORD.wait_while(Log::lock(), |log| log.records.is_empty());
        let mut log = woken.unwrap_or_else(PoisonError::into_inner);
        log.records.pop_front().expect("the wait ends when there is a record")
    })
}
