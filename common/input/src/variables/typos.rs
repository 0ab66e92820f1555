//! Suggests the correct name for a misspelled `DISTDB_*` variable.

const PREFIX: &str = "DISTDB_";

/// `DISTDB_*` environment variables (without that prefix) that must not be reported as typos.
///
/// A program warns about an unknown variable whose name resembles one that it reads. The names here
/// could trigger that warning, but are valid. They are for distdb's other programs, for commands
/// that `distdbctl` runs, or for the project's scripts.
const SHARED_VARIABLES: [&str; 20] = [
    "BIN",
    "COUNT",
    "EVENT",
    "HOST",
    "ITEM",
    "KEY",
    "LEASE",
    "LOG",
    "LOG_DIR",
    "LOG_FILE",
    "MODE",
    "MOVED",
    "REVISION",
    "RUN",
    "SOCKET",
    "SOCKET_GROUP",
    "SOCKET_MODE",
    "TOKEN",
    "TRY",
    "VERSION",
];

/// The names of etcd's settings, each with the name of distdb's equivalent.
const ETCD_NAMES: [(&str, &str); 5] = [
    ("NAME", "NODE"),
    ("ENDPOINTS", "SOCKET"),
    ("COMMAND_TIMEOUT", "TIMEOUT"),
    ("LISTEN_METRICS_URLS", "METRICS"),
    ("INITIAL_ADVERTISE_PEER_URLS", "ADVERTISE"),
];

/// Whether a variable's name begins with `DISTDB`, in any case. A leading byte order mark is
/// ignored.
pub(super) fn is_for_distdb(name: &str) -> bool {
    let begin = name.trim_start_matches('\u{feff}').get(..PREFIX.len() - 1);
    begin.is_some_and(|begin| begin.eq_ignore_ascii_case("DISTDB"))
}

/// An unknown variable that resembles a known one.
#[derive(Debug, Clone)]
pub(super) struct Typo {
    pub(super) message: String,
    /// Whether the whole name is close to the known one. Otherwise they only share the first word,
    /// as the variables that Kubernetes injects may.
    pub(super) is_close: bool,
}

/// Returns a "did you mean" warning if the environment variable `name` is unknown, but resembles a
/// known one. `own` lists the variables that this program reads, and `set` lists the distdb
/// variables in the environment.
pub(super) fn warning(name: &str, own: &[&str], set: &[&str]) -> Option<Typo> {
    let is_shared = name.strip_prefix(PREFIX).is_some_and(|rest| SHARED_VARIABLES.contains(&rest));
    if is_shared || own.contains(&name) {
        return None;
    }
    // Compare variable names without their prefix, because users may write `DISTDBD_` or
    // `DISTDBCTL_` instead of `DISTDB_`.
    let upper = name.to_ascii_uppercase().replace(['-', '.'], "_");
    let (_, typed) = upper.split_once('_')?;
    let known = own.iter().filter_map(|whole| Some((*whole, whole.strip_prefix(PREFIX)?)));
    let ranked = known
        .filter_map(|(whole, known)| Some((distance(typed, known, set.contains(&whole))?, whole)));
    let ((is_far, _), meant) = ranked.min()?;
    let message =
        format!("unknown variable {} is ignored; did you mean {meant}?", name.escape_debug());
    Some(Typo { message, is_close: !is_far })
}

/// If the unknown variable name `typed` is probably a mistake for the name `known`, returns whether
/// they share only their first word, and their edit distance. `is_known_set` says whether the
/// variable `known` is also in the environment.
fn distance(typed: &str, known: &str, is_known_set: bool) -> Option<(bool, usize)> {
    if ETCD_NAMES.contains(&(typed, known)) {
        return Some((false, 0));
    }
    let edits = strsim::osa_distance(&typed.replace('_', ""), &known.replace('_', ""));
    let is_typo = edits <= if known.len() <= 5 { 1 } else { 2 };
    // An unknown variable that starts with the same word as a known one, like `LOG_FILTER` and
    // `LOG_LEVEL`, is probably a wrong guess at the name. But if the known variable is set too, the
    // user knows its name, and the other one probably belongs to a script.
    let is_variant = !is_known_set && typed.split('_').next() == known.split('_').next();
    (is_typo || is_variant).then_some((!is_typo, edits))
}
