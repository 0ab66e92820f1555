//! Counts what an import drops or may have misread, and warns once for each kind.

use std::collections::BTreeMap;

use common::modes::Mode;

/// More unknown fields than this are not named.
const FIELDS_MAX: usize = 8;

/// Of a key or field in a message.
const NAME_CHARACTERS_MAX: usize = 80;

/// Each kind that has occurred, with its count and its first key.
#[derive(Debug, Default)]
pub(super) struct Remarks(BTreeMap<Remark, (u64, String)>);

/// Something about a key that the user should know.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remark {
    /// Lines were taken for those of the store that this `--from` names.
    Decoded(&'static str),
    Moved {
        from: Mode,
        to: Mode,
    },
    Unfit,
    Lease,
    NoValue,
    Folder,
    Flags,
    Namespace,
    Repeated,
    Variable,
    Backslash,
    Encoded,
    Glued,
    Unknown(String),
    OtherUnknown,
}

impl Remarks {
    pub(super) fn add(&mut self, remark: Remark, key: &str) {
        self.0.entry(remark).or_insert_with(|| (0, shown(key))).0 += 1;
    }

    pub(super) fn add_unknown(&mut self, field: &str, key: &str) {
        let remark = Remark::Unknown(shown(field));
        let named = self.0.keys().filter(|it| matches!(it, Remark::Unknown(_))).count();
        let is_named = named < FIELDS_MAX || self.0.contains_key(&remark);
        self.add(if is_named { remark } else { Remark::OtherUnknown }, key);
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(remark, (count, first))| {
            remark.warning(&match count {
                1 => format!("1 key ({first})"),
                _ => format!("{count} keys (first: {first})"),
            })
        })
    }
}

impl Remark {
    fn warning(&self, keys: &str) -> String {
        match self {
            Self::Decoded(store) => format!(
                "decoded {keys} from base64, as with --from {store}; --from json decodes nothing"
            ),
            Self::Moved { from, to } => format!(
                "{keys} of {from} mode went into {to} mode; to keep the mode, delete them, run \
                 distdbctl mode set PREFIX {from}, and import again",
                from = from.as_str(),
                to = to.as_str()
            ),
            Self::Unfit => format!("left out {keys} that distdb can't store"),
            Self::Lease => format!("{keys} had leases, but no ttl_ms: they won't expire"),
            Self::NoValue => {
                format!("all values are empty, of {keys}; if you used --keys-only, omit it")
            }
            Self::Folder => format!("left out Consul's folders, which have no value: {keys}"),
            Self::Flags => format!("Consul's flags are lost, of {keys}"),
            Self::Namespace => format!(
                "Consul's namespace or partition is lost, of {keys}; --prefix keeps them apart"
            ),
            Self::Repeated => format!("the last of several values was taken, for {keys}"),
            Self::Variable => {
                format!("variables are not expanded: $NAME stays text, in the value of {keys}")
            }
            Self::Backslash => format!(
                "backslashes that a shell would remove were kept, in the value of {keys}; single \
                 quotes keep them without a warning"
            ),
            Self::Encoded => format!(
                "the values of {keys} look like base64, and were not decoded; to decode them, add \
                 --from consul, or with the keys, --from etcd"
            ),
            Self::Glued => format!(
                "--prefix and key are joined as they are, with no slash or with two, in {keys}"
            ),
            Self::Unknown(field) if is_about_expiry(field) => format!(
                "ignored the unknown field `{field}` of {keys}; a key expires only with `ttl_ms`, \
                 in milliseconds"
            ),
            Self::Unknown(field) => format!("ignored the unknown field `{field}` of {keys}"),
            Self::OtherUnknown => format!("ignored more unknown fields of {keys}"),
        }
    }
}

fn is_about_expiry(field: &str) -> bool {
    ["ttl", "expir", "lease"].iter().any(|part| field.to_lowercase().contains(part))
}

/// A name of the input, fit for one line on a terminal.
pub(super) fn shown(name: &str) -> String {
    let mut shown = String::new();
    for (count, character) in name.chars().enumerate() {
        match character {
            _ if count == NAME_CHARACTERS_MAX => return shown + "...",
            _ if character.is_control() => shown.extend(character.escape_default()),
            _ => shown.push(character),
        }
    }
    shown
}
