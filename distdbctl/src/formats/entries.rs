//! The keys and values that `import` has parsed from any format, validated and ready to be stored.

use std::collections::VecDeque;

use distdb_protocol::client::prefix::lacks_separator;
use distdb_protocol::key::{Key, KeyError};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::value::Value;

use crate::error::CliError;
use crate::formats::import_warnings::{ImportWarning, ImportWarnings, shown};

/// The most names in a .env file, a properties file or a JSON object. A name takes about 150 bytes
/// of memory, however short it is.
pub(crate) const NAMES_MAX: usize = 1_000_000;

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
    /// Whether the value is one of several concurrent values of the key.
    pub(crate) sibling: bool,
    pub(crate) ttl_ms: Option<u64>,
}

/// The queue of parsed entries that are not yet sent to the node, and the warnings about them.
#[derive(Debug)]
pub(crate) struct ImportEntries {
    prefix: String,
    /// Whether keys of etcd or Consul that distdb can't store are skipped (`--partial`) instead of
    /// failing the import.
    pub(crate) is_partial: bool,
    /// Whether the cluster can store binary keys.
    pub(crate) takes_binary: bool,
    /// Whether a key that begins with `/` may follow a prefix that ends with one.
    pub(crate) takes_double_slash: bool,
    /// Whether a key was refused because it should expire, but would become permanent.
    pub(crate) has_refused_expiry: bool,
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
            takes_double_slash: false,
            has_refused_expiry: false,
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
        self.check_joint(line, key)?;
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
        self.check_joint(line, &String::from_utf8_lossy(key))?;
        let prefix = if key.is_empty() { "" } else { &self.prefix };
        let whole = Key::from_bytes(&[prefix.as_bytes(), key].concat());
        self.push(line, &String::from_utf8_lossy(key), whole, value)
    }

    /// Refuses a key that would follow the prefix with no separator, or with two slashes.
    fn check_joint(&self, line: u64, key: &str) -> Result<(), CliError> {
        let prefix = &self.prefix;
        let (fault, better) = if lacks_separator(prefix) && key.starts_with(char::is_alphanumeric) {
            ("no separator", format!("{prefix}/"))
        } else if prefix.ends_with('/') && key.starts_with('/') && !self.takes_double_slash {
            ("a double slash", prefix.trim_end_matches('/').to_owned())
        } else {
            return Ok(());
        };
        let why = format!("the key {} would have {fault}", shown(&format!("{prefix}{key}")));
        let hint = format!("write --prefix '{better}', or put that whole key into the input");
        Err(wrong(line, &why).with_hint(hint))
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
            let why = "a binary key needs raft mode";
            return Err(wrong(ErrorCode::ModeMismatch, why.to_owned()));
        }
        self.has_had_any = true;
        let entry = ImportEntry {
            line,
            key: whole,
            value,
            mode: None,
            element: false,
            sibling: false,
            ttl_ms: None,
        };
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
        // A wrong prefix is no fault of the key, so `--partial` must not skip the key for it.
        self.check_joint(line, &String::from_utf8_lossy(key))?;
        let added = self.add_bytes(line, key, value).map(drop);
        if added.is_err() && self.is_partial {
            self.remarks.add(ImportWarning::Unfit, &String::from_utf8_lossy(key));
            return Ok(());
        }
        added.map_err(|error| error.with_hint("--partial leaves out such keys"))
    }

    /// Handles a key that had a lease, but whose TTL the input does not give. Stored, it would
    /// never expire, so it fails the import, or is skipped with `--partial`.
    pub(crate) fn leave_out_leased(&mut self, line: u64, key: &str) -> Result<(), CliError> {
        if self.is_partial {
            self.remarks.add(ImportWarning::Lease, key);
            return Ok(());
        }
        let why =
            format!("key {} has a lease but no `ttl_ms`, so it would never expire", shown(key));
        let hint = "--partial leaves out such keys; to store them, add `ttl_ms` or remove `lease`";
        self.has_refused_expiry = true;
        Err(wrong(line, &why).with_hint(hint))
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

/// Builds the error for a file that sops has encrypted, whose values are not the real ones.
pub(crate) fn encrypted() -> CliError {
    let failure = Failure::bad_request("the input is encrypted with sops");
    failure.with_hint("pass the output of sops decrypt instead").into()
}

/// A part of the input that is parsed as a whole: a JSON value, or a .env or properties file.
#[derive(Debug)]
pub(crate) struct ImportDocument {
    /// The number of the input line on which the document begins.
    pub(crate) line: u64,
    pub(crate) text: Vec<u8>,
    pub(crate) is_json: bool,
}
