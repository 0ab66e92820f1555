//! Reads facts about the machine, which a sandbox may hide. One that can't be read is unknown, and
//! is logged once.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::sync::Mutex;
use std::{fs, io};

/// A file of the kernel that every machine has.
pub(crate) fn read(path: &str) -> Option<String> {
    or_log(path, fs::read_to_string(path))
}

/// A file of the kernel that only some machines have.
pub(crate) fn read_if_present(path: &Path) -> Option<String> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => or_log(&path.to_string_lossy(), read),
    }
}

/// `fact` must be one of a fixed set of names, because each is remembered.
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
