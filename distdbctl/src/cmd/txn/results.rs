//! Prints what a general transaction did, with the same lines as a simple one.

use common::ops::scan::Page;
use common::ops::transaction::{Step, StepDone, Transacted, Transaction};
use serde::Serialize;

use crate::cmd::ranges;
use crate::term::answer::{Answer, Text};
use crate::term::exit::Exit;
use crate::term::problem::Problem;

#[derive(Serialize)]
pub(super) struct Results {
    #[serde(flatten)]
    done: Transacted,
    #[serde(skip)]
    lines: Vec<Vec<Vec<u8>>>,
    #[serde(skip)]
    note: Option<String>,
}

impl Results {
    pub(super) fn of(asked: &Transaction, done: &Transacted) -> Result<Self, Problem> {
        let mut results = Self { done: done.clone(), lines: Vec::new(), note: None };
        results.add(asked.branch(done.succeeded), &done.results)?;
        Ok(results)
    }

    fn add(&mut self, steps: &[Step], results: &[StepDone]) -> Result<(), Problem> {
        for (step, result) in steps.iter().zip(results) {
            let is_of_key = step.span().is_some_and(|span| span.key().is_some());
            let (name, told, page) = match result {
                StepDone::Put { previous } => ("put", None, previous.as_ref()),
                StepDone::DeleteRange { deleted, previous } => {
                    ("delete", Some(deleted.to_string()), previous.as_ref())
                }
                StepDone::Scan(page) => (if is_of_key { "get" } else { "list" }, None, Some(page)),
                StepDone::Incr { value } => ("incr", Some(value.to_string()), None),
                StepDone::Transact { succeeded, .. } => ("if", Some(succeeded.to_string()), None),
            };
            self.note = self.note.take().or(page.and_then(ranges::note_of_cut));
            let items = ranges::rows(page.map_or(&[][..], |Page { items, .. }| items))?;
            let cells = items.into_iter().flatten().skip(usize::from(is_of_key));
            let head = [name.into()].into_iter().chain(told.map(String::into_bytes));
            self.lines.push(head.chain(cells).collect());
            if let (Step::Transact(inner), StepDone::Transact { succeeded, results }) =
                (step, result)
            {
                self.add(inner.branch(*succeeded), results)?;
            }
        }
        Ok(())
    }
}

impl Answer for Results {
    fn text(&self) -> Result<Text, Problem> {
        Ok(Text::Cells(self.lines.clone()))
    }

    fn note(&self, _is_verbose: bool) -> Option<String> {
        self.note.clone()
    }

    fn exit(&self) -> Exit {
        if self.note.is_some() {
            return Exit::BAD_DATA;
        }
        if self.done.succeeded { Exit::DONE } else { Exit::CONDITION_FAILED }
    }
}
