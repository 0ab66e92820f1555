//! Clients that put unique values and delete them, and record what they did.

use common::key::Key;
use common::ops::keys::Selection;
use common::ops::reply::{self, Delete};
use common::ops::request::Request;

use crate::tools::check::nodes::{CheckRequestOutcome, NodeClients};
use crate::tools::check::run::{self, CheckClientResults, CheckRun, OutcomeCounts, below};

/// The percentage of puts; the rest are deletes.
const PUTS: usize = 85;

/// A change that a client has requested.
#[derive(Debug, Clone)]
pub(super) struct RecordedWrite {
    /// None where nobody knows whether it was made.
    pub(super) revision: Option<u64>,
    pub(super) key: Key,
    /// `None` for a deletion.
    pub(super) value: Option<String>,
}

/// All that was not refused, once the clients are done.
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
