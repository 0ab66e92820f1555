//! The files that a restart would need.

use crate::storage::snapshot::Kind;

/// The files that a restart would need at some moment. They can be looked for on another thread.
#[derive(Debug, Clone, Default)]
pub struct Needed {
    pub(crate) files: Vec<String>,
    /// There must be a snapshot of each of these kinds that goes at least this far.
    pub(crate) snapshots: Vec<(Kind, u64)>,
}

impl Needed {
    /// The first one that is not among `files`.
    pub fn missing_among(&self, files: &[String]) -> Option<String> {
        let lacks = |(kind, mark): &&(Kind, u64)| {
            *mark > 0 && !files.iter().any(|file| kind.mark_of(file).is_some_and(|it| it >= *mark))
        };
        let snapshot =
            self.snapshots.iter().find(lacks).map(|(kind, _)| format!("{}*", kind.prefix()));
        self.files.iter().find(|file| !files.contains(file)).cloned().or(snapshot)
    }
}
