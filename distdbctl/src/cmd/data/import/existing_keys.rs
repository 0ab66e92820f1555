//! Finds a conflict before its request is sent. Requests are pipelined, so when the node reports
//! one, it has already stored the keys behind it.

use std::collections::{BTreeMap, BTreeSet};

use common::key::Key;
use common::ops::failure::ErrorCode;
use common::ops::keys::Range;
use common::ops::reply::{Item, List};
use common::ops::request::Request;
use common::ops::scan::{Page, Scan};
use common::ops::span::Span;

use crate::term::client::CliNodeClient;
use crate::term::error::{CliError, CliErrorCode};

/// The keys with a prefix. Only the pages that the import touches are read.
pub(super) struct ExistingKeyLookup {
    prefix: String,
    /// The start of each page that was read, and that of the next one.
    pages: BTreeMap<Option<Key>, Option<Key>>,
    keys: BTreeSet<Key>,
    /// Whether the pages include binary keys. An older daemon could not answer that.
    is_binary: bool,
}

impl ExistingKeyLookup {
    pub(super) fn new(prefix: String) -> Self {
        Self { prefix, pages: BTreeMap::new(), keys: BTreeSet::new(), is_binary: false }
    }

    /// Adds a key, and returns whether it is new.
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

    /// The keys from `first` on, and the one at which they go on.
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
