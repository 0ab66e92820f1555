//! Checks that a prefix or range selects neither more keys nor fewer than its user expects.
//!
//! The lists that these checks read stay out of the user's `--session`. Otherwise the session would
//! count their causal values as seen, and a deletion would remove them.

use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, end_of};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{Range, Read, Selection};
use distdb_protocol::ops::reply::List;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Page, Scan};
use distdb_protocol::ops::span::Span;

use crate::cmd::prefix_update;
use crate::connect::binary_keys;
use crate::connect::client::CliNodeClient;
use crate::connect::readable::is_denial;
use crate::error::CliError;
use crate::formats::excerpt;
use crate::output::quoting::quoted;

/// Whether `prefix` ends in a letter or digit, and so may end in the middle of a name.
pub(crate) fn lacks_separator(prefix: impl AsRef<[u8]>) -> bool {
    String::from_utf8_lossy(prefix.as_ref()).ends_with(char::is_alphanumeric)
}

/// Returns the prefix by which settings are selected: `app` stands for its folder, `app/`.
pub(crate) fn folder_of(prefix: &str) -> String {
    if lacks_separator(prefix) { format!("{prefix}/") } else { prefix.to_owned() }
}

/// Refuses the prefix `/` for a deletion, because `"$UNSET/"` expands to it.
pub(crate) fn refuse_slash(prefix: &[u8]) -> Result<(), CliError> {
    if prefix != b"/" {
        return Ok(());
    }
    Err(CliError::usage("the prefix is only a slash, as if a variable before it were empty")
        .with_hint("to delete all keys that begin with /, use delete --start / --end 0"))
}

/// Sorts the keys that a prefix such as `users/1` matches into its own folder, `users/1/`, and the
/// neighbours of that folder, such as `users/10/name`.
#[derive(Debug)]
pub(crate) struct NeighbourSearch<'a> {
    prefix: &'a [u8],
    has_own_folder: bool,
    /// A key in a neighbouring folder, such as `users/10/name`.
    in_other_folder: Option<Key>,
    /// A key that lies in no folder below the prefix, such as `users/10`.
    beside: Option<Key>,
}

impl<'a> NeighbourSearch<'a> {
    /// Searches `keys`, which the caller has already read.
    pub(crate) fn among<'k>(prefix: &'a [u8], keys: impl IntoIterator<Item = &'k Key>) -> Self {
        Self { prefix, has_own_folder: false, in_other_folder: None, beside: None }.and(keys)
    }

    /// Searches `keys` too.
    pub(crate) fn and<'k>(mut self, keys: impl IntoIterator<Item = &'k Key>) -> Self {
        if lacks_separator(self.prefix) {
            for key in keys {
                self.add(key);
            }
        }
        self
    }

    /// Searches the current keys, as far as this user may read them.
    pub(crate) fn at_node(
        client: &mut CliNodeClient,
        prefix: &'a [u8],
        read: Option<Read>,
    ) -> Result<Self, CliError> {
        let mut search = Self::among(prefix, []);
        if lacks_separator(prefix) {
            unless_denied(search.add_from_node(client, read))?;
        }
        Ok(search)
    }

    pub(crate) fn has_own_folder(&self) -> bool {
        self.has_own_folder
    }

    /// Returns a key that the prefix probably matches by accident. Without any folder, as with the
    /// keys `job1` and `job2`, the prefix `job` can only mean all of them.
    pub(crate) fn neighbour(&self) -> Option<&Key> {
        self.in_other_folder.as_ref().or(self.beside.as_ref().filter(|_| self.has_own_folder))
    }

    /// Fails if there is a [neighbour](Self::neighbour), and names the spelling of both readings.
    pub(crate) fn refuse_neighbour(&self) -> Result<(), CliError> {
        let Some(key) = self.neighbour() else { return Ok(()) };
        let prefix = String::from_utf8_lossy(self.prefix);
        let key = excerpt::key(&key.to_string());
        let message = format!("the prefix {prefix:?} also matches {key}, outside its folder");
        let [folder, start, end] =
            [folder_of(&prefix), prefix.to_string(), end_of(&prefix).unwrap_or_default()]
                .map(|word| quoted(word.as_ref()));
        let hint = format!(
            "write {folder} for the folder alone; for all these keys, give delete or list \
             --start {start} --end {end}"
        );
        Err(Failure::bad_request(message).with_hint(hint).into())
    }

    fn add(&mut self, key: &Key) {
        match key.as_bytes().strip_prefix(self.prefix) {
            None | Some([]) => {}
            Some([b'/', ..]) => self.has_own_folder = true,
            Some(rest) if rest.contains(&b'/') => self.in_other_folder = Some(key.clone()),
            Some(_) => self.beside = Some(key.clone()),
        }
    }

    fn add_from_node(
        &mut self,
        client: &mut CliNodeClient,
        read: Option<Read>,
    ) -> Result<(), CliError> {
        let text = str::from_utf8(self.prefix).ok().filter(|text| Key::try_from(*text).is_ok());
        if let Some(prefix) = text {
            let all = Range { prefix: prefix.to_owned(), read, ..Range::new() };
            // `0` follows `/` in ASCII, so the folder ends at `PREFIX0`.
            let [folder, after] = ["/", "0"].map(|suffix| format!("{prefix}{suffix}"));
            for range in [
                Range {
                    start: Some(folder.clone()),
                    end: Some(after.clone()),
                    limit: Some(1),
                    ..all.clone()
                },
                Range { end: Some(folder.clone()), ..all.clone() },
                Range { start: Some(after), ..all },
            ] {
                find_key(client, range, |key| {
                    self.add(key);
                    self.neighbour().is_some() || key.as_str().starts_with(&folder)
                })?;
            }
            if self.neighbour().is_some() || !binary_keys::has_any(client, prefix, None)? {
                return Ok(());
            }
        }
        let mut scan = Scan::new(Span::bytes(self.prefix, None, None));
        scan.keys_only = true;
        scan.read = read;
        client.pages(Request::Scan(scan), |_, page: Page| {
            for item in &page.items {
                self.add(&item.key);
            }
            Ok(())
        })
    }
}

/// Fails if `span` has a key in causal or broadcast mode, which a request for a range would skip.
pub(crate) fn refuse_other_modes(client: &mut CliNodeClient, span: &Span) -> Result<(), CliError> {
    let (Ok((start, end)), Selection::Prefix(cover)) = (span.bounds(), span.cover()) else {
        return Ok(());
    };
    let modes = prefix_update::modes(client)?;
    let text = |bound: &[u8]| String::from_utf8(bound.to_vec()).ok();
    for (prefix, rule) in modes.rows() {
        let mode = rule.mode();
        if mode == Mode::Raft || !modes.may_have(&cover, mode) {
            continue;
        }
        let prefix = prefix.clone();
        let range = Range { prefix, start: text(start), end: end.and_then(text), ..Range::new() };
        let range = Range { read: Some(Read::Stale), ..range };
        let is_skipped = |key: &Key| span.has(key) && modes.mode_of(key.as_str()) == mode;
        if let Some(key) = unless_denied(find_key(client, range, is_skipped))? {
            let key = excerpt::key(key.as_str());
            let mode = mode.as_str();
            let message = format!("{key} is in {mode} mode, but these flags need raft mode");
            let hint = "select only keys in raft mode, or use a plain list or delete --prefix";
            return Err(Failure::new(ErrorCode::ModeMismatch, message).with_hint(hint).into());
        }
    }
    Ok(())
}

/// Lists the keys of `range` until one `is_wanted`, and returns that key.
fn find_key(
    client: &mut CliNodeClient,
    range: Range,
    mut is_wanted: impl FnMut(&Key) -> bool,
) -> Result<Option<Key>, CliError> {
    let mut range = Range { keys_only: true, ..range };
    loop {
        let reply = client.call_until(&Request::List(range.clone()), client.deadline())?;
        let List { items, next, .. } = reply.result.expect("a success has a result");
        let found = items.into_iter().map(|item| item.key).find(&mut is_wanted);
        match (found, next) {
            (None, Some(next)) => range.start = Some(next.to_string()),
            (found, _) => return Ok(found),
        }
    }
}

/// Treats a denied read as one that has found nothing: a user may delete keys without seeing them.
fn unless_denied<T: Default>(outcome: Result<T, CliError>) -> Result<T, CliError> {
    outcome.or_else(|error| if is_denial(&error) { Ok(T::default()) } else { Err(error) })
}
