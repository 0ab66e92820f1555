//! The clients of the convergence and watch checks. They put unique values, delete keys, and record
//! each write.

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply::{self, Delete};
use distdb_protocol::ops::request::Request;

use crate::cmd::check::nodes::{CheckRequestOutcome, NodeClients};
use crate::cmd::check::run::{self, CheckClientResults, CheckRun, OutcomeCounts, below};

/// The percentage of a test client's writes that are puts. The rest are deletes.
const PUTS: usize = 85;

/// A put or delete that a client of `distdbctl check` has sent. Writes that certainly had no effect
/// are not recorded.
#[derive(Debug, Clone)]
pub(super) struct RecordedWrite {
    /// The revision that the cluster has assigned to the write; `None` if the client could not
    /// learn whether the write took effect.
    pub(super) revision: Option<u64>,
    pub(super) key: Key,
    /// The value that was put; `None` for a deletion.
    pub(super) value: Option<String>,
}

/// Runs clients that put and delete keys until the check ends. Returns all their writes, except
/// those that certainly had no effect.
pub(super) fn write(run: &CheckRun) -> CheckClientResults<RecordedWrite> {
    run.gather(|number, pace| {
        let mut writer = CheckWriterClient {
            run,
            wire: run.wire(),
            number,
            counts: OutcomeCounts::default(),
            writes: Vec::new(),
        };
        while pace.next() {
            writer.write();
        }
        (writer.counts, writer.writes)
    })
}

struct CheckWriterClient<'a> {
    run: &'a CheckRun,
    wire: NodeClients,
    number: usize,
    counts: OutcomeCounts,
    writes: Vec<RecordedWrite>,
}

impl CheckWriterClient<'_> {
    fn write(&mut self) {
        let node = below(self.run.nodes.len());
        let key = below(self.run.keys.len());
        let key = self.run.keys[key].clone();
        let value = format!("{}.{}", self.number, self.writes.len());
        let value = (below(100) < PUTS).then_some(value);
        let outcome = if let Some(value) = &value {
            let put = Request::put(key.clone(), run::value(value));
            self.wire.send::<reply::Written>(node, put).map(|put| Some(put.revision))
        } else {
            let delete = Request::delete(Selection::Key(key.clone()));
            let outcome = self.wire.send::<Delete>(node, delete);
            outcome.map(|delete| (delete.deleted > 0).then_some(delete.written.revision))
        };
        match outcome {
            CheckRequestOutcome::Answered(_, revision) => {
                self.counts.answered += 1;
                let write =
                    revision.map(|revision| RecordedWrite { revision: Some(revision), key, value });
                self.writes.extend(write);
            }
            CheckRequestOutcome::Unknown => {
                self.counts.unknown += 1;
                self.writes.push(RecordedWrite { revision: None, key, value });
            }
            CheckRequestOutcome::Refused(_) => {
                self.counts.refused += 1;
                run::pause();
            }
        }
    }
}
