//! Finds a conflict before its request is sent. Requests are pipelined, so when the node reports
//! one, it has already stored the keys behind it.

use std::collections::{BTreeMap, BTreeSet};

use common::key::Key;
use common::ops::failure::ErrorCode;
use common::ops::keys::Range;
use common::ops::reply::List;
use common::ops::request::Request;

use crate::term::client::Client;
use crate::term::problem::{Code, Problem};

/// The keys with a prefix. Only the pages that the import touches are read.
pub(super) struct Existing {
    prefix: String,
    /// The start of each page that was read, and that of the next one.
    pages: BTreeMap<Option<Key>, Option<Key>>,
    keys: BTreeSet<Key>,
}

impl Existing {
    pub(super) fn new(prefix: String) -> Self {
        Self { prefix, pages: BTreeMap::new(), keys: BTreeSet::new() }
    }

    /// Adds a key, and returns whether it is new.
    pub(super) fn insert(&mut self, client: &mut Client, key: &Key) -> Result<bool, Problem> {
        if self.pages.is_empty() {
            self.read(client, None)?;
        }
        let page = self.pages.range(..=Some(key.clone())).next_back();
        if page.and_then(|(_, next)| next.as_ref()).is_some_and(|next| next <= key) {
            self.read(client, Some(key.clone()))?;
        }
        Ok(self.keys.insert(key.clone()))
    }

    fn read(&mut self, client: &mut Client, first: Option<Key>) -> Result<(), Problem> {
        let (prefix, start) = (self.prefix.clone(), first.as_ref().map(Key::to_string));
        let list = Request::List(Range { prefix, start, keys_only: true, ..Range::new() });
        let (items, next) = match client.ask::<List>(&list) {
            Err(problem) if problem.code == Code::Node(ErrorCode::Denied) => Default::default(),
            page => page.map(|page| (page.items, page.next))?,
        };
        self.keys.extend(items.into_iter().map(|item| item.key));
        self.pages.insert(first, next);
        Ok(())
    }
}
