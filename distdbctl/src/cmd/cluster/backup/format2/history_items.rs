//! Converts a key's history, as a daemon of data format 2 reports it, into the items of a backup.

use distdb_protocol::access::Actor;
use distdb_protocol::key::Key;
use distdb_protocol::ops::watching::EventKind;
use distdb_protocol::ops::{bytes, reply};
use distdb_store::backup::builder::{Entry, Item};
use distdb_store::kv::history::Author;
use serde::Deserialize;

use crate::error::CliError;

/// One page of the answer to a `history` request.
#[derive(Deserialize)]
pub(super) struct HistoryPage {
    pub(super) versions: Vec<HistoryEntry>,
    pub(super) next: Option<u64>,
}

/// One change of a key, as a daemon of version 0.1 reports it in a `history` reply. The change's
/// author is given only as a numeric user id.
#[derive(Deserialize)]
pub(super) struct HistoryEntry {
    #[serde(flatten)]
    pub(super) change: reply::Version,
    uid: Option<u32>,
}

/// Converts a key's history into pairs (revision of the change, backup item).
///
/// - `first`: the key's entry as of the oldest revision that is not compacted; `None` if the key
///   didn't exist then.
/// - `versions`: the key's changes from that revision on.
pub(super) fn to_backup_items(
    key: &Key,
    first: Option<Entry>,
    versions: Vec<HistoryEntry>,
) -> Result<Vec<(u64, Item)>, CliError> {
    let node = "unknown".parse().expect("a valid name");
    let mut create_revision = first.as_ref().map(|entry| entry.create_revision);
    let mut items: Vec<_> =
        first.iter().map(|entry| (entry.mod_revision, Item::Value(entry.clone()))).collect();
    for HistoryEntry { change, uid } in versions {
        let reply::Version { kind, revision, value, value_b64, version, unix_ms, .. } = change;
        let actor = uid.map(|uid| Actor::new(uid, &uid.to_string(), &node));
        let author = Author { actor, unix_ms: unix_ms.unwrap_or(0) };
        // Don't add the same put twice. `first` is already in `items`, and the key's history may
        // begin with the put that wrote it. In that case, just copy the author, which `first`
        // lacks.
        if let Some((_, Item::Value(entry))) = items.last_mut().filter(|(at, _)| *at == revision) {
            entry.author = author;
            continue;
        }
        let item = match bytes::join(value, value_b64)? {
            Some(value) => {
                let mut entry = Entry::new(key.clone(), value, revision).by(author);
                entry.version = version.unwrap_or(1);
                create_revision.take_if(|_| entry.version == 1);
                entry.create_revision = *create_revision.get_or_insert(revision);
                Item::Value(entry)
            }
            None => Item::Removal {
                key: key.clone(),
                revision,
                is_expired: kind == EventKind::Expire,
                author,
            },
        };
        items.push((revision, item));
    }
    Ok(items)
}
