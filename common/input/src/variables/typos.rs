//! Suggests the known variable for a misspelled one.

const PREFIX: &str = "DISTDB_";

/// Variables that are right, although a program may not read them: it shares its environment with
/// the other programs, with the commands that `distdbctl` runs, and with the project's scripts.
/// Only those that resemble a variable of another program need to be here.
const ELSEWHERE: [&str; 20] = [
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

/// Names from etcd's settings, and ours.
const HABITS: [(&str, &str); 5] = [
    ("NAME", "NODE"),
    ("ENDPOINTS", "SOCKET"),
    ("COMMAND_TIMEOUT", "TIMEOUT"),
    ("LISTEN_METRICS_URLS", "METRICS"),
    ("INITIAL_ADVERTISE_PEER_URLS", "ADVERTISE"),
];

/// Whether a name begins with the prefix, in any case, and also after a byte order mark.
pub(super) fn is_for_distdb(name: &str) -> bool {
    let begin = name.trim_start_matches('\u{feff}').get(..PREFIX.len() - 1);
    begin.is_some_and(|begin| begin.eq_ignore_ascii_case("DISTDB"))
}

/// A warning if a name is unknown, and close to one of the program's `own`.
pub(super) fn warning(name: &str, own: &[&str], set: &[&str]) -> Option<String> {
    let is_elsewhere = name.strip_prefix(PREFIX).is_some_and(|it| ELSEWHERE.contains(&it));
    if is_elsewhere || own.contains(&name) {
        return None;
    }
    // DISTDBD_ and DISTDBCTL_ are natural guesses.
    let upper = name.to_ascii_uppercase().replace(['-', '.'], "_");
    let (_, typed) = upper.split_once('_')?;
    let known = own.iter().filter_map(|it| Some((*it, it.strip_prefix(PREFIX)?)));
    let ranked = known
        .filter_map(|(whole, known)| Some((distance(typed, known, set.contains(&whole))?, whole)));
    let (_, meant) = ranked.min()?;
    Some(format!("unknown variable {} is ignored; did you mean {meant}?", name.escape_debug()))
}

/// How far a name is from a known one, if it is close.
fn distance(typed: &str, known: &str, is_known_set: bool) -> Option<usize> {
    if HABITS.contains(&(typed, known)) {
        return Some(0);
    }
    let edits = strsim::osa_distance(&typed.replace('_', ""), &known.replace('_', ""));
    let is_slip = edits <= if known.len() <= 5 { 1 } else { 2 };
    // Beside the known one, such a name is rather a script's own.
    let is_variant = !is_known_set && typed.split('_').next() == known.split('_').next();
    (is_slip || is_variant).then_some(edits)
}
