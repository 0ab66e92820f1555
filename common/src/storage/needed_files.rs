//! The files that a restart would need.

use crate::storage::snapshot::Kind;

/// The files that a restart of the node would need. It is a plain list, so that another thread can
/// check that they still exist.
#[derive(Debug, Clone, Default)]
pub struct Needed {
    pub(crate) files: Vec<String>,
    /// For each kind of snapshot, the log position that a snapshot file must cover for a restart to
    /// succeed; 0 if no snapshot is needed.
    pub(crate) snapshots: Vec<(Kind, u64)>,
}

impl Needed {
    /// Returns the name of a needed file that is not among `files`, or `None` if all are present.
    /// Any recent enough snapshot will do, so a missing snapshot is reported as a glob, such as
    /// `snapshot-*`.
    pub fn missing_among(&self, files: &[String]) -> Option<String> {
        let lacks = |(kind, mark): &&(Kind, u64)| {
            *mark > 0
                && !files.iter().any(|file| kind.mark_of(file).is_some_and(|found| found >= *mark))
        };
        let snapshot =
            self.snapshots.iter().find(lacks).map(|(kind, _)| format!("{}*", kind.prefix()));
        self.files.iter().find(|file| !files.contains(file)).cloned().or(snapshot)
    }
}
