//! The rules for a prefix that a user has typed, which all clients share.
//!
//! A prefix such as `users/1` has two readings: the folder `users/1/`, or all keys that begin with
//! it, including `users/10/name`. A command that takes a folder adds the slash. A command that
//! deletes, reverts or exports fails if the stored keys make the two readings differ.

use crate::access::ends_in_name;
use crate::client::driver::{Driver, call};
use crate::client::retry::modes_of;
use crate::client::{Error, decode, pages};
use crate::key::Key;
use crate::modes::Mode;
use crate::ops::failure::ErrorCode;
use crate::ops::keys::{Range, Read, Selection};
use crate::ops::omitted::Omitted;
use crate::ops::reply::List;
use crate::ops::request::{Call, Request};
use crate::ops::scan::{Page, Scan};
use crate::ops::span::Span;

/// Whether `prefix` may end in the middle of a name: in a letter, a digit, or a character beyond
/// ASCII.
pub fn lacks_separator(prefix: impl AsRef<[u8]>) -> bool {
    // Of a binary prefix, only the text at its end counts.
    let last = prefix.as_ref().utf8_chunks().last();
    last.is_some_and(|chunk| chunk.invalid().is_empty() && ends_in_name(chunk.valid()))
}

/// Whether `prefix` is what an empty variable leaves of `"$DIR"` or `"$DIR/"`. Such a prefix is not
/// deleted, reverted or exported.
pub fn is_accidental(prefix: impl AsRef<[u8]>) -> bool {
    matches!(prefix.as_ref(), b"" | b"/")
}

/// Returns the folder that `prefix` stands for: `app` means `app/`.
pub fn folder_of(prefix: &str) -> String {
    if lacks_separator(prefix) { format!("{prefix}/") } else { prefix.to_owned() }
}

/// Whether a watch of `key` is meant for all keys that begin with it.
pub fn is_folder(key: impl AsRef<[u8]>) -> bool {
    key.as_ref().ends_with(b"/")
}

/// Sorts the keys that a prefix such as `users/1` matches into its own folder, `users/1/`, and the
/// neighbours of that folder, such as `users/10/name`.
#[derive(Debug)]
pub struct NeighbourSearch<'a> {
    prefix: &'a [u8],
    has_own_folder: bool,
    /// A key in a neighbouring folder, such as `users/10/name`.
    in_other_folder: Option<Key>,
    /// A key that lies in no folder below the prefix, such as `users/10`.
    beside: Option<Key>,
}

impl<'a> NeighbourSearch<'a> {
    /// Searches `keys`, which the caller has already read.
    pub fn among<'k>(prefix: &'a [u8], keys: impl IntoIterator<Item = &'k Key>) -> Self {
        Self { prefix, has_own_folder: false, in_other_folder: None, beside: None }.and(keys)
    }

    /// Searches `keys` too.
    #[must_use]
    pub fn and<'k>(mut self, keys: impl IntoIterator<Item = &'k Key>) -> Self {
        if lacks_separator(self.prefix) {
            for key in keys {
                self.add(key);
            }
        }
        self
    }

    /// Searches the current keys, as far as this user may read them: a user may delete keys without
    /// seeing them.
    pub async fn at_node(
        driver: &mut impl Driver,
        prefix: &'a [u8],
        read: Option<Read>,
    ) -> Result<Self, Error> {
        let mut search = Self::among(prefix, []);
        if lacks_separator(prefix)
            && let Err(error) = search.add_from_node(driver, read).await
            && error.code() != Some(ErrorCode::Denied)
        {
            return Err(error);
        }
        Ok(search)
    }

    /// The prefix whose neighbours are searched.
    pub fn prefix(&self) -> &'a [u8] {
        self.prefix
    }

    /// Returns a key that the prefix probably matches by accident. Without any folder, as with the
    /// keys `job1` and `job2`, the prefix `job` can only mean all of them.
    pub fn neighbour(&self) -> Option<&Key> {
        self.in_other_folder.as_ref().or(self.beside.as_ref().filter(|_| self.has_own_folder))
    }

    fn add(&mut self, key: &Key) {
        match key.as_bytes().strip_prefix(self.prefix) {
            None | Some([]) => {}
            Some([b'/', ..]) => self.has_own_folder = true,
            Some(rest) if rest.contains(&b'/') => self.in_other_folder = Some(key.clone()),
            Some(_) => self.beside = Some(key.clone()),
        }
    }

    async fn add_from_node(
        &mut self,
        driver: &mut impl Driver,
        read: Option<Read>,
    ) -> Result<(), Error> {
        let text = str::from_utf8(self.prefix).ok().filter(|text| Key::try_from(*text).is_ok());
        if let Some(prefix) = text {
            let all = Range { prefix: prefix.to_owned(), read, ..Range::new() };
            // `0` follows `/` in ASCII, so the folder ends at `PREFIX0`.
            let [folder, after] = ["/", "0"].map(|suffix| format!("{prefix}{suffix}"));
            let own =
                Range { start: Some(folder.clone()), end: Some(after.clone()), ..all.clone() };
            // `None` if the daemon does not say what it leaves out.
            let mut binary_count = Some(0);
            for range in [
                Range { limit: Some(1), ..own },
                Range { end: Some(folder.clone()), ..all.clone() },
                Range { start: Some(after), ..all },
            ] {
                let is_enough = |key: &Key| {
                    self.add(key);
                    self.neighbour().is_some() || key.as_str().starts_with(&folder)
                };
                let (_, omitted) = find_key(driver, range, is_enough).await?;
                binary_count = binary_count.zip(omitted).map(|(sum, omitted)| sum + omitted.binary);
            }
            let must_scan = match binary_count {
                _ if self.neighbour().is_some() => false,
                Some(count) => count > 0,
                None => has_binary_key(driver, Scan::new(Span::prefix(prefix))).await?,
            };
            if !must_scan {
                return Ok(());
            }
        }
        let span = Span::bytes(self.prefix, None, None);
        let mut request = Request::Scan(Scan { keys_only: true, read, ..Scan::new(span) });
        loop {
            let line = driver.send(Call::new(request.clone())).await?;
            for item in decode::result::<Page>(&line)?.items {
                self.add(&item.key);
            }
            if !pages::go_on(&mut request, &line)? {
                return Ok(());
            }
        }
    }
}

/// Returns a key in one of the ranges `spans` that is in causal or broadcast mode, with that mode. A
/// request for a range would skip it. Keys that this user may not read are not found.
pub async fn key_of_other_mode(
    driver: &mut impl Driver,
    spans: &[Span],
) -> Result<Option<(Key, Mode)>, Error> {
    if spans.is_empty() {
        return Ok(None);
    }
    let modes = modes_of(&driver.status().await?).ok_or_else(decode::contradictory)?;
    let text = |bound: &[u8]| String::from_utf8(bound.to_vec()).ok();
    for span in spans {
        let (Ok((start, end)), Selection::Prefix(cover)) = (span.bounds(), span.cover()) else {
            continue;
        };
        let bounds = Range { start: text(start), end: end.and_then(text), ..Range::new() };
        for (prefix, rule) in modes.rows() {
            let mode = rule.mode();
            if mode == Mode::Raft || !modes.may_have(&cover, mode) {
                continue;
            }
            let range = Range { prefix: prefix.clone(), read: Some(Read::Stale), ..bounds.clone() };
            let is_skipped = |key: &Key| span.has(key) && modes.mode_of(key.as_str()) == mode;
            match find_key(driver, range, is_skipped).await {
                Ok((Some(key), _)) => return Ok(Some((key, mode))),
                Err(error) if error.code() != Some(ErrorCode::Denied) => return Err(error),
                Ok((None, _)) | Err(_) => {}
            }
        }
    }
    Ok(None)
}

/// Lists the keys of `range` until one `is_wanted`, and returns that key. Also returns what the
/// node has left out of the range.
async fn find_key(
    driver: &mut impl Driver,
    range: Range,
    mut is_wanted: impl FnMut(&Key) -> bool,
) -> Result<(Option<Key>, Option<Box<Omitted>>), Error> {
    let mut range = Range { keys_only: true, ..range };
    let mut omitted = None;
    loop {
        let reply = decode::reply(&driver.send(Call::new(Request::List(range.clone()))).await?)?;
        omitted = omitted.or(reply.header.omitted);
        let List { items, next, .. } = reply.result.expect("a success has a result");
        let found = items.into_iter().map(|item| item.key).find(&mut is_wanted);
        match (found, next) {
            (None, Some(next)) => range.start = Some(next.to_string()),
            (found, _) => return Ok((found, omitted)),
        }
    }
}

/// Finds out from a daemon of 0.8.0 whether the range of text keys that `scan` reads has a binary
/// key, too. Only raft mode has such keys, and the other modes refuse the request.
pub async fn has_binary_key(driver: &mut impl Driver, scan: Scan) -> Result<bool, Error> {
    // Callers have just read the text keys from the same node, so a stale read is recent enough.
    let count = Scan { count_only: true, read: Some(Read::Stale), ..scan };
    let is_other_mode = |error: &Error| {
        matches!(error.code(), Some(ErrorCode::BadRequest | ErrorCode::ModeMismatch))
    };
    match call::<Page>(driver, Request::Scan(count)).await {
        Err(error) if is_other_mode(&error) => Ok(false),
        page => Ok(page?.omitted.is_some()),
    }
}
