//! Prints what a transaction did.

use distdb_protocol::client::txn;
use distdb_protocol::ops::reply::TxnDone;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::Page;
use distdb_protocol::ops::transaction::{Step, StepDone, Transacted};
use serde::Serialize;

use crate::cmd::printing::truncation;
use crate::cmd::ranges;
use crate::connect::client::decode;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::answer::{CommandOutput, PrintableAnswer, TextOutput};

/// The JSON output of `distdbctl txn`: the node's reply to either a `txn` request (`Simple`) or a
/// `transact` request (`General`).
#[derive(Serialize)]
#[serde(untagged)]
enum TxnJsonOutput {
    Simple(TxnDone),
    General(Transacted),
}

pub(super) fn answer(
    request: &Request,
    line: &[u8],
    is_etcdctl_syntax: bool,
) -> Result<Box<dyn PrintableAnswer>, CliError> {
    let json = if matches!(request, Request::Txn(_)) {
        TxnJsonOutput::Simple(decode::result(line)?)
    } else {
        TxnJsonOutput::General(decode::result(line)?)
    };
    let done = txn::result(request, line)?;
    let mut lines = Vec::new();
    if is_etcdctl_syntax {
        lines.push(vec![if done.succeeded { "SUCCESS" } else { "FAILURE" }.into()]);
    }
    let operation = txn::general(request).expect("only valid transactions are sent");
    add_lines(operation.branch(done.succeeded), &done.results, &mut lines)?;
    let warning = truncation::in_results(&done.results);
    let printed = CommandOutput::new(TextOutput::Cells(lines), json)
        .or(done.succeeded, CliExitCode::CONDITION_FAILED);
    Ok(Box::new(printed.or(warning.is_none(), CliExitCode::BAD_DATA).with_warning(warning)))
}

/// Appends one output line to `lines` for each executed operation of a transaction: its name, such
/// as `get`, and then its result.
fn add_lines(
    steps: &[Step],
    results: &[StepDone],
    lines: &mut Vec<Vec<Vec<u8>>>,
) -> Result<(), CliError> {
    for (step, result) in steps.iter().zip(results) {
        let is_of_key = step.span().is_some_and(|span| span.key().is_some());
        let (name, summary, page) = match result {
            StepDone::Put { previous } => ("put", None, previous.as_ref()),
            StepDone::DeleteRange { deleted, previous } => {
                ("delete", Some(deleted.to_string()), previous.as_ref())
            }
            StepDone::Scan(page) => (if is_of_key { "get" } else { "list" }, None, Some(page)),
            StepDone::Incr { value } => ("incr", Some(value.to_string()), None),
            StepDone::Transact { succeeded, .. } => ("if", Some(succeeded.to_string()), None),
        };
        let items = ranges::rows(page.map_or(&[][..], |Page { items, .. }| items))?;
        let cells = items.into_iter().flatten().skip(usize::from(is_of_key));
        let head = [name.into()].into_iter().chain(summary.map(String::into_bytes));
        lines.push(head.chain(cells).collect());
        if let (Step::Transact(inner), StepDone::Transact { succeeded, results }) = (step, result) {
            add_lines(inner.branch(*succeeded), results, lines)?;
        }
    }
    Ok(())
}
