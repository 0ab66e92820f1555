//! One object with a key and a value: a line of `export` or `list`, or an entry of etcd or Consul.
//!
//! etcd and Consul write base64, but no field of an entry says so. The set and order of the fields
//! identify the format:
//!
//! ```text
//! Consul   {"key":"a","flags":0,"value":BASE64}
//! etcd     {"key":BASE64,"create_revision":2,"mod_revision":2,"version":1,"value":BASE64}
//! list     {"key":"a","value":"1","create_revision":2,"mod_revision":2,"version":1}
//! ```

use distdb_protocol::key::Key;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::error::CliError;
use crate::formats::entries::{ImportEntries, wrong};
use crate::formats::import_warnings::{ImportWarning, shown};
use crate::formats::json_object::{self, OrderedJsonObject, decoded};

/// The JSON fields that `import` reads from an input entry in distdb's own format.
const OWN_FIELDS: [&str; 9] =
    ["key", "key_b64", "value", "value_b64", "mode", "element", "sibling", "ttl_ms", "lease"];

/// Metadata fields that `distdbctl list`, `distdbctl get` and etcd print with a key. `import`
/// ignores them in its input, without the usual warning about unknown fields.
const HISTORY_FIELDS: [&str; 4] = ["create_revision", "mod_revision", "version", "found"];

const ETCD_FIELDS: [&str; 6] =
    ["key", "value", "lease", "create_revision", "mod_revision", "version"];

/// The fields that `consul kv export` and Consul's HTTP API write.
const CONSUL_FIELDS: [&str; 9] = [
    "key",
    "value",
    "flags",
    "namespace",
    "partition",
    "createindex",
    "modifyindex",
    "lockindex",
    "session",
];

/// Which program's format a record has. `Plain` is distdb's own, whose `key` and `value` are text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ImportRecordDialect {
    Plain,
    Etcd,
    Consul,
}

/// A JSON object that describes one key, and the input line on which it begins.
pub(super) struct ImportRecord<'a> {
    object: OrderedJsonObject<'a>,
    line: u64,
}

impl<'a> ImportRecord<'a> {
    pub(super) fn new(mut object: OrderedJsonObject<'a>, line: u64) -> Self {
        object.lower_names();
        Self { object, line }
    }

    /// Guesses from the field names whether etcd, Consul or distdb wrote this JSON object. The
    /// caller must still check that the values fit the guess.
    pub(super) fn shape(&self) -> ImportRecordDialect {
        let has_only = |known: &[&str]| self.object.names().all(|name| known.contains(&name));
        if self.count("flags") > 0 && has_only(&CONSUL_FIELDS) {
            ImportRecordDialect::Consul
        } else if self.object.get("mod_revision").is_some()
            && has_only(&ETCD_FIELDS)
            && !self.begins_with(["key", "value"])
        {
            ImportRecordDialect::Etcd
        } else {
            ImportRecordDialect::Plain
        }
    }

    /// Returns whether this JSON object's data is base64-encoded, given that its field names
    /// suggest the format `shape`. Returns `None` if decoding makes no difference, as for an empty
    /// value. Fails if the data could be either base64 or plain text.
    pub(super) fn is_encoded(&self, shape: ImportRecordDialect) -> Result<Option<bool>, CliError> {
        let key = self.object.get("key").and_then(decoded);
        let value = self.object.get("value");
        let Some(bytes) = value.map_or(Some(Vec::new()), decoded) else { return Ok(Some(false)) };
        let is_in_order = self.begins_with(["key", "create_revision"]);
        let (store, flag) = match (shape, key) {
            (ImportRecordDialect::Plain, _) | (ImportRecordDialect::Etcd, None) => {
                return Ok(Some(false));
            }
            (ImportRecordDialect::Consul, _) if bytes.is_empty() => return Ok(None),
            (ImportRecordDialect::Consul, _) if is_text(&bytes) => return Ok(Some(true)),
            (ImportRecordDialect::Consul, _) => ("Consul", "consul"),
            (ImportRecordDialect::Etcd, Some(key)) if !is_text(&key) => {
                return Ok(Some(is_in_order && value.is_some()));
            }
            (ImportRecordDialect::Etcd, Some(_)) if is_in_order => return Ok(Some(true)),
            (ImportRecordDialect::Etcd, Some(_)) => ("etcd", "etcd"),
        };
        let why = format!("this may be an entry of {store} in base64, or plain text");
        let hint = format!("add --from {flag} to decode it, or --from json to store it as it is");
        Err(wrong(self.line, &why).with_hint(hint))
    }

    /// Whether this JSON object comes from `distdbctl export`, the only source that writes `mode`.
    pub(super) fn is_exported(&self) -> bool {
        self.object.get("mode").is_some()
    }

    /// Adds the record to `entries`, reading it as `dialect`, and returns its key.
    pub(super) fn read(
        &self,
        dialect: ImportRecordDialect,
        entries: &mut ImportEntries,
    ) -> Result<String, CliError> {
        let encoded = self.object.get("key_b64").filter(|_| dialect == ImportRecordDialect::Plain);
        let Some(key) = self.object.get("key").or(encoded) else {
            return Err(wrong(self.line, "expected an object with `key` and `value`"));
        };
        if let Some(name) = OWN_FIELDS.iter().find(|name| self.count(name) > 1) {
            return Err(wrong(self.line, &format!("the field `{name}` occurs twice")));
        }
        if self.is_set("lease") && self.object.get("ttl_ms").is_none() {
            let name = match dialect {
                ImportRecordDialect::Etcd => String::from_utf8_lossy(&self.base64("key")?).into(),
                ImportRecordDialect::Plain | ImportRecordDialect::Consul => {
                    self.key(key).unwrap_or_else(|_| key.get().to_owned())
                }
            };
            return entries.leave_out_leased(self.line, &name).map(|()| name);
        }
        // An export must be copied exactly, even if only some of its keys begin with a slash.
        entries.takes_double_slash = self.is_exported();
        let key = match dialect {
            ImportRecordDialect::Plain => self.plain(key, entries)?,
            ImportRecordDialect::Consul => self.consul(self.key(key)?, entries)?,
            ImportRecordDialect::Etcd => self.etcd(entries)?,
        };
        let is_known = |name: &&str| match dialect {
            ImportRecordDialect::Plain => {
                OWN_FIELDS.contains(name) || HISTORY_FIELDS.contains(name)
            }
            ImportRecordDialect::Etcd => ETCD_FIELDS.contains(name),
            ImportRecordDialect::Consul => CONSUL_FIELDS.contains(name),
        };
        for name in self.object.names().filter(|name| !is_known(name)) {
            if is_about_expiry(name) && self.is_set(name) && self.object.get("ttl_ms").is_none() {
                let why = format!("key {} has the unknown field `{}`", shown(&key), shown(name));
                let hint =
                    "write `ttl_ms`, in milliseconds, or remove the field for a permanent key";
                entries.has_refused_expiry = true;
                return Err(wrong(self.line, &why).with_hint(hint));
            }
            entries.remarks.add_unknown(name, &key);
        }
        Ok(key)
    }

    /// Whether the field `value` looks like base64-encoded text, so that `import` should warn
    /// before storing it undecoded. Such input arises when a user filters an etcd or Consul export
    /// with jq, and drops the fields by which `import` recognizes the format.
    pub(super) fn looks_encoded(&self) -> bool {
        let is_listed = self.is_set("version") && !self.is_base64("key");
        !self.is_exported() && !is_listed && self.is_base64("value")
    }

    fn is_base64(&self, name: &str) -> bool {
        self.object.get(name).and_then(decoded).as_deref().is_some_and(is_text)
    }

    /// Returns the partition and the namespace of an entry of Consul. The default ones are `None`.
    pub(super) fn namespace(&self) -> [Option<String>; 2] {
        let given = |name| self.object.get(name).filter(|_| self.is_set(name));
        ["partition", "namespace"].map(|name| given(name).map(RawValue::to_string))
    }

    pub(super) fn line(&self) -> u64 {
        self.line
    }

    pub(super) fn has_value(&self) -> bool {
        self.object.get("value").is_some()
    }

    fn plain(&self, key: &RawValue, entries: &mut ImportEntries) -> Result<String, CliError> {
        let binary = self.binary_key()?;
        let key = match &binary {
            Some(bytes) => bytes.escape_ascii().to_string(),
            None => self.key(key)?,
        };
        let wrong = |why: &str| wrong(self.line, &format!("key {} {why}", shown(&key)));
        let value = match (self.object.get("value"), self.object.get("value_b64")) {
            (Some(_), Some(_)) => return Err(wrong("has both `value` and `value_b64`")),
            (Some(value), None) => {
                json_object::text(value).map(String::into_bytes).map_err(|why| {
                    wrong(&format!("has a value that {why}"))
                        .with_hint("write it as a string: jq '.value |= tostring'")
                })?
            }
            (None, Some(value)) => decoded(value).ok_or_else(|| wrong("has invalid base64"))?,
            (None, None) => {
                return Err(wrong("has no value").with_hint(
                    "write \"value\":\"\" for an empty one; if each field is a key, add --from flat",
                ));
            }
        };
        let mode = self.field("mode")?;
        let ttl_ms = self.ttl_ms()?;
        let element = self.field("element")?.unwrap_or(false);
        let sibling = self.field("sibling")?.unwrap_or(false);
        let entry = match binary {
            Some(bytes) => entries.add_bytes(self.line, &bytes, value)?,
            None => entries.add(self.line, &key, value)?,
        };
        entry.mode = mode;
        entry.element = element;
        entry.sibling = sibling;
        entry.ttl_ms = ttl_ms;
        Ok(key)
    }

    fn consul(&self, key: String, entries: &mut ImportEntries) -> Result<String, CliError> {
        let value = self.base64("value")?;
        if key.ends_with('/') && value.is_empty() {
            return Ok(key);
        }
        if self.is_set("flags") {
            entries.remarks.add(ImportWarning::Flags, &key);
        }
        entries.add_foreign(self.line, key.as_bytes(), value)?;
        Ok(key)
    }

    fn etcd(&self, entries: &mut ImportEntries) -> Result<String, CliError> {
        let key = self.base64("key")?;
        entries.add_foreign(self.line, &key, self.base64("value")?)?;
        Ok(String::from_utf8_lossy(&key).into_owned())
    }

    fn key(&self, key: &RawValue) -> Result<String, CliError> {
        json_object::text(key).map_err(|why| wrong(self.line, &format!("the key {why}")))
    }

    /// Returns the record's key if it is binary. `export` writes such a key as `key_b64`, and
    /// `list --binary` as an object.
    fn binary_key(&self) -> Result<Option<Vec<u8>>, CliError> {
        let wrong = |why| wrong(self.line, why);
        match (self.object.get("key"), self.object.get("key_b64")) {
            (Some(_), Some(_)) => Err(wrong("the entry has both `key` and `key_b64`")),
            (None, Some(key)) => {
                decoded(key).map(Some).ok_or_else(|| wrong("`key_b64` is not base64"))
            }
            (key, None) => {
                let key = key.filter(|key| json_object::is_nested(key));
                let key = key.and_then(|key| serde_json::from_str::<Key>(key.get()).ok());
                Ok(key.map(|key| key.as_bytes().to_vec()))
            }
        }
    }

    /// Decodes the base64 field `name`. A missing or null field is empty: etcd omits an empty
    /// value, and Consul's HTTP API writes null.
    fn base64(&self, name: &str) -> Result<Vec<u8>, CliError> {
        self.object.get(name).map_or(Some(Vec::new()), decoded).ok_or_else(|| {
            let key = shown(self.object.get("key").map_or("", RawValue::get));
            wrong(self.line, &format!("the {name} of the entry {key} is not base64"))
                .with_hint("if nothing is encoded, add --from json")
        })
    }

    /// Reads `ttl_ms`, also accepting "5000" and 5000.0, which spreadsheets and other programs
    /// write.
    fn ttl_ms(&self) -> Result<Option<u64>, CliError> {
        let text = self.object.get("ttl_ms").and_then(|value| json_object::text(value).ok());
        let whole = text.and_then(|text| text.strip_suffix(".0").unwrap_or(&text).parse().ok());
        if whole.is_some() { Ok(whole) } else { self.field("ttl_ms") }
    }

    fn field<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, CliError> {
        let Some(value) = self.object.get(name) else { return Ok(None) };
        serde_json::from_str(value.get()).map_err(|error| {
            let why = error.to_string();
            let why = why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why);
            wrong(self.line, &format!("field `{name}`: {}", shown(why)))
        })
    }

    /// Whether the field `name` is present, with a value other than empty, zero or "default".
    fn is_set(&self, name: &str) -> bool {
        let is_default = |value: &RawValue| {
            matches!(value.get().trim_matches('"'), "" | "0" | "0.0" | "default")
        };
        self.object.get(name).is_some_and(|value| !is_default(value))
    }

    fn count(&self, name: &str) -> usize {
        self.object.names().filter(|field| *field == name).count()
    }

    fn begins_with(&self, names: [&str; 2]) -> bool {
        self.object.names().take(2).eq(names)
    }
}

/// Whether the name of a field suggests that it says when the key expires, as `ttl` and `expiresAt`
/// do, but not `release` or `throttle`.
fn is_about_expiry(field: &str) -> bool {
    let field = field.to_lowercase();
    let is_such =
        |word: &str| word.starts_with("ttl") || word.ends_with("ttl") || word.starts_with("lease");
    field.contains("expir") || field.split(|c: char| !c.is_alphabetic()).any(is_such)
}

/// Whether decoded bytes are printable text. That is good evidence of base64, because few ordinary
/// words decode to text by chance.
fn is_text(bytes: &[u8]) -> bool {
    let is_printable = |character: char| !character.is_control() || character.is_ascii_whitespace();
    !bytes.is_empty() && str::from_utf8(bytes).is_ok_and(|text| text.chars().all(is_printable))
}
