//! Counts the elements of the input that are not imported, because `--on-conflict skip` leaves an
//! existing set unchanged. Adding them could bring back elements that were removed on purpose.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::key::Key;
use distdb_protocol::ops::reply::Get;
use distdb_protocol::ops::request::Request;

use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::formats::import_warnings::shown;
use crate::output::answer;

/// Tracks the set-valued keys that `import --on-conflict skip` has skipped because they exist, in
/// order to warn if the stored set lacks elements that are in the input.
#[derive(Default)]
pub(super) struct SkippedSets {
    /// For each existing set that `import` left unchanged: how many elements the imported file has
    /// that the set lacks. Counts of zero are omitted.
    lacking: BTreeMap<Key, usize>,
    /// The set that was read last, with its elements. One set is enough as a cache, because an
    /// export lists a set's elements consecutively.
    current: Option<(Key, BTreeSet<Vec<u8>>)>,
}

impl SkippedSets {
    /// Counts the `elements` that the existing set `key` doesn't contain.
    pub(super) fn compare(
        &mut self,
        client: &mut CliNodeClient,
        key: Key,
        elements: &[&[u8]],
    ) -> Result<(), CliError> {
        let existing = match self.current.take() {
            Some((current_key, existing)) if current_key == key => existing,
            Some(_) | None => read_elements(client, &key)?,
        };
        let lacking = elements.iter().filter(|element| !existing.contains(**element)).count();
        if lacking > 0 {
            *self.lacking.entry(key.clone()).or_default() += lacking;
        }
        self.current = Some((key, existing));
        Ok(())
    }

    /// Returns a warning for each existing set that `import` skipped although the input has further
    /// elements for it.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.lacking.iter().map(|(key, count)| {
            let noun = if *count == 1 { "element" } else { "elements" };
            format!(
                "warning: skipped the existing set {}, which lacks {count} {noun} of the input; \
                 to add them, use distdbctl add, or import that set without --on-conflict skip",
                shown(key.as_str())
            )
        })
    }
}

fn read_elements(client: &mut CliNodeClient, key: &Key) -> Result<BTreeSet<Vec<u8>>, CliError> {
    let set: Get = client.call(&Request::get(key.clone(), None))?;
    let mut elements = BTreeSet::new();
    for sibling in &set.siblings {
        elements.extend(answer::value(&sibling.value, &sibling.value_b64)?);
    }
    Ok(elements)
}
