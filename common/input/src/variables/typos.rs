//! Suggests the correct name for a misspelled `DISTDB_*` variable.

const PREFIX: &str = "DISTDB_";

/// Variables, without the prefix, that are never reported as typos even if this program does not
/// read them. The environment is shared with distdb's other programs, the commands that `distdbctl`
/// runs, and the project's scripts. Only names that resemble a variable of another program need to
/// be listed.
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

/// Returns a warning if the variable `name` is unknown, but resembles one of the program's `own`
/// variables. `set` lists the distdb variables that are set.
pub(super) fn warning(name: &str, own: &[&str], set: &[&str]) -> Option<String> {
    let is_shared = name.strip_prefix(PREFIX).is_some_and(|rest| SHARED_VARIABLES.contains(&rest));
    if is_shared || own.contains(&name) {
        return None;
    }
    // Ignore the prefix up to the first underscore, because users guess DISTDBD_ and DISTDBCTL_.
    let upper = name.to_ascii_uppercase().replace(['-', '.'], "_");
    let (_, typed) = upper.split_once('_')?;
    let known = own.iter().filter_map(|whole| Some((*whole, whole.strip_prefix(PREFIX)?)));
    let ranked = known
        .filter_map(|(whole, known)| Some((distance(typed, known, set.contains(&whole))?, whole)));
    let (_, meant) = ranked.min()?;
    Some(format!("unknown variable {} is ignored; did you mean {meant}?", name.escape_debug()))
}

/// Returns the edit distance from `typed` to the `known` name if `typed` is probably meant as that
/// name, and `None` otherwise.
fn distance(typed: &str, known: &str, is_known_set: bool) -> Option<usize> {
    if ETCD_NAMES.contains(&(typed, known)) {
        return Some(0);
    }
    let edits = strsim::osa_distance(&typed.replace('_', ""), &known.replace('_', ""));
    let is_typo = edits <= if known.len() <= 5 { 1 } else { 2 };
    // A name with the same first word is probably a wrong guess. But if the known variable is set
    // too, the name more likely belongs to a script.
    let is_variant = !is_known_set && typed.split('_').next() == known.split('_').next();
    (is_typo || is_variant).then_some(edits)
}
