//! Counts the keys that an import skips or may have misread, and prints one warning for each kind
//! of problem.

use std::collections::BTreeMap;

use distdb_protocol::modes::Mode;

use crate::formats::excerpt;

/// The most unknown fields that get a warning by name. Further ones share one warning.
const FIELDS_MAX: usize = 8;

/// A key or field name is truncated to this many characters in a message.
const NAME_CHARACTERS_MAX: usize = 80;

/// The warnings that an import has raised. Maps each kind of warning to the number of affected
/// keys, and the first such key.
#[derive(Debug, Default)]
pub(crate) struct ImportWarnings(BTreeMap<ImportWarning, (u64, String)>);

/// A kind of problem with an imported key that deserves a warning, but does not stop the import.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ImportWarning {
    Moved { from: Mode, to: Mode },
    Unfit,
    Lease,
    Flags,
    Encoded,
    Unknown(String),
    OtherUnknown,
}

impl ImportWarnings {
    pub(crate) fn add(&mut self, remark: ImportWarning, key: &str) {
        self.0.entry(remark).or_insert_with(|| (0, shown(key))).0 += 1;
    }

    pub(crate) fn add_unknown(&mut self, field: &str, key: &str) {
        let remark = ImportWarning::Unknown(shown(field));
        let named = self.0.keys().filter(|kind| matches!(kind, ImportWarning::Unknown(_))).count();
        let is_named = named < FIELDS_MAX || self.0.contains_key(&remark);
        self.add(if is_named { remark } else { ImportWarning::OtherUnknown }, key);
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(remark, (count, first))| {
            remark.warning(&match count {
                1 => format!("1 key ({first})"),
                _ => format!("{count} keys (first: {first})"),
            })
        })
    }
}

impl ImportWarning {
    fn warning(&self, keys: &str) -> String {
        match self {
            Self::Moved { from, to } => format!(
                "{keys} from {from} mode were stored in {to} mode; to keep the mode, delete them, \
                 run distdbctl mode set PREFIX {from}, and import again",
                from = from.as_str(),
                to = to.as_str()
            ),
            Self::Unfit => format!("left out {keys} that distdb can't store"),
            Self::Lease => format!("left out {keys} that had leases, but no ttl_ms"),
            Self::Flags => format!("dropped Consul's flags of {keys}"),
            Self::Encoded => format!(
                "the values of {keys} look like base64, and were not decoded; to decode them, add \
                 --from consul, or --from etcd if the keys are encoded too"
            ),
            Self::Unknown(field) => format!("ignored the unknown field `{field}` of {keys}"),
            Self::OtherUnknown => format!("ignored more unknown fields of {keys}"),
        }
    }
}

/// Prepares a key or field name for a one-line message: truncates it, and escapes control
/// characters.
pub(crate) fn shown(name: &str) -> String {
    let mut shown = String::new();
    for (count, character) in excerpt::key(name).chars().enumerate() {
        match character {
            _ if count == NAME_CHARACTERS_MAX => return shown + "...",
            _ if character.is_control() => shown.extend(character.escape_default()),
            _ => shown.push(character),
        }
    }
    shown
}
