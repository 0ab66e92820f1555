//! Reads facts about the machine, such as files in `/proc`, which a sandbox may hide. If a fact
//! can't be read, the result is `None`, and the failure is logged once.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::sync::Mutex;
use std::{fs, io};

/// Reads a kernel file that every machine should have. A failure is logged once.
pub(crate) fn read(path: &str) -> Option<String> {
    or_log(path, fs::read_to_string(path))
}

/// Reads a kernel file that only some machines have. A missing file is not logged.
pub(crate) fn read_if_present(path: &Path) -> Option<String> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => or_log(&path.to_string_lossy(), read),
    }
}

/// Converts `read` to an `Option`, and logs the first failure for each `fact`. Logged names are
/// kept for ever, so `fact` must come from a fixed set.
pub(crate) fn or_log<T>(fact: &str, read: Result<T, impl Display>) -> Option<T> {
    static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if let Err(error) = &read
        && LOGGED.lock().expect("no holder panics").insert(fact.to_owned())
    {
        tracing::warn!(
            "can't read {fact}, so the limits and reports that need it omit it: {error}"
        );
    }
    read.ok()
}
