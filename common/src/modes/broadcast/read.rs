//! Reads from the local replica.

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::Range;
use distdb_protocol::ops::reply::{Get, Item, List, Reply};
use distdb_protocol::value::Value;
use distdb_store::broadcast::Entry;
use distdb_store::kv::page::{Row, page};

use crate::modes::broadcast::BroadcastReplica;
use crate::watch::newest::Holder;

impl BroadcastReplica {
    pub(super) fn get(&self, key: &Key) -> Result<Reply, Failure> {
        self.check_ready()?;
        let item = self.store.live(key).map(|(entry, value)| Item::from(row(key, entry, value)));
        Ok(Reply::Get(Box::new(Get::of(item))))
    }

    pub(super) fn list(&self, range: &Range) -> Result<Reply, Failure> {
        self.list_where(range, |_| true).map(Reply::List)
    }

    /// Lists the first page of `range`, with only the keys for which `is_included` returns true.
    ///
    /// # Errors
    ///
    /// Fails if the node is not ready, or is no longer a member.
    pub(crate) fn list_where(
        &self,
        range: &Range,
        is_included: impl Fn(&Key) -> bool,
    ) -> Result<List, Failure> {
        self.check_ready()?;
        let found = self.store.range(&range.prefix, range.start.as_deref());
        let found = found.filter(|(key, ..)| is_included(key));
        Ok(page(range, found.map(|(key, entry, value)| row(key, entry, value))))
    }
}

impl Holder for BroadcastReplica {
    const MODE: Mode = Mode::Broadcast;

    fn held(&self, key: &Key) -> (Option<Value>, u64) {
        let entry = self.store.entry(key);
        let value = entry.and_then(|entry| entry.value.clone());
        (value, entry.map_or(self.clock, |entry| entry.version.clock))
    }

    fn behind<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a Key>,
    ) -> Box<dyn Iterator<Item = &'a Key> + 'a> {
        let keys = self.store.range(prefix, after.map(Key::as_str)).map(|(key, ..)| key);
        Box::new(keys.skip_while(move |key| Some(*key) == after))
    }
}

fn row<'a>(key: &'a Key, entry: &Entry, value: &'a Value) -> Row<'a> {
    Row {
        key,
        value: value.clone(),
        create_revision: entry.created,
        mod_revision: entry.version.clock,
        version: entry.writes,
        lease: None,
    }
}
