//! Warnings about lists that are printed only in part. A limit that the user has set causes none.

use distdb_protocol::client::txn;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Page, RangeDeleted};
use distdb_protocol::ops::transaction::StepDone;

use crate::connect::client::decode;

/// Returns a warning if `line`, the node's reply to `request`, has only part of a list of keys. It
/// is for commands that print a reply unchanged, and so fetch no further pages.
pub(crate) fn in_reply(request: Request, line: &[u8]) -> Option<String> {
    if txn::general(&request).is_some() {
        return in_results(&txn::result(&request, line).ok()?.results);
    }
    if let Request::DeleteRange(_) = request {
        return in_page(&decode::result::<RangeDeleted>(line).ok()?.previous?);
    }
    let name = request.name();
    has_next_page(request, line)
        .then(|| format!("the answer to {name} is cut; ask for its next page to get the rest"))
}

/// Whether `line`, the reply to `request`, is only the first page of a list.
pub(crate) fn has_next_page(mut request: Request, line: &[u8]) -> bool {
    decode::next_page(&mut request, line).unwrap_or(false)
}

/// Returns a warning about the first truncated list in a transaction's results, if any.
pub(crate) fn in_results(results: &[StepDone]) -> Option<String> {
    results.iter().find_map(|result| match result {
        StepDone::Put { previous } | StepDone::DeleteRange { previous, .. } => {
            previous.as_ref().and_then(in_page)
        }
        StepDone::Scan(page) => in_page(page),
        StepDone::Transact { results, .. } => in_results(results),
        StepDone::Incr { .. } => None,
    })
}

/// Returns a warning if the node has truncated `page`, a list of keys in the reply to a transaction
/// or a range deletion.
pub(crate) fn in_page(page: &Page) -> Option<String> {
    page.cut.then(|| match page.revision {
        Some(revision) => format!(
            "the request was executed, but the answer omits some keys of revision {revision}; \
             read them with list --rev"
        ),
        None => format!(
            "a list of the transaction is cut after {} keys; read all with distdbctl list",
            page.items.len()
        ),
    })
}
