//! The keys and values of a document, whatever its format, checked and ready to be stored.

use std::collections::{BTreeSet, VecDeque};

use common::key::{Key, KeyError};
use common::modes::Mode;
use common::ops::failure::{ErrorCode, Failure};
use common::value::Value;

use crate::formats::import_warnings::{ImportWarning, ImportWarnings, shown};
use crate::term::error::CliError;

/// A key with its value, or with one element of its set.
#[derive(Debug)]
pub(crate) struct ImportEntry {
    pub(crate) line: u64,
    pub(crate) key: Key,
    pub(crate) value: Value,
    /// In which it was exported.
    pub(crate) mode: Option<Mode>,
    pub(crate) element: bool,
    pub(crate) ttl_ms: Option<u64>,
}

/// The entries that wait for their requests.
#[derive(Debug)]
pub(crate) struct ImportEntries {
    prefix: String,
    /// Whether what another store holds, and distdb can't, is left out.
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

    /// Like [`Self::add`], for a key that was encoded, and so may be binary.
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
        let value =
            Value::try_from(value).map_err(|it| wrong(ErrorCode::TooLarge, it.to_string()))?;
        let whole = whole.map_err(|it| wrong(ErrorCode::BadRequest, it.to_string()))?;
        if whole.is_binary() && !self.takes_binary {
            let why = "a binary key needs raft mode and cluster version 3 (upgrade finalize)";
            return Err(wrong(ErrorCode::Version, why.to_owned()));
        }
        let is_glued = |it: fn(char) -> bool| self.prefix.ends_with(it) && key.starts_with(it);
        if is_glued(char::is_alphanumeric) || is_glued(|it| it == '/') {
            self.remarks.add(ImportWarning::Glued, whole.as_str());
        }
        self.has_had_any = true;
        let entry =
            ImportEntry { line, key: whole, value, mode: None, element: false, ttl_ms: None };
        self.waiting.push_back(entry);
        Ok(self.waiting.back_mut().expect("it was just added"))
    }

    /// Adds a key of etcd or Consul, whose limits are not ours.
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

    /// Of several values for a key among the last `count` entries, keeps the last, as shells and
    /// JSON parsers do.
    pub(crate) fn keep_last(&mut self, count: usize) {
        let mut seen = BTreeSet::new();
        let newest = self.waiting.split_off(self.waiting.len() - count).into_iter().rev();
        let (kept, replaced): (Vec<_>, Vec<_>) = newest.partition(|it| seen.insert(it.key.clone()));
        self.waiting.extend(kept.into_iter().rev());
        for it in replaced.iter().rev() {
            self.remarks.add(ImportWarning::Repeated, it.key.as_str());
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

/// A fault of the input.
pub(crate) fn wrong(line: u64, why: &str) -> CliError {
    Failure::bad_request(format!("line {line}: {why}")).into()
}

/// What is read as a whole.
#[derive(Debug)]
pub(crate) struct ImportDocument {
    /// Where it begins.
    pub(crate) line: u64,
    pub(crate) text: Vec<u8>,
    pub(crate) is_json: bool,
}
