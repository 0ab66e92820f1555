//! The initial state of a watch: all its keys in raft mode at one revision, read page by page,
//! regardless of concurrent writes.

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::keys::{Moment, Range, Selection};
use distdb_protocol::ops::reply::{Item, ReplyLine};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::Scan;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::{EventKind, WatchEvent};
use serde::Deserialize;

use crate::connect::client::{CliNodeClient, decode};
use crate::error::CliError;

/// Reads the existing keys for `watch --initial`, one page at a time.
pub(super) struct InitialWatchKeysPager {
    /// The request for the next page, if there is one.
    next: Option<Request>,
    /// The Raft revision at which all pages of keys are read, taken from the first reply. It is
    /// `None` before that reply, and 0 if none of the watched keys is in raft mode.
    revision: Option<u64>,
}

/// The items in the reply to either `get` or `list`.
#[derive(Deserialize)]
struct GetOrListReply {
    #[serde(default)]
    items: Vec<Item>,
    #[serde(flatten)]
    item: Option<Item>,
}

impl InitialWatchKeysPager {
    pub(super) fn new(selection: &Selection, span: Option<Span>) -> Self {
        let next = match (span, selection.clone()) {
            (Some(span), _) => Request::Scan(Scan::new(span)),
            (None, Selection::Key(key)) => Request::get(key, None),
            (None, Selection::Prefix(prefix)) => Request::List(Range { prefix, ..Range::new() }),
        };
        Self { next: Some(next), revision: None }
    }

    /// Returns the revision as of which all pages are read. Panics before the first page.
    pub(super) fn revision(&self) -> u64 {
        self.revision.expect("the first page has told it")
    }

    /// Returns the next page of keys as put events, or `None` after the last page.
    pub(super) fn page(
        &mut self,
        client: &mut CliNodeClient,
    ) -> Result<Option<Vec<WatchEvent>>, CliError> {
        let Some(mut request) = self.next.take() else { return Ok(None) };
        let line = client.call_raw(&request, None)?;
        let ReplyLine { header, result, .. } = decode::reply::<GetOrListReply>(&line)?;
        let is_first = self.revision.is_none();
        let of_raft = header.term.and(header.revision).unwrap_or(0);
        let revision = *self.revision.get_or_insert(of_raft);
        if is_first && header.mode != Some(Mode::Raft) {
            // Only keys in raft mode are wanted, but this reply may include others, so discard it.
            // Repeat a `list` with an explicit revision. Only raft mode keeps a history, so a read
            // at a revision returns no other keys.
            if let Request::List(range) = &mut request
                && revision > 0
            {
                range.at = Some(Moment::Revision(revision));
                self.next = Some(request);
            }
            return Ok(Some(Vec::new()));
        }
        self.next = decode::next_page(&mut request, &line)?.then_some(request);
        let GetOrListReply { items, item } = result.expect("it is good news");
        Ok(Some(items.into_iter().chain(item).map(event).collect()))
    }
}

fn event(item: Item) -> WatchEvent {
    WatchEvent {
        kind: EventKind::Put,
        key: item.key,
        value: item.value,
        value_b64: item.value_b64,
        previous: None,
        previous_b64: None,
        revision: item.mod_revision,
        by: None,
    }
}
