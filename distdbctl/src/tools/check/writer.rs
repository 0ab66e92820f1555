//! Clients that put unique values and delete them, and record what they did.

use common::key::Key;
use common::ops::keys::Selection;
use common::ops::reply::{self, Delete};
use common::ops::request::Request;

use crate::tools::check::nodes::{Asked, Wire};
use crate::tools::check::run::{self, Counts, Gathered, Run, below};

/// The percentage of puts; the rest are deletes.
const PUTS: usize = 85;

/// A change that was asked for.
#[derive(Debug, Clone)]
pub(super) struct Write {
    /// None where nobody knows whether it was made.
    pub(super) revision: Option<u64>,
    pub(super) key: Key,
    /// `None` for a deletion.
    pub(super) value: Option<String>,
}

/// All that was not refused, once the clients are done.
pub(super) fn write(run: &Run) -> Gathered<Write> {
    run.gather(|number, pace| {
        let mut writer =
            Writer { run, wire: run.wire(), number, counts: Counts::default(), writes: Vec::new() };
        while pace.next() {
            writer.write();
        }
        (writer.counts, writer.writes)
    })
}

struct Writer<'a> {
    run: &'a Run,
    wire: Wire,
    number: usize,
    counts: Counts,
    writes: Vec<Write>,
}

impl Writer<'_> {
    fn write(&mut self) {
        let (node, key) = (below(self.run.nodes.len()), below(self.run.keys.len()));
        let key = self.run.keys[key].clone();
        let value = format!("{}.{}", self.number, self.writes.len());
        let value = (below(100) < PUTS).then_some(value);
        let asked = if let Some(value) = &value {
            let put = Request::put(key.clone(), run::value(value));
            self.wire.ask::<reply::Written>(node, put).map(|put| Some(put.revision))
        } else {
            let delete = Request::delete(Selection::Key(key.clone()));
            let asked = self.wire.ask::<Delete>(node, delete);
            asked.map(|delete| (delete.deleted > 0).then_some(delete.written.revision))
        };
        match asked {
            Asked::Answered(_, revision) => {
                self.counts.answered += 1;
                let write = revision.map(|revision| Write { revision: Some(revision), key, value });
                self.writes.extend(write);
            }
            Asked::Unknown => {
                self.counts.unknown += 1;
                self.writes.push(Write { revision: None, key, value });
            }
            Asked::Refused(_) => {
                self.counts.refused += 1;
                run::pause();
            }
        }
    }
}
