//! Finds another node's data beside an empty data directory. After a change of the host name, a
//! node's default directory is a new one, and its data is still under the old name.

use std::fs::{self, File, TryLockError};
use std::path::Path;

use common::node::files::{RECORD, name_in_record};
use distdb_protocol::identity::NodeName;

use crate::directories::LOCK;

/// The most entries of the parent directory that are examined. It may be as large as `/tmp`.
const ENTRIES_MAX: usize = 1_024;

/// The maximum number of other nodes' data directories that are listed in the warning that this
/// node has started empty.
const NAMED_MAX: usize = 3;

/// Looks for the data directories of stopped nodes in the parent of `directory`. After a change of
/// the host name, one of them may hold this node's old data.
///
/// Returns a warning that lists them, with the flags for restarting on one. Returns `None` if there
/// are none.
pub(crate) fn describe(directory: &Path, own: &NodeName) -> Option<String> {
    let directory = std::path::absolute(directory).ok()?;
    let entries = fs::read_dir(directory.parent()?).ok()?.take(ENTRIES_MAX).flatten();
    let nodes = entries.filter_map(|entry| Some((stopped_node(&entry.path())?, entry.path())));
    let mut nodes: Vec<_> = nodes.filter(|(name, _)| name != own).collect();
    nodes.sort();
    let (name, path) = nodes.first()?;
    let listed = nodes.iter().map(|(name, path)| format!("{name} in {}", path.display()));
    Some(format!(
        "this node is empty, but this machine has the data of {}; if its host name has changed, \
         restart with --node {name} --data-dir {}",
        listed.take(NAMED_MAX).collect::<Vec<_>>().join(", and of "),
        path.display()
    ))
}

/// Returns the name of the node whose data is in `directory`, if that node is not running. Returns
/// `None` if the directory's name does not end with the node's name. That skips a directory that
/// was moved aside, such as `NAME.old`.
fn stopped_node(directory: &Path) -> Option<NodeName> {
    let record = Some(directory.join(RECORD)).filter(|path| path.is_file())?;
    let name = name_in_record(&fs::read(record).ok()?)?;
    (directory.to_string_lossy().ends_with(name.as_str()) && !is_locked(&directory.join(LOCK)))
        .then_some(name)
}

fn is_locked(file: &Path) -> bool {
    let is_held = |lock: File| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock));
    file.is_file() && File::open(file).is_ok_and(is_held)
}
