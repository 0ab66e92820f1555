//! Pagination of lists.

use serde::Deserialize;

use crate::client::decode;
use crate::client::error::Error;
use crate::modes::Mode;
use crate::ops::keys::Moment;
use crate::ops::reply::{Lease, ReplyLine};
use crate::ops::request::Request;

/// The pagination fields of a reply, from which the client builds the request for the next page.
#[derive(Deserialize)]
struct PageCursor {
    next: Option<NextPageKey>,
    /// The number of items in this reply, which is subtracted from the request's `limit` for the
    /// next page.
    count: Option<u64>,
    /// The newer of the two revisions that a `diff` compares. The client repeats it when it
    /// requests later pages, so that all pages compare the same revisions.
    to: Option<u64>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum NextPageKey {
    Revision(u64),
    Start(String),
}

/// Turns the paginated `request` into the request for its next page, given the node's reply `line`.
/// Returns `false` if there is no further page. For keys in raft mode, all pages are read at the
/// revision of the first page.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others have one answer")]
pub fn go_on(request: &mut Request, line: &[u8]) -> Result<bool, Error> {
    if !request.lists() {
        return Ok(false);
    }
    if let Request::Scan(scan) = request {
        return Ok(scan.rest(&decode::result(line)?).map(|rest| *scan = rest).is_some());
    }
    if let Request::LeaseShow(show) = request {
        let Lease { next, .. } = decode::result(line)?;
        return Ok(next.map(|next| *show = show.rest(&next)).is_some());
    }
    let reply: ReplyLine<PageCursor> = decode::reply(line)?;
    let PageCursor { next, count, to } = reply.result.expect("a success has a result");
    let (start, revision) = match next {
        None => return Ok(false),
        Some(NextPageKey::Start(start)) => (Some(start), None),
        Some(NextPageKey::Revision(revision)) => (None, Some(revision)),
    };
    match request {
        Request::List(range) => {
            let limit = range.limit.filter(|limit| *limit > 0);
            range.limit = limit.map(|limit| limit.saturating_sub(count.unwrap_or(0)));
            range.start = start;
            if reply.header.mode == Some(Mode::Raft) {
                range.at = range.at.or(reply.header.revision.map(Moment::Revision));
            }
            // Stop paging once the requested number of items has arrived. Another request would
            // have the limit 0, which the node reads as "no limit".
            return Ok(range.limit != Some(0));
        }
        Request::Conflicts(conflicts) => conflicts.start = start,
        Request::Diff(diff) => {
            diff.start = start;
            diff.to = to;
        }
        Request::History(history) => history.from = revision,
        Request::LeaseList(list) => list.start = start.and_then(|start| start.parse().ok()),
        _ => return Ok(false),
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use crate::ops::keys::Range;

    use super::*;

    #[test]
    fn all_pages_of_a_list_are_as_of_one_revision_up_to_the_limit() {
        let line = |mode: &str, next: &str| {
            format!(
                r#"{{"ok":true,"header":{{"node":"n","mode":"{mode}","revision":7}},"result":{{"items":[],"count":2,"more":true{next}}}}}"#
            )
            .into_bytes()
        };
        let next = r#","next":"c""#;
        let mut request = Request::List(Range { limit: Some(3), ..Range::new() });
        assert_eq!(go_on(&mut request, &line("raft", next)), Ok(true));
        let start = Some("c".to_owned());
        let at = Some(Moment::Revision(7));
        let rest = Range { start, at, limit: Some(1), ..Range::new() };
        assert_eq!(request, Request::List(rest));
        assert_eq!(go_on(&mut request, &line("raft", next)), Ok(false));
        let mut all = Request::List(Range::new());
        assert_eq!(go_on(&mut all, &line("causal", next)), Ok(true));
        assert_eq!(all, Request::List(Range { start: Some("c".to_owned()), ..Range::new() }));
        assert_eq!(go_on(&mut all, &line("causal", "")), Ok(false));
    }
}
