//! Keeps stored values out of messages, which end up in logs.

use std::sync::atomic::{AtomicBool, Ordering};

static HIDES_VALUES: AtomicBool = AtomicBool::new(false);

/// The longest value that a message repeats in full. A longer one may be a secret key or a token.
const REPEATED_CHARS_MAX: usize = 15;

/// How many characters of a longer value a message shows, so that the user can still recognize it.
const EXCERPT_CHARS: usize = 6;

/// Makes all later messages of this process omit values entirely. Call it if no terminal shows them.
pub(crate) fn hide_values() {
    HIDES_VALUES.store(true, Ordering::Relaxed);
}

pub(crate) fn hides_values() -> bool {
    HIDES_VALUES.load(Ordering::Relaxed)
}

/// Returns a key for use in a message. What follows `=` may be a value, as in `put NAME=VALUE`.
pub(crate) fn key(key: &str) -> String {
    match key.split_once('=') {
        Some((name, _)) if hides_values() => format!("{name}=..."),
        Some(_) | None => key.to_owned(),
    }
}

/// Returns a value for use in a message. A terminal gets all of a short value, or the first
/// characters of a long one.
pub(crate) fn excerpt(value: &str) -> String {
    if hides_values() {
        return "...".to_owned();
    }
    if value.chars().nth(REPEATED_CHARS_MAX).is_none() {
        return value.to_owned();
    }
    format!("{value:.EXCERPT_CHARS$}...")
}
