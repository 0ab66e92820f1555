//! Detects that a key exists before `import` sends its request. Requests are pipelined, so by the
//! time the node reports a conflict, it has already stored the later keys.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::Range;
use distdb_protocol::ops::reply::{Item, List};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Page, Scan};
use distdb_protocol::ops::span::Span;

use crate::connect::client::CliNodeClient;
use crate::error::{CliError, CliErrorCode};

/// Tells `import` whether a key already exists in the cluster. It lists the keys below `prefix`
/// lazily, fetching and caching only the pages that would contain an imported key.
pub(super) struct ExistingKeyLookup {
    prefix: String,
    /// The key ranges that have been listed so far, as a map from start key to exclusive end key.
    /// `None` means that the range is unbounded on that side.
    pages: BTreeMap<Option<Key>, Option<Key>>,
    keys: BTreeSet<Key>,
    /// Whether the pages include binary keys. They are requested only when needed, because an older
    /// daemon can't list them.
    is_binary: bool,
}

impl ExistingKeyLookup {
    pub(super) fn new(prefix: String) -> Self {
        Self { prefix, pages: BTreeMap::new(), keys: BTreeSet::new(), is_binary: false }
    }

    /// Records `key` as existing, and returns whether it is new: neither stored nor imported
    /// before.
    pub(super) fn insert(
        &mut self,
        client: &mut CliNodeClient,
        key: &Key,
    ) -> Result<bool, CliError> {
        if key.is_binary() && !std::mem::replace(&mut self.is_binary, true) {
            self.pages.clear();
        }
        if self.pages.is_empty() {
            self.read(client, None)?;
        }
        let page = self.pages.range(..=Some(key.clone())).next_back();
        if page.and_then(|(_, next)| next.as_ref()).is_some_and(|next| next <= key) {
            self.read(client, Some(key.clone()))?;
        }
        Ok(self.keys.insert(key.clone()))
    }

    fn read(&mut self, client: &mut CliNodeClient, first: Option<Key>) -> Result<(), CliError> {
        let (items, next) = match self.page(client, first.as_ref()) {
            Err(error) if error.code == CliErrorCode::Node(ErrorCode::Denied) => Default::default(),
            page => page?,
        };
        self.keys.extend(items.into_iter().map(|item| item.key));
        self.pages.insert(first, next);
        Ok(())
    }

    /// Fetches one page of keys from `first` on, and returns it with the first key of the next
    /// page.
    fn page(
        &self,
        client: &mut CliNodeClient,
        first: Option<&Key>,
    ) -> Result<(Vec<Item>, Option<Key>), CliError> {
        if self.is_binary {
            let mut scan =
                Scan::new(Span::bytes(self.prefix.as_bytes(), first.map(Key::as_bytes), None));
            scan.keys_only = true;
            let Page { mut items, more, .. } = client.call(&Request::Scan(scan))?;
            let next = items.pop_if(|_| more).map(|item| item.key);
            return Ok((items, next));
        }
        let prefix = self.prefix.clone();
        let start = first.map(Key::to_string);
        let list = Request::List(Range { prefix, start, keys_only: true, ..Range::new() });
        client.call(&list).map(|page: List| (page.items, page.next))
    }
}
