//! The keys and values that `import` has parsed from any format, validated and ready to be stored.

use std::collections::{BTreeSet, VecDeque};

use common::key::{Key, KeyError};
use common::modes::Mode;
use common::ops::failure::{ErrorCode, Failure};
use common::value::Value;

use crate::formats::import_warnings::{ImportWarning, ImportWarnings, shown};
use crate::term::error::CliError;

/// One key to import, with its value or with one element of its set.
#[derive(Debug)]
pub(crate) struct ImportEntry {
    pub(crate) line: u64,
    pub(crate) key: Key,
    pub(crate) value: Value,
    /// The key's replication mode (such as raft or causal) at the time of the export, if the input
    /// states it.
    pub(crate) mode: Option<Mode>,
    pub(crate) element: bool,
    pub(crate) ttl_ms: Option<u64>,
}

/// The queue of parsed entries that are not yet sent to the node, and the warnings about them.
#[derive(Debug)]
pub(crate) struct ImportEntries {
    prefix: String,
    /// Whether keys of etcd or Consul that distdb can't store are skipped (`--partial`) instead of
    /// failing the import.
    is_partial: bool,
    /// Whether the cluster can store binary keys.
    pub(crate) takes_binary: bool,
    waiting: VecDeque<ImportEntry>,
    has_had_any: bool,
    pub(crate) remarks: ImportWarnings,
}

impl ImportEntries {
    pub(crate) fn new(prefix: String, is_partial: bool) -> Self {
        Self {
            prefix,
            is_partial,
            takes_binary: false,
            waiting: VecDeque::new(),
            has_had_any: false,
            remarks: ImportWarnings::default(),
        }
    }

    pub(crate) fn add(
        &mut self,
        line: u64,
        key: &str,
        value: Vec<u8>,
    ) -> Result<&mut ImportEntry, CliError> {
        let whole = if self.prefix.is_empty() || key.is_empty() {
            Key::try_from(key)
        } else {
            Key::try_from(format!("{}{key}", self.prefix).as_str())
        };
        self.push(line, key, whole, value)
    }

    /// Queues a key and its value for the import. Unlike [`Self::add`], it takes the key as bytes,
    /// because a key that was decoded from base64 may be binary.
    pub(crate) fn add_bytes(
        &mut self,
        line: u64,
        key: &[u8],
        value: Vec<u8>,
    ) -> Result<&mut ImportEntry, CliError> {
        let prefix = if key.is_empty() { "" } else { &self.prefix };
        let whole = Key::from_bytes(&[prefix.as_bytes(), key].concat());
        self.push(line, &String::from_utf8_lossy(key), whole, value)
    }

    fn push(
        &mut self,
        line: u64,
        key: &str,
        whole: Result<Key, KeyError>,
        value: Vec<u8>,
    ) -> Result<&mut ImportEntry, CliError> {
        let wrong = |code, why: String| {
            CliError::from(Failure::new(code, format!("line {line}, key {}: {why}", shown(key))))
        };
        let value = Value::try_from(value)
            .map_err(|error| wrong(ErrorCode::TooLarge, error.to_string()))?;
        let whole = whole.map_err(|error| wrong(ErrorCode::BadRequest, error.to_string()))?;
        if whole.is_binary() && !self.takes_binary {
            let why = "a binary key needs raft mode and cluster version 3 (upgrade finalize)";
            return Err(wrong(ErrorCode::Version, why.to_owned()));
        }
        let is_glued =
            |class: fn(char) -> bool| self.prefix.ends_with(class) && key.starts_with(class);
        if is_glued(char::is_alphanumeric) || is_glued(|c| c == '/') {
            self.remarks.add(ImportWarning::Glued, whole.as_str());
        }
        self.has_had_any = true;
        let entry =
            ImportEntry { line, key: whole, value, mode: None, element: false, ttl_ms: None };
        self.waiting.push_back(entry);
        Ok(self.waiting.back_mut().expect("it was just added"))
    }

    /// Adds a key from etcd or Consul, which may exceed distdb's limits. With `--partial`, such a
    /// key is skipped with a warning.
    pub(crate) fn add_foreign(
        &mut self,
        line: u64,
        key: &[u8],
        value: Vec<u8>,
    ) -> Result<(), CliError> {
        let added = self.add_bytes(line, key, value).map(drop);
        if added.is_err() && self.is_partial {
            self.remarks.add(ImportWarning::Unfit, &String::from_utf8_lossy(key));
            return Ok(());
        }
        added.map_err(|error| error.with_hint("--partial leaves out such keys"))
    }

    /// Removes duplicate keys among the newest `count` entries. The last value of each key wins, as
    /// in shells and JSON parsers.
    pub(crate) fn keep_last(&mut self, count: usize) {
        let mut seen = BTreeSet::new();
        let newest = self.waiting.split_off(self.waiting.len() - count).into_iter().rev();
        let (kept, replaced): (Vec<_>, Vec<_>) =
            newest.partition(|entry| seen.insert(entry.key.clone()));
        self.waiting.extend(kept.into_iter().rev());
        for entry in replaced.iter().rev() {
            self.remarks.add(ImportWarning::Repeated, entry.key.as_str());
        }
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.remarks.warnings()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn has_had_any(&self) -> bool {
        self.has_had_any
    }

    pub(crate) fn pop(&mut self) -> Option<ImportEntry> {
        self.waiting.pop_front()
    }
}

/// Builds the error for invalid input at line number `line`.
pub(crate) fn wrong(line: u64, why: &str) -> CliError {
    Failure::bad_request(format!("line {line}: {why}")).into()
}

/// A part of the input that is parsed as a whole: a JSON value, or a .env file.
#[derive(Debug)]
pub(crate) struct ImportDocument {
    /// The number of the input line on which the document begins.
    pub(crate) line: u64,
    pub(crate) text: Vec<u8>,
    pub(crate) is_json: bool,
}
